"""Describes the difference between two values, in lines that are safe to print."""

from __future__ import annotations

import re
from difflib import unified_diff
from itertools import islice
from typing import TYPE_CHECKING, Final

from etcdpy.commands.ctl.files.output import as_text
from etcdpy.state.usage.labels import key_label

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

# Maximum number of lines from the first to the last difference. For 10,000, `difflib` can need over 10 s.
LINES_MAX: Final = 3000
CONTEXT_LINES: Final = 3
_HUNK_START: Final = re.compile(r"(?<=[-+])\d+")


def diff_lines(old: bytes | None, new: bytes | None) -> Iterator[str]:
    """Yield a unified diff without its header. None stands for a key that does not exist."""
    values = [value for value in (old, new) if value is not None]
    if any(as_text(value) is None for value in values):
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
    old, new = old[start:], new[start:]
    end = _count_skipped(reversed(old), reversed(new))
    old, new = old[: len(old) - end], new[: len(new) - end]
    if max(len(old), len(new)) > LINES_MAX:
        yield f"too many differences to show, from line {start + 1:,} on"
        return
    for line in islice(unified_diff(old, new, n=CONTEXT_LINES, lineterm=""), 2, None):
        yield _HUNK_START.sub(lambda found: str(int(found[0]) + start), line) if line[0] == "@" else line


def _count_skipped(old: Iterable[str], new: Iterable[str]) -> int:
    """Return the number of equal first lines that are not needed as context."""
    equal = 0
    for one, other in zip(old, new, strict=False):
        if one != other:
            break
        equal += 1
    return max(equal - CONTEXT_LINES, 0)


def _lines(value: bytes) -> list[str]:
    return [key_label(line) for line in value.removesuffix(b"\n").split(b"\n")]
