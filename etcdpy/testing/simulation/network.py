"""Simulated network that delays, loses, repeats and reorders messages, and can be partitioned.

Each message has its own delay, so messages overtake each other. A cut is a pair (sender, receiver), so a
partition can affect one direction only.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.raft import codec
from etcdpy.raft.messages import MessageType

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable

    from etcdpy.raft.messages import Message
    from etcdpy.testing.simulation.backend import Database
    from etcdpy.testing.simulation.clock import SimClock

    Deliver = Callable[[Message], None]

# Share of the messages that are encoded and decoded on the way.
ENCODED = 0.03
SNAPSHOT_S = 0.3


class SimNetwork:
    """All links between the members.

    Attributes:
        loss, repeat: share of the messages that are lost, or delivered twice.
        delay_s: the shortest delay; `jitter_s` is the mean of the random part.
        slow: share of the messages that take ten times as long.
        deliver: passes a message to its receiver.
        lost: called with (sender, receiver) when the transport notices a loss.
        snapshot_arrived: passes a snapshot to its receiver and returns whether it was accepted.
        snapshot_reported: called with (sender, receiver, ok) after a snapshot was sent.
    """

    deliver: Deliver
    lost: Callable[[int, int], None]
    snapshot_arrived: Callable[[Message, Database], bool]
    snapshot_reported: Callable[[int, int, bool], None]

    def __init__(self, clock: SimClock, rng: random.Random) -> None:
        self._clock = clock
        self._rng = rng
        self._random = rng.random
        self.loss = 0.0
        self.repeat = 0.0
        self.delay_s = 0.001
        self.jitter_s = 0.002
        self.slow = 0.0
        self._cut: set[tuple[int, int]] = set()
        self._is_refusing = False

    def cut(self, pairs: Iterable[tuple[int, int]], *, is_refusing: bool = False) -> None:
        """Drop all messages from the first to the second member of each pair; remove all other cuts.

        With `is_refusing`, the connections are also reset and new ones refused, as by a firewall.
        """
        self._cut = set(pairs)
        self._is_refusing = is_refusing

    def is_refused(self, sender: int, receiver: int) -> bool:
        return self._is_refusing and (sender, receiver) in self._cut

    @property
    def is_whole(self) -> bool:
        return not self._cut

    def is_cut(self, sender: int, receiver: int) -> bool:
        return (sender, receiver) in self._cut

    def send(self, sender: int, message: Message) -> None:
        """Send a message, which may get lost."""
        draw = self._random
        if self._cut and (sender, message.to) in self._cut:
            if draw() < 0.3:
                self.lost(sender, message.to)
            return
        if draw() < self.loss:
            if draw() < 0.3:
                self.lost(sender, message.to)
            return
        if draw() < ENCODED:
            message = codec.decode_message(codec.encode_message(message))
        self._clock.later(self.delay(), self.deliver, message)
        # A repeated proposal would become two entries. Real connections do not repeat messages; repeating all
        # other kinds is a stricter test than necessary.
        if draw() < self.repeat and message.type is not MessageType.PROP:
            self._clock.later(self.delay() * 3, self.deliver, message)

    def delay(self) -> float:
        """Return the delay of a message."""
        draw = self._random
        delay = self.delay_s + 2 * draw() * self.jitter_s
        return delay * 10 if draw() < self.slow else delay

    def send_snapshot(self, sender: int, message: Message, database: Database) -> None:
        """Send a snapshot over its own connection, which takes longer."""
        self._clock.later(SNAPSHOT_S * (0.1 + self._random()), self._arrive, (sender, message, database))

    def _arrive(self, sent: tuple[int, Message, Database]) -> None:
        sender, message, database = sent
        arrives = (sender, message.to) not in self._cut and self._random() >= 2 * self.loss
        ok = arrives and self.snapshot_arrived(message, database)
        self.snapshot_reported(sender, message.to, ok)
