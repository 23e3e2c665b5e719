"""The state of the comparison with each peer, and a way to wait for several of them."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from etcdpy.server.agreement import KEYS

if TYPE_CHECKING:
    from etcdpy.server.interfaces.comparison_messages import Answer, Mark

    Done = Callable[[], None]

# A whole comparison that has not shown equal records is repeated. The pause doubles up to a limit.
WHOLE_PAUSE_S_MIN: Final = 1.0
WHOLE_PAUSE_S_MAX: Final = 16.0


@dataclass(slots=True, eq=False)
class Peer:
    """The comparison with one peer, since this member's database was opened.

    Attributes:
        answer: its latest answer, or None if the latest question got none.
        connected_at: when the connection was opened on which it answered. Another release may follow.
        mark: this member's mark at the latest index that was compared, in the peer's `epoch`.
        offset: the difference between the two running digests there. It changes only if a member errs.
        proven_at: when a whole comparison in this epoch was equal, if all marks since have been equal too.
        needs_whole: no whole comparison has had a result yet. The next one may begin at `whole_at`.
        stored_revision: the stored checksums have been compared up to this revision.
        wanted_revision: the end of the next such comparison. It stays until both members have flushed it.
        is_asked: a question for a mark is under way. `is_summing` is the same for the stored checksums.
        applied: the index in its latest report.
        awaited_until: when this member stops expecting its vote on a difference.
    """

    id: int
    answer: Answer | None = None
    connected_at: float | None = None
    epoch: int = 0
    mark: Mark | None = None
    offset: int = 0
    subject: str = KEYS  # which of the revisions, accounts and leases differed at `mark`, or ""
    keys_differed_at: int = 0  # the latest index at which the keys were seen to differ
    proven_at: float = -math.inf
    needs_whole: bool = True
    whole_at: float = 0.0
    pause_s: float = WHOLE_PAUSE_S_MIN
    stored_revision: int = 0
    wanted_revision: int = 0
    asked_at: float = -math.inf
    is_asked: bool = False
    is_summing: bool = False
    applied: int = 0
    awaited_until: float = -math.inf

    @property
    def is_foreign(self) -> bool:
        """Whether it runs etcd, which can be compared only by HashKV."""
        return self.answer is not None and self.answer.report is None

    @property
    def has_sums(self) -> bool:
        """Whether its checksums can be compared, as far as is known."""
        return self.answer is None or self.answer.has_sums

    @property
    def is_proven(self) -> bool:
        return self.proven_at > -math.inf

    @property
    def compared_index(self) -> int:
        return 0 if self.mark is None else self.mark.applied

    def forget_lack_of_sums(self) -> None:
        """Drop an answer that says that it has no checksums. An idle cluster would never renew it."""
        if not self.has_sums and not self.is_foreign:
            self.answer = None

    def hurry_whole(self) -> None:
        """End the pause before the next whole comparison, because something has changed."""
        self.whole_at = 0.0
        self.pause_s = WHOLE_PAUSE_S_MIN

    def pause_whole(self, now: float, seconds_min: float) -> None:
        self.whole_at = now + max(self.pause_s, seconds_min)
        self.pause_s = min(2 * self.pause_s, WHOLE_PAUSE_S_MAX)


class Gathering:
    """Calls `done` when the work for each of some peers has ended."""

    def __init__(self, peers: list[Peer], done: Done) -> None:
        self.left = list(peers)
        self._done = done

    def end(self, peer: Peer) -> None:
        if peer in self.left:
            self.left.remove(peer)
            if not self.left:
                self._done()
