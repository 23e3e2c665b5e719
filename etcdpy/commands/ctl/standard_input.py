"""Reads lines from standard input in any encoding that editors and shells commonly write.

UTF-16 and UTF-32 are converted. Other input is kept byte for byte, because keys and values need not be UTF-8.
The value of `put` is binary data and does not pass through this module.
"""

from __future__ import annotations

import io
import sys
from typing import TYPE_CHECKING
from weakref import WeakSet

from etcdpy.commands.commandline.errors import EXIT_INVALID_INPUT, CommandError
from etcdpy.foundation.text_input import BOM, wide_encoding

if TYPE_CHECKING:
    from typing import TextIO

_started: WeakSet[TextIO] = WeakSet()


def read_line(*, keep_mark: bool = False) -> str:
    """Return the next line, including its newline, or an empty string at EOF. Raises CommandError.

    Args:
        keep_mark: keep a UTF-8 byte order mark at the start of the first line.
    """
    stream: TextIO | None = sys.stdin
    if stream is None:  # standard input was closed when the process started
        return ""
    is_first = stream not in _started
    if is_first:
        _started.add(stream)
        _select_encoding(stream)
    try:
        line = stream.readline()
    except UnicodeError:
        text = f"standard input is not valid {stream.encoding.upper()}; save it as UTF-8"
        raise CommandError(text, EXIT_INVALID_INPUT) from None
    return line.removeprefix(BOM) if is_first and not keep_mark else line


def _select_encoding(stream: TextIO) -> None:
    if not isinstance(stream, io.TextIOWrapper) or not isinstance(stream.buffer, io.BufferedReader):
        return
    wide = None if stream.isatty() else wide_encoding(stream.buffer.peek(4))
    # Go reads UTF-8 in any locale. Python's default for a pipe on Windows is the legacy code page.
    stream.reconfigure(encoding=wide or "utf-8", errors="strict" if wide else "surrogateescape")
