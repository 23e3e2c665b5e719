"""The simulated network between machines: connections, delays, faults and partitions.

A cut applies to a pair of member ids (sender, receiver), so a partition can affect just one direction.
"""

import asyncio
import errno
from enum import Enum
from typing import TYPE_CHECKING

from tests.simulation.sockets import SimSocket

if TYPE_CHECKING:
    import random
    from collections import Counter
    from collections.abc import Callable, Iterable

    from tests.simulation.clock import SimClock
    from tests.simulation.loop import SimLoop

    Factory = Callable[[], asyncio.Protocol]

# TCP retransmits a lost segment after this time, and a lost SYN after `REDIAL_S`.
RETRANSMIT_S = 0.2
REDIAL_S = 1.0
# Maximum time for which a proxy can delay the last bytes of a connection that it has reset.
LATE_S_MAX = 2.0


class Cut(Enum):
    """The kind of fault on the link from a sender to a receiver."""

    DROP = 1
    """The sender's packets are dropped. If the connection survives, the data arrives when the cut ends."""
    REFUSE = 2
    """Connections that the sender opened are reset and new ones are refused, as a firewall would do."""
    NO_ROUTE = 3
    """Like `REFUSE`, but connecting fails with EHOSTUNREACH, which does not reveal if the peer is up."""


class Host:
    """The network interface of one machine.

    Attributes:
        listener: the event loop and the protocol factory of the peer port, while it is open.
        has_power: whether the machine is on. If so, its kernel refuses connections to a closed port.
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
        """Open a connection, retrying until cancelled if the host does not respond. Raises OSError."""
        network = self._network
        await asyncio.sleep(2 * network.delay())
        while (other := network.find(self, address)) is None:  # as TCP does
            await asyncio.sleep(REDIAL_S)
        cut = network.cut_between(self, other)
        if cut is Cut.NO_ROUTE:
            raise OSError(errno.EHOSTUNREACH, "No route to host")
        if cut is Cut.REFUSE or other.listener is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        near = SimSocket(network, self, loop, factory, is_dialler=True)
        far = SimSocket(network, other, *other.listener, is_dialler=False)
        near.peer = far
        far.peer = near
        return near, near.open()

    def end_process(self, *, has_power: bool) -> None:
        """Close the listener and all sockets. Peers are not notified if the machine has lost power."""
        self.listener = None
        self.has_power = has_power
        for socket in list(self.sockets):
            socket.release()


class SimNetwork:
    """All links between the machines.

    Attributes:
        delay_s: the minimum delay; `jitter_s` is the mean of the additional random delay.
        slow: fraction of segments that take ten times as long.
        loss: fraction of segments that are retransmitted, which also delays later segments.
        resets: fraction of writes that reset their connection.
        half_open: fraction of resets that only one end notices.
        late: fraction of resets after which the last bytes arrive much later.
        repeat: fraction of Raft messages that the sender duplicates (`peers.CheckedSender`).
        held: the sockets whose incoming bytes are held until a cut ends.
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
        """Use a constant delay and disable all random faults. Existing cuts remain."""
        self.delay_s = delay_s
        self.jitter_s = 0.0
        self.slow = 0.0
        self.loss = 0.0
        self.resets = 0.0
        self.half_open = 0.0
        self.late = 0.0
        self.repeat = 0.0

    def add_host(self, member_id: int, address: str) -> Host:
        """Attach a machine to the network and return its interface."""
        host = Host(self, member_id)
        self._hosts[address] = host
        return host

    def find(self, dialler: Host, address: str) -> Host | None:
        """Return the host at an address, or None if a connection attempt would get no response."""
        host = self._hosts.get(address)
        if host is None or not host.has_power or self.drops(dialler, host) or self.drops(host, dialler):
            return None
        return host

    # Partitions.

    def cut(self, pairs: Iterable[tuple[int, int]], kind: Cut = Cut.DROP) -> None:
        """Replace all existing cuts with cuts on the given `(sender, receiver)` links."""
        self._cuts = dict.fromkeys(pairs, kind)
        held, self.held = self.held, {}
        for socket in held:
            socket.wake(RETRANSMIT_S * self.rng.random())
        if kind is not Cut.DROP:
            for host in self._hosts.values():
                for socket in host.sockets:
                    if (
                        socket.is_dialler
                        and self.cut_between(host, socket.peer.host)
                        and not socket.is_severed
                    ):
                        socket.reset()

    @property
    def is_whole(self) -> bool:
        """Whether all links are intact."""
        return not self._cuts

    def cut_between(self, sender: Host, receiver: Host) -> Cut | None:
        """Return the cut in one direction, if there is one."""
        return self._cuts.get((sender.member_id, receiver.member_id))

    def drops(self, sender: Host, receiver: Host) -> bool:
        """Return whether packets from `sender` to `receiver` are dropped."""
        return bool(self._cuts) and self.cut_between(sender, receiver) is Cut.DROP

    # Delays.

    def delay(self) -> float:
        """Return a random delay for one TCP segment."""
        draw = self.rng.random
        delay_s = self.delay_s + 2 * draw() * self.jitter_s
        fate = draw()
        if fate < self.slow:
            return 10 * delay_s
        return delay_s + RETRANSMIT_S if fate < self.slow + self.loss else delay_s

    def late_s(self) -> float:
        """Return the extra delay for the last bytes that were sent before a reset."""
        if self.rng.random() >= self.late:
            return 0.0
        self.events["bytes after a reset"] += 1
        return LATE_S_MAX * self.rng.random()
