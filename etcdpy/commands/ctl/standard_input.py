"""Reads lines from standard input in any encoding that editors and shells commonly write.

UTF-16 and UTF-32 are converted. Other input is kept byte for byte, because keys and values need not be UTF-8.
The value of `put` is binary data, and is never converted. All reads are bounded, as input may be endless.
"""

import io
import sys
from collections.abc import Iterator
from typing import Final, TextIO
from weakref import WeakSet
lazy import json

from etcdpy.foundation.paths import SMALL_FILE_BYTES_MAX
from etcdpy.operations.invocation.errors import EXIT_INVALID_INPUT, CommandError

VALUE_BYTES_MAX: Final = 256 << 20
_TOO_LONG: Final = "standard input is too long for this command; check what is redirected to it"
_started: WeakSet[TextIO] = WeakSet()


def read_line(letters_max: int = SMALL_FILE_BYTES_MAX) -> str:
    """Return the next line, including its newline, or an empty string at EOF. Raises CommandError."""
    stream: TextIO | None = sys.stdin
    if stream is None:  # standard input was closed when the process started
        return ""
    if stream not in _started:
        _started.add(stream)
        _select_encoding(stream)
    try:
        line = stream.readline(letters_max + 1)
    except UnicodeError:
        text = f"standard input is not valid {stream.encoding.upper()}; save it as UTF-8"
        raise CommandError(text, EXIT_INVALID_INPUT) from None
    if len(line) > letters_max:
        raise CommandError(_TOO_LONG, EXIT_INVALID_INPUT)
    return line


def read_lines(letters_max: int = SMALL_FILE_BYTES_MAX) -> Iterator[str]:
    """Yield the next lines, with one limit for all of them. Raises CommandError."""
    while line := read_line(letters_max):
        letters_max -= len(line)
        yield line


def read_value() -> bytes:
    """Return all of standard input. Raises CommandError."""
    value = b"" if sys.stdin is None else sys.stdin.buffer.read(VALUE_BYTES_MAX + 1)
    if len(value) > VALUE_BYTES_MAX:
        raise CommandError(_TOO_LONG, EXIT_INVALID_INPUT)
    return value


def read_rest_of_file() -> str:
    """Return the unread lines if standard input is a file. A pipe or a terminal may never end."""
    is_file = sys.stdin is not None and not sys.stdin.isatty() and sys.stdin.seekable()
    return "".join(read_lines()) if is_file else ""


def _select_encoding(stream: TextIO) -> None:
    if not isinstance(stream, io.TextIOWrapper) or not isinstance(stream.buffer, io.BufferedReader):
        return
    # Lines are answered as they arrive, so `decode_text`, which needs all bytes, cannot be used.
    encoding = "utf-8" if stream.isatty() else json.detect_encoding(stream.buffer.peek(4))
    errors = "surrogateescape" if encoding.startswith("utf-8") else "strict"
    stream.reconfigure(encoding=encoding, errors=errors)
