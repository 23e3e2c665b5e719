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
        text: the value as it was given.
        before: the revision before the first write.
        last: the revision of the last write.
    """

    def __init__(self, text: str) -> None:
        self._spans = [parse_span_text(word) for word in text.split(",")]
        is_unordered = any(earlier.last >= later.first for earlier, later in pairwise(self._spans))
        check_problems([(is_unordered, "the revisions of --revert must be in ascending order")])
        self.text = text
        self.before = self._spans[0].before
        self.last = self._spans[-1].last

    def __contains__(self, revision: int) -> bool:
        position = bisect_left(self._spans, revision, key=attrgetter("last"))
        return revision <= self.last and self._spans[position].first <= revision


def revisions_text(own: AbstractSet[int], watched: AbstractSet[int], baseline: int = 0) -> str:
    """Spell a run's `own` revisions. `watched` has those of all reported writes to the destination.

    The undo recognizes a copy by the value that its source had before the first span. The source can change
    between the `baseline` of `cp` and its first write, so that span reaches back towards the baseline.
    """
    groups = [list(group) for is_own, group in groupby(sorted(watched), own.__contains__) if is_own]
    if baseline and groups:
        first = groups[0][0]
        groups[0].insert(0, max([baseline, *(revision for revision in watched if revision < first)]) + 1)
    # A watch that has failed may have missed other clients' writes, so no span leads to a later revision.
    groups += [[revision] for revision in sorted(own - watched)]
    return ",".join(f"{group[0]}-{group[-1]}" if group[0] < group[-1] else str(group[0]) for group in groups)
