"""Real members with a relay in front of each peer port and each client port."""

import asyncio
import contextlib
import time
from collections import Counter
from dataclasses import dataclass
from typing import TYPE_CHECKING

from etcdpy.client import AsyncClient, EtcdError
from etcdpy.testing.cluster import MemberFailed
from etcdpy.testing.ports import free_ports, keep_reserved
from tests.faults.relay import FaultyRelay
from tests.support.quorum import MixedCluster

if TYPE_CHECKING:
    import random
    from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember
    from tests.support.programs import Kind


# Only a cluster that is stuck reaches this limit, also on a busy machine.
RECOVERY_S_MAX = 90.0


class Stuck(Exception):
    """The cluster does not work although no fault is active."""


@dataclass(eq=False)
class Node:
    """A member and its relays. `direct` is a client that does not pass a relay."""

    member: ClusterMember
    peer_relay: FaultyRelay
    client_relay: FaultyRelay
    direct: AsyncClient
    id: int = 0

    @property
    def name(self) -> str:
        return self.member.name


class FaultyCluster(MixedCluster):
    """The members of a run. `counts` has the number of faults of each kind."""

    def __init__(self, directory: Path, kinds: Sequence[Kind]) -> None:
        super().__init__(directory, kinds)
        self.nodes: list[Node] = []
        self.counts: Counter[str] = Counter()
        self.peer_listen_ports = {member.name: free_ports(1)[0] for member in self.members}

    @contextlib.asynccontextmanager
    async def serving(self, rng: random.Random) -> AsyncIterator[None]:
        """Run the relays and the members until the block ends."""
        self.directory.mkdir(parents=True, exist_ok=True)
        async with contextlib.AsyncExitStack() as stack:
            stack.callback(self.stop)
            for member in self.members:
                ports = (member.peer_port, self.peer_listen_ports[member.name], *free_ports(1))
                stack.enter_context(keep_reserved([*ports, member.client_port]))
                node = Node(
                    member,
                    FaultyRelay(ports[0], ports[1], "peer", rng, self.counts),
                    FaultyRelay(ports[2], member.client_port, "client", rng, self.counts),
                    await stack.enter_async_context(AsyncClient(member.endpoint, timeout=5)),
                )
                stack.push_async_callback(node.peer_relay.close)
                stack.push_async_callback(node.client_relay.close)
                self.nodes.append(node)
            await self.recover()
            yield

    def _arguments(self, member: ClusterMember) -> list[str]:
        arguments = super()._arguments(member)
        # A member that misses a few seconds sometimes needs a snapshot. etcd 3.5 lacks the second flag.
        arguments.append("--snapshot-count=200")
        if not self.kind_of(member).name.startswith("etcd-3.5"):
            arguments.append("--snapshot-catchup-entries=50")
        return arguments

    async def recover(self) -> Node:
        """Start killed members, open all ports, wait until all serve reads, and return the leader."""
        for node in self.nodes:
            if node.member.process is None:
                self.launch(node.member)
            await node.peer_relay.listen()
            await node.client_relay.listen()
        for node in self.nodes:
            result = await self.retry(f"a read at {node.name}", lambda node=node: node.direct.get("ready"))
            node.id = result.header.member_id
        return await self.retry("a leader", self._find_leader)

    async def retry[T](self, what: str, attempt: Callable[[], Awaitable[T | None]]) -> T:
        """Return the first result that is not None. Raises Stuck, or MemberFailed if a member has exited."""
        deadline, error = time.monotonic() + RECOVERY_S_MAX, None
        while time.monotonic() < deadline:
            self.check_processes()
            try:
                if (result := await attempt()) is not None:
                    return result
            except EtcdError as failure:
                error = failure
            await asyncio.sleep(0.1)
        raise Stuck(f"waited {RECOVERY_S_MAX:g} s without faults for {what}; last error: {error}")

    def check_processes(self) -> None:
        """Raise MemberFailed if a member has exited by itself."""
        for member in self.members:
            if member.process is not None and not member.is_running:
                raise MemberFailed(f"{member.name} has exited:\n{member.log_tail()}")

    async def _find_leader(self) -> Node | None:
        leaders = {(await node.direct.status()).leader for node in self.nodes}
        return next((node for node in self.nodes if leaders == {node.id}), None)
