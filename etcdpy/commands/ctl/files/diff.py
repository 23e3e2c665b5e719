"""Describes the difference between two values, in lines that are safe to print."""

from __future__ import annotations

from difflib import unified_diff
from itertools import islice
from typing import TYPE_CHECKING, Final

from etcdpy.commands.ctl.files.output import as_text
from etcdpy.state.usage.labels import key_label

if TYPE_CHECKING:
    from collections.abc import Iterator

# The time that `difflib` needs can grow with the square of the number of lines, or faster.
LINES_MAX: Final = 10_000


def diff_lines(old: bytes | None, new: bytes | None) -> Iterator[str]:
    """Yield a unified diff without its header. None stands for a key that does not exist."""
    values = [value for value in (old, new) if value is not None]
    sizes = " -> ".join(f"{len(value):,}" for value in values)
    if any(as_text(value) is None for value in values):
        yield f"binary value, {sizes} bytes"
    elif old is None or new is None:
        yield from (("+" if old is None else "-") + line for line in _lines(values[0]))
    elif max(old.count(b"\n"), new.count(b"\n")) > LINES_MAX:
        yield f"too many lines to compare, {sizes} bytes"
    else:
        lines = islice(unified_diff(_lines(old), _lines(new), lineterm=""), 2, None)
        has_several = b"\n" in old or b"\n" in new
        yield from (line for line in lines if has_several or not line.startswith("@@"))
        if old.endswith(b"\n") != new.endswith(b"\n"):
            yield "\\ the final newline is " + ("added" if new.endswith(b"\n") else "removed")


def _lines(value: bytes) -> list[str]:
    return [key_label(line) for line in value.removesuffix(b"\n").split(b"\n")]
