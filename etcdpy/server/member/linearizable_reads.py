"""Batches linearizable reads into rounds that share one read index request.

A read may be served once the member has applied everything that was committed when the read arrived. Raft's
ReadIndex returns that index (Raft thesis, section 6.4): the leader records its commit index and confirms with
a quorum that it is still the leader. Reads that arrive during a round share the next round, so a thousand
reads cost one exchange of heartbeats.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from etcdpy.server.interfaces.errors import Timeout

ReadDone = Callable[[Exception | None], None]

# Retry interval for an unanswered read index request, because messages may be lost.
RETRY_S: Final = 0.5


@dataclass(slots=True)
class _Round:
    """One read index request. Each retry has its own context (ID)."""

    started_at: float
    requested_at: float
    contexts: set[bytes]
    readers: list[ReadDone]
    leader_checks: list[ReadDone]


class ReadQueue:
    """Tracks linearizable reads from their arrival until their read index has been applied.

    Attributes:
        arrived: readers waiting for the next round.
        confirmed: (index, readers) pairs waiting for the index to be applied.
        slow: number of read index retries.
        failed: number of rounds that timed out.
    """

    def __init__(self, new_id: Callable[[], int], timeout_s: float) -> None:
        self._new_id = new_id
        self._timeout_s = timeout_s
        self.arrived: list[ReadDone] = []
        self._leader_checks: list[ReadDone] = []
        self._round: _Round | None = None
        self.confirmed: deque[tuple[int, list[ReadDone]]] = deque()
        self.slow = 0
        self.failed = 0

    def add(self, done: ReadDone) -> None:
        """Call `done` once the read index of the next round has been applied."""
        self.arrived.append(done)

    def add_leader_check(self, done: ReadDone) -> None:
        """Call `done` once the next round is confirmed, without waiting for its index to be applied."""
        waiting = [done]

        def once(error: Exception | None) -> None:
            if waiting:
                waiting.pop()(error)

        self._leader_checks.append(once)
        self.arrived.append(once)  # starts the round and receives its errors

    def end_leader_checks(self) -> None:
        """Call the leader checks without a confirmation. Only for a member that is not the leader."""
        checks = self._leader_checks
        self._leader_checks = []
        if self._round is not None:
            checks += self._round.leader_checks
            self._round.leader_checks = []
        for done in checks:
            done(None)

    def wait_for(self, index: int, done: ReadDone) -> None:
        """Call `done` once `index` has been applied, without requesting a read index."""
        self.confirmed.append((index, [done]))

    def next_round(self, now: float) -> bytes | None:
        """Start a round if possible and return its context for `RawNode.read_index`.

        Return None if no reader is waiting or a round is already in progress.
        """
        if self._round is not None or not self.arrived:
            return None
        context = self._new_id().to_bytes(8, "big")
        self._round = _Round(now, now, {context}, self.arrived, self._leader_checks)
        self.arrived = []
        self._leader_checks = []
        return context

    def retry(self, now: float, *, at_once: bool = False) -> bytes | None:
        """Return a new context if the current round should be retried, or None.

        Args:
            at_once: retry without waiting for `RETRY_S`, because the leader has changed.
        """
        current = self._round
        if current is None or (not at_once and now - current.requested_at < RETRY_S):
            return None
        self.slow += 1
        context = self._new_id().to_bytes(8, "big")
        current.contexts.add(context)
        current.requested_at = now
        return context

    def confirm(self, context: bytes, index: int) -> None:
        """Record Raft's response: this round's readers may be served once `index` has been applied."""
        current = self._round
        if current is None or context not in current.contexts:
            return
        self._round = None
        self.confirmed.append((index, current.readers))
        for done in current.leader_checks:
            done(None)

    def release(self, applied: int) -> None:
        """Invoke the callbacks of the readers whose read index has been applied."""
        while self.confirmed and self.confirmed[0][0] <= applied:
            _, readers = self.confirmed.popleft()
            for done in readers:
                done(None)

    def expire(self, now: float) -> None:
        """Fail the current round if it has exceeded the request timeout."""
        current = self._round
        if current is not None and now - current.started_at >= self._timeout_s:
            self._round = None
            self.failed += 1
            for done in current.readers:
                done(Timeout())

    def fail(self, error: Exception) -> None:
        """Fail all readers."""
        current, self._round = self._round, None
        arrived, self.arrived = self.arrived, []
        readers = [done for _, confirmed in self.confirmed for done in confirmed]
        self.confirmed.clear()
        if current is not None:
            readers += current.readers
        for done in readers + arrived:
            done(error)
