"""The revisions that one run has written, as `--revert` spells them: `17`, `17-20` or `17-20,23`.

A span can include writes to other keys, but ends before each write of another client to the watched keys.
"""

import re
from bisect import bisect_left
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from itertools import groupby, pairwise
from operator import attrgetter

from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError


@dataclass(frozen=True, slots=True)
class Span:
    """The revisions from `first` to `last`, both included."""

    first: int
    last: int

    @classmethod
    def parse(cls, text: str) -> Span:
        """Parse `17` or `17-20`, without checking the order. Any other text gives the span from 0 to 0."""
        found = re.fullmatch(r"([0-9]{1,19})(?:-([0-9]{1,19}))?", text)
        return cls(int(found[1]), int(found[2] or found[1])) if found else cls(0, 0)

    @property
    def before(self) -> int:
        """The revision before the span. It is at least 1, because a read at 0 would return the newest."""
        return max(self.first - 1, 1)


class RunRevisions:
    """The parsed value of `--revert`. The constructor raises CommandError.

    Attributes:
        text: the value as it was given.
        spans: in ascending order.
        before: the revision before the first write.
        last: the revision of the last write.
    """

    def __init__(self, text: str) -> None:
        self.spans = [Span.parse(word) for word in text.split(",")]
        if not all(1 <= span.first <= span.last for span in self.spans):
            forms = "a revision, such as 17, or the first and the last of several, such as 17-20"
            raise CommandError(f"--revert must be {forms}", EXIT_BAD_ARGUMENTS)
        if any(earlier.last >= later.first for earlier, later in pairwise(self.spans)):
            raise CommandError("the revisions of --revert must be in ascending order", EXIT_BAD_ARGUMENTS)
        self.text = text
        self.before = self.spans[0].before
        self.last = self.spans[-1].last

    def __contains__(self, revision: int) -> bool:
        position = bisect_left(self.spans, revision, key=attrgetter("last"))
        return revision <= self.last and self.spans[position].first <= revision


def revisions_text(own: AbstractSet[int], watched: AbstractSet[int], baseline: int = 0) -> str:
    """Format a run's `own` revisions as spans. `watched` has the revisions of all writes to the watched keys.

    The undo of `cp` recognizes a copy by the value that its source had before the first span. The source can
    change between the `baseline` and the first write, so that span reaches back towards the baseline.
    """
    groups = [list(group) for is_own, group in groupby(sorted(watched), own.__contains__) if is_own]
    if baseline and groups:
        first = groups[0][0]
        groups[0].insert(0, max([baseline, *(revision for revision in watched if revision < first)]) + 1)
    # If the watch failed, it may have missed other clients' writes between our later revisions. A span could
    # include such a write, so list these revisions one by one.
    groups += [[revision] for revision in sorted(own - watched)]
    return ",".join(f"{group[0]}-{group[-1]}" if group[0] < group[-1] else str(group[0]) for group in groups)
