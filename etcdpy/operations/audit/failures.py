"""Sums up repeated failures, so that a flood of them neither fills the audit log nor hides other callers."""

from typing import Final

from etcdpy.foundation.repeats import Repeats

# Within a period, each source gets this many lines and sums, and all together ten and twenty times as many.
LINES_MAX: Final = 20
SUMS_MAX: Final = 10
_OTHER: Final = ',"op":"other"'


class Failures:
    """The failures of one period. A source is the encoded fields that a caller cannot choose."""

    def __init__(self) -> None:
        self._lines: Repeats[str] = Repeats(LINES_MAX, 10 * LINES_MAX)
        self._new_sums: Repeats[str] = Repeats(SUMS_MAX, 20 * SUMS_MAX)
        self._others: Repeats[str] = Repeats(1, 20 * SUMS_MAX)
        self._sums: dict[str, int] = {}

    def gets_line(self, source: str) -> bool:
        """Return whether the next failure of a source gets a line. If not, pass it to `count`."""
        return self._lines.admits(source)

    def count(self, source: str, fields: str, outcome: str) -> None:
        """Add a failure to the sum of those with the same fields, or to a wider sum if there are many."""
        kind = fields + outcome
        if kind not in self._sums and not self._new_sums.admits(source):
            kind = _OTHER + source + outcome
            if kind not in self._sums and not self._others.admits(kind):
                kind = _OTHER + outcome
        self._sums[kind] = self._sums.get(kind, 0) + 1

    def end_period(self) -> dict[str, int]:
        """Return the sums by their fields, and begin a new period."""
        sums, self._sums = self._sums, {}
        for repeats in (self._lines, self._new_sums, self._others):
            repeats.reset()
        return sums
