"""Reads lines from standard input in any encoding that editors and shells commonly write.

UTF-16 and UTF-32 are converted. Other input is kept byte for byte, because keys and values need not be UTF-8.
The value of `put` is binary data and does not pass through this module.
"""

import io
import sys
from typing import TextIO
from weakref import WeakSet
lazy import json

from etcdpy.operations.invocation.errors import EXIT_INVALID_INPUT, CommandError

_started: WeakSet[TextIO] = WeakSet()


def read_line() -> str:
    """Return the next line, including its newline, or an empty string at EOF. Raises CommandError."""
    stream: TextIO | None = sys.stdin
    if stream is None:  # standard input was closed when the process started
        return ""
    if stream not in _started:
        _started.add(stream)
        _select_encoding(stream)
    try:
        return stream.readline()
    except UnicodeError:
        text = f"standard input is not valid {stream.encoding.upper()}; save it as UTF-8"
        raise CommandError(text, EXIT_INVALID_INPUT) from None


def read_rest_of_file() -> str:
    """Return the unread lines if standard input is a file. A pipe or a terminal may never end."""
    is_file = sys.stdin is not None and not sys.stdin.isatty() and sys.stdin.seekable()
    return "".join(iter(read_line, "")) if is_file else ""


def _select_encoding(stream: TextIO) -> None:
    if not isinstance(stream, io.TextIOWrapper) or not isinstance(stream.buffer, io.BufferedReader):
        return
    # Lines are answered as they arrive, so `decode_text`, which needs all bytes, cannot be used.
    encoding = "utf-8" if stream.isatty() else json.detect_encoding(stream.buffer.peek(4))
    errors = "surrogateescape" if encoding.startswith("utf-8") else "strict"
    stream.reconfigure(encoding=encoding, errors=errors)
