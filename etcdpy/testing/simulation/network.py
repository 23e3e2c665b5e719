"""Simulated network between machines: opens connections, decides their delays and faults, and is partitioned.

A cut is a pair of member ids (sender, receiver), so a partition can affect one direction only.
"""

from __future__ import annotations

import asyncio
import errno
from enum import Enum
from typing import TYPE_CHECKING

from etcdpy.testing.simulation.sockets import SimSocket

if TYPE_CHECKING:
    import random
    from collections import Counter
    from collections.abc import Callable, Iterable

    from etcdpy.testing.simulation.clock import SimClock
    from etcdpy.testing.simulation.loop import SimLoop

    Factory = Callable[[], asyncio.Protocol]

# TCP sends a lost segment again after this time, and a lost SYN after `REDIAL_S`.
RETRANSMIT_S = 0.2
REDIAL_S = 1.0
# The longest time for which a relay keeps bytes of a connection that it has reset.
LATE_S_MAX = 2.0


class Cut(Enum):
    """What happens between the two members of a pair."""

    DROP = 1
    """Packets of the first vanish. Its bytes arrive when the cut has ended, if their connection lasts."""
    REFUSE = 2
    """Connections that the first has dialled are reset, and new ones are refused, as by a firewall."""
    NO_ROUTE = 3
    """As `REFUSE`, but dialling fails in a way that says nothing about the second member's process."""


class Host:
    """The network interface of one machine.

    Attributes:
        listener: the event loop and the protocol factory of the peer port, while it is open.
        has_power: whether the kernel runs, which refuses connections to a closed port.
    """

    def __init__(self, network: SimNetwork, member_id: int) -> None:
        self._network = network
        self.member_id = member_id
        self.listener: tuple[SimLoop, Factory] | None = None
        self.sockets: dict[SimSocket, None] = {}
        self.has_power = True

    async def connect(
        self, loop: SimLoop, factory: Factory, address: str
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        """Open a connection. Without a response, this continues until it is cancelled. Raises OSError."""
        network = self._network
        await asyncio.sleep(2 * network.delay())
        while (other := network.find(self, address)) is None:  # noqa: ASYNC110  # as TCP does
            await asyncio.sleep(REDIAL_S)
        cut = network.cut_between(self, other)
        if cut is Cut.NO_ROUTE:
            raise OSError(errno.EHOSTUNREACH, "No route to host")
        if cut is Cut.REFUSE or other.listener is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        near = SimSocket(network, self, loop, factory, is_dialler=True)
        far = SimSocket(network, other, *other.listener, is_dialler=False)
        near.peer, far.peer = far, near
        return near, near.open()

    def end_process(self, *, has_power: bool) -> None:
        """Close the port and all sockets. Without power, the other ends get no notice."""
        self.listener, self.has_power = None, has_power
        for one in list(self.sockets):
            one.release()


class SimNetwork:
    """All links between the machines.

    Attributes:
        delay_s: the shortest delay; `jitter_s` is the mean of the random part.
        slow: share of the segments that take ten times as long.
        loss: share of the segments that are sent again, and delay those after them.
        resets: share of the writes at which their connection is reset.
        half_open: share of those resets that only one end notices.
        late: share of those resets after which the last bytes arrive much later.
        repeat: share of the raft messages that their sender repeats (`peers.Sender`).
        held: the sockets whose incoming bytes wait for the end of a cut.
    """

    def __init__(self, clock: SimClock, rng: random.Random, events: Counter[str]) -> None:
        self.clock = clock
        self.rng = rng
        self.events = events
        self.held: dict[SimSocket, None] = {}
        self._hosts: dict[str, Host] = {}
        self._cuts: dict[tuple[int, int], Cut] = {}
        self.make_reliable()

    def make_reliable(self, delay_s: float = 0.001) -> None:
        """Give all bytes the same delay, and end all faults but the cuts."""
        self.delay_s = delay_s
        self.jitter_s = self.slow = self.loss = 0.0
        self.resets = self.half_open = self.late = self.repeat = 0.0

    def add_host(self, member_id: int, address: str) -> Host:
        """Connect a machine."""
        host = self._hosts[address] = Host(self, member_id)
        return host

    def find(self, dialler: Host, address: str) -> Host | None:
        """Return the machine at an address, None if a dial gets no response."""
        host = self._hosts.get(address)
        if host is None or not host.has_power or self.drops(dialler, host) or self.drops(host, dialler):
            return None
        return host

    # Partitions.

    def cut(self, pairs: Iterable[tuple[int, int]], kind: Cut = Cut.DROP) -> None:
        """Cut the links from the first to the second member of each pair, and end all other cuts."""
        self._cuts = dict.fromkeys(pairs, kind)
        held, self.held = self.held, {}
        for one in held:
            one.wake(RETRANSMIT_S * self.rng.random())
        if kind is not Cut.DROP:
            for host in self._hosts.values():
                for one in host.sockets:
                    if one.is_dialler and self.cut_between(host, one.peer.host) and not one.is_severed:
                        one.reset()

    @property
    def is_whole(self) -> bool:
        """Whether there is no cut."""
        return not self._cuts

    def cut_between(self, sender: Host, receiver: Host) -> Cut | None:
        """Return the cut in one direction, if there is one."""
        return self._cuts.get((sender.member_id, receiver.member_id))

    def drops(self, sender: Host, receiver: Host) -> bool:
        """Return whether packets vanish in one direction."""
        return bool(self._cuts) and self.cut_between(sender, receiver) is Cut.DROP

    # Delays.

    def delay(self) -> float:
        """Return the delay of a segment."""
        draw = self.rng.random
        delay_s = self.delay_s + 2 * draw() * self.jitter_s
        fate = draw()
        if fate < self.slow:
            return 10 * delay_s
        return delay_s + RETRANSMIT_S if fate < self.slow + self.loss else delay_s

    def late_s(self) -> float:
        """Return the additional delay of the last bytes before a reset."""
        if self.rng.random() >= self.late:
            return 0.0
        self.events["bytes after a reset"] += 1
        return LATE_S_MAX * self.rng.random()
