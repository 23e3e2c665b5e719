"""Shows a value, or the difference between two, in lines that are safe to print."""

import re
from collections.abc import Iterable, Iterator
from difflib import unified_diff
from itertools import islice, takewhile
from operator import eq
from typing import Final

from etcdpy.foundation.escaping import HIDDEN, printable
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.files.output import as_text

# Maximum number of lines from the first to the last difference. For 10,000, `difflib` can need over 10 s.
LINES_MAX: Final = 3000
CONTEXT_LINES: Final = 3
_HUNK_START: Final = re.compile(r"(?<=[-+])\d+")
_CONTROL: Final = re.compile(f"[\0-\x08\x0a-\x1f{HIDDEN}]")


def text_lines(value: bytes) -> list[str] | None:
    """Return the lines of a value for a terminal, or None if it is not UTF-8."""
    return list(map(_escape_controls, _lines(value))) if as_text(value) is not None else None


def diff_lines(old: bytes | None, new: bytes | None) -> Iterator[str]:
    """Yield a unified diff without its header, for a terminal. None stands for a key that does not exist."""
    return map(_escape_controls, _diff(old, new))


def json_diff_lines(old: bytes | None, new: bytes | None) -> list[str]:
    """Return the same diff for scripts. Its lines are escaped like keys, which is reversible."""
    return [line[0] + key_label(line[1:].encode()) for line in _diff(old, new)]


def _diff(old: bytes | None, new: bytes | None) -> Iterator[str]:
    values = [value for value in (old, new) if value is not None]
    if None in map(as_text, values):
        yield f"binary value, {' -> '.join(f'{len(value):,}' for value in values)} bytes"
    elif old is None or new is None:
        yield from (("+" if old is None else "-") + line for line in _lines(values[0]))
    else:
        has_several = b"\n" in old or b"\n" in new
        yield from (line for line in _hunks(_lines(old), _lines(new)) if has_several or line[0] != "@")
        if old.endswith(b"\n") != new.endswith(b"\n"):
            yield "\\ the final newline is " + ("added" if new.endswith(b"\n") else "removed")


def _hunks(old: list[str], new: list[str]) -> Iterator[str]:
    start = _count_skipped(old, new)
    old = old[start:]
    new = new[start:]
    end = _count_skipped(reversed(old), reversed(new))
    old = old[: len(old) - end]
    new = new[: len(new) - end]
    if max(len(old), len(new)) > LINES_MAX:
        yield f"too many differences to show, from line {start + 1:,} on"
        return
    for line in islice(unified_diff(old, new, n=CONTEXT_LINES, lineterm=""), 2, None):
        yield _HUNK_START.sub(lambda found: str(int(found[0]) + start), line) if line[0] == "@" else line


def _count_skipped(old: Iterable[str], new: Iterable[str]) -> int:
    """Return the number of equal first lines that are not needed as context."""
    equal = sum(takewhile(bool, map(eq, old, new, strict=False)))
    return max(equal - CONTEXT_LINES, 0)


def _lines(value: bytes) -> list[str]:
    return value.decode().removesuffix("\n").split("\n")


def _escape_controls(line: str) -> str:
    return _CONTROL.sub(lambda found: printable(found[0]), line)
