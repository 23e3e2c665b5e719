"""The revisions that one run has written, as `--revert` spells them: `17`, `17-20` or `17-20,23`.

A span can include writes to other keys, but ends before each write of another client to the destination.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import groupby, pairwise
from operator import attrgetter
from typing import TYPE_CHECKING

from etcdpy.commands.ctl.rollback.request import check_problems, parse_span_text

if TYPE_CHECKING:
    from collections.abc import Set as AbstractSet


class RunRevisions:
    """The parsed value of `--revert`. The constructor raises CommandError.

    Attributes:
        before: the revision before the first write.
        last: the revision of the last write.
    """

    def __init__(self, text: str) -> None:
        self._spans = [parse_span_text(word) for word in text.split(",")]
        is_unordered = any(earlier.last >= later.first for earlier, later in pairwise(self._spans))
        check_problems([(is_unordered, "the revisions of --revert must be in ascending order")])
        self.before = self._spans[0].before
        self.last = self._spans[-1].last

    def __contains__(self, revision: int) -> bool:
        position = bisect_left(self._spans, revision, key=attrgetter("last"))
        return revision <= self.last and self._spans[position].first <= revision


def revisions_text(own: AbstractSet[int], watched: AbstractSet[int]) -> str:
    """Spell a run's `own` revisions. `watched` has those of all reported writes to the destination."""
    groups = [list(group) for is_own, group in groupby(sorted(watched), own.__contains__) if is_own]
    # A watch that has failed may have missed other clients' writes, so no span leads to a later revision.
    groups += [[revision] for revision in sorted(own - watched)]
    return ",".join(f"{group[0]}-{group[-1]}" if len(group) > 1 else str(group[0]) for group in groups)
