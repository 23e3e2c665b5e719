"""Linearizable reads: requests that wait for a read index, in rounds that many of them share.

A read may be served after the member has applied everything that was committed when the read arrived. Raft's
ReadIndex returns that index (Raft thesis, section 6.4): the leader notes its commit index and confirms with a
quorum that it is still the leader. Reads that arrive during a round share the next one, so a thousand reads
cost one exchange of heartbeats.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from etcdpy.server.errors import Timeout

ReadDone = Callable[[Exception | None], None]

# A round without a response is requested again after this time, because messages may be lost.
RETRY_S: Final = 0.5


@dataclass(slots=True)
class _Round:
    """One request for a read index. Each attempt has a context (id) of its own."""

    started_at: float
    requested_at: float
    contexts: set[bytes]
    readers: list[ReadDone]
    leader_checks: list[ReadDone]


class ReadQueue:
    """Readers from their arrival until the index that they need has been applied.

    Attributes:
        arrived: readers that wait for the next round.
        confirmed: readers that wait until an index has been applied, with that index.
        slow: number of times that a read index was requested again.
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
        """Call `done` after the next round, when its index has been applied."""
        self.arrived.append(done)

    def add_leader_check(self, done: ReadDone) -> None:
        """Call `done` after the next round, whatever has been applied."""
        waiting = [done]

        def once(error: Exception | None) -> None:
            if waiting:
                waiting.pop()(error)

        self._leader_checks.append(once)
        self.arrived.append(once)  # starts the round and receives its errors

    def wait_for(self, index: int, done: ReadDone) -> None:
        """Call `done` when `index` has been applied, without a round."""
        self.confirmed.append((index, [done]))

    def next_round(self, now: float) -> bytes | None:
        """Start a round if possible and return its context for `RawNode.read_index`.

        None means that no reader waits or that a round is in progress.
        """
        if self._round is not None or not self.arrived:
            return None
        context = self._new_id().to_bytes(8, "big")
        self._round = _Round(now, now, {context}, self.arrived, self._leader_checks)
        self.arrived, self._leader_checks = [], []
        return context

    def retry(self, now: float, *, at_once: bool = False) -> bytes | None:
        """Return a new context if the round in progress should be requested again.

        Args:
            at_once: do not wait for `RETRY_S`, because the leader that has received the request has changed.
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
        """Take raft's response: the readers of this round may be served after `index` has been applied."""
        current = self._round
        if current is None or context not in current.contexts:
            return
        self._round = None
        self.confirmed.append((index, current.readers))
        for done in current.leader_checks:
            done(None)

    def release(self, applied: int) -> None:
        """Call the readers whose index has been applied."""
        while self.confirmed and self.confirmed[0][0] <= applied:
            _, readers = self.confirmed.popleft()
            for done in readers:
                done(None)

    def expire(self, now: float) -> None:
        """Fail the round in progress if it has lasted for the request timeout."""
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
