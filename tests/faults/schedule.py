"""The faults of a run. The seed decides their order, their targets and their durations.

A round applies one scenario, often with a second fault on random connections. After it, the cluster must
recover. Every scenario occurs once before any occurs again.
"""

import asyncio
import contextlib
import itertools
import random
import time
from typing import TYPE_CHECKING

from etcdpy.client import EtcdError, rpcs
from etcdpy.proto import rpc_pb2 as pb
from tests.faults.relay import Action, FaultyRelay, Rule

if TYPE_CHECKING:
    from collections.abc import Coroutine, Iterable, Iterator

    from tests.faults.cluster import FaultyCluster, Node
    from tests.faults.history import History

HEARTBEAT_S = 0.1
# Long enough for a successor to be elected, and to expire the leases that the former leader has renewed.
ISOLATION_S = 6.0
RANDOM_ACTIONS = (Action.RESET, Action.RESET_LATE, Action.HALF_OPEN, Action.DELAY)


class Round:
    """One scenario. Each public method without arguments starts one, and `run` ends it."""

    def __init__(self, cluster: FaultyCluster, leader: Node, rng: random.Random) -> None:
        self._cluster, self._leader, self._rng = cluster, leader, rng
        self._nodes = cluster.nodes
        self._followers = rng.sample([one for one in self._nodes if one is not leader], len(self._nodes) - 1)
        self._minority = self._followers[: len(self._nodes) // 2]
        self._victim = rng.choice((leader, self._followers[0]))
        self._seconds = rng.uniform(1.5, 4.0)
        self._stack = contextlib.AsyncExitStack()
        self._details: list[str] = [f"leader {leader.name}"]

    async def run(self, scenario: str, history: History) -> None:
        async with self._stack:
            getattr(self, scenario)()
            if self._rng.random() < 0.4:
                relays = [relay for one in self._nodes for relay in (one.peer_relay, one.client_relay)]
                self._disturb(relays, [self._rng.choice(RANDOM_ACTIONS)], 0.02, 0.005)
            self._cluster.counts[f"round: {scenario}"] += 1
            details = ", ".join(self._details)
            history.faults.append((time.monotonic(), f"{scenario} for {self._seconds:.1f} s: {details}"))
            await asyncio.sleep(self._seconds)

    # Scenarios.

    def break_client_connections(self) -> None:
        self._disturb([one.client_relay for one in self._nodes], RANDOM_ACTIONS, 0.03, 0.03)

    def break_peer_connections(self) -> None:
        self._disturb([one.peer_relay for one in self._nodes], RANDOM_ACTIONS, 0.1, 0.01)

    def break_forwarded_requests(self) -> None:
        """A follower that the leader cannot dial has no stream, so it sends each message as a request."""
        self._seconds = 5.0
        for node in self._minority:
            self._refuse(node)
        self._disturb([self._leader.peer_relay], (Action.RESET, Action.RESET_LATE), 0.15, 0.0)

    def refuse_clients(self) -> None:
        self._details.append(f"{self._victim.name} refuses clients")
        self._victim.client_relay.refuse()

    def isolate_minority(self) -> None:
        for node in [self._victim, *self._minority[1:]]:
            self._isolate(node)

    def isolate_starved_leader(self) -> None:
        """Each stop is too short to look like a pause, but the leader's ticks fall behind the clock."""
        self._seconds = ISOLATION_S
        self._isolate(self._leader)
        self._start(self._starve(self._leader, self._rng.uniform(1.3, 1.6) * HEARTBEAT_S))

    def isolate_transferring_leader(self) -> None:
        self._seconds = ISOLATION_S
        self._isolate(self._leader)
        self._start(self._request_transfers())

    def starve_member(self) -> None:
        self._details.append(f"{self._victim.name} starves")
        self._start(self._starve(self._victim, self._rng.uniform(0.5, 8) * HEARTBEAT_S))

    def pause_member(self) -> None:
        self._details.append(f"{self._victim.name} is paused")
        self._seconds = self._rng.uniform(0.5, ISOLATION_S)
        self._cluster.pause(self._victim.member)
        self._stack.callback(self._cluster.resume, self._victim.member)

    def kill_members(self) -> None:
        for node in self._rng.choice(([self._leader], [self._leader], self._minority, self._nodes)):
            self._details.append(f"{node.name} is killed")
            self._cluster.check_processes()
            self._cluster.kill(node.member)
            self._cluster.counts["process: killed"] += 1
            node.peer_relay.refuse()
            node.client_relay.refuse()

    # Parts of scenarios.

    def _disturb(
        self,
        relays: list[FaultyRelay],
        actions: Iterable[Action],
        request_chance: float,
        response_chance: float,
    ) -> None:
        for action in actions:
            self._details.append(f"{action.name} at {len(relays)} ports")
            for relay in relays:
                self._stack.enter_context(relay.applying(Rule(action, request_chance, response_chance)))

    def _refuse(self, node: Node) -> None:
        self._details.append(f"{node.name} refuses peers")
        self._cluster.counts["peer: port closed"] += 1
        node.peer_relay.refuse()

    def _isolate(self, node: Node) -> None:
        """Cut a member off from its peers, either with resets or silently. Its clients still reach it."""
        action = self._rng.choice((Action.REJECT, Action.REJECT, Action.HOLD))
        self._details.append(f"{node.name} is isolated by {action.name}")
        if action is Action.REJECT:
            self._refuse(node)
        for other in self._nodes:
            rule = Rule(action, sender=0 if other is node else node.id)
            self._stack.enter_context(other.peer_relay.applying(rule))

    async def _starve(self, node: Node, stopped_s: float) -> None:
        for _ in range(int(self._seconds / stopped_s) + 1):
            self._cluster.pause(node.member)
            self._cluster.counts["process: stopped briefly"] += 1
            try:
                await asyncio.sleep(stopped_s)
            finally:
                self._cluster.resume(node.member)
            await asyncio.sleep(HEARTBEAT_S / 4)

    async def _request_transfers(self) -> None:
        for target in itertools.islice(itertools.cycle(self._followers), 8):
            await asyncio.gather(_move_leader(self._leader, target, 0.5), asyncio.sleep(0.5))

    def _start(self, work: Coroutine[object, object, None]) -> None:
        self._stack.push_async_callback(cancel, asyncio.create_task(work))


SCENARIOS = (
    "break_client_connections",
    "break_peer_connections",
    "break_forwarded_requests",
    "refuse_clients",
    "isolate_minority",
    "isolate_starved_leader",
    "isolate_transferring_leader",
    "starve_member",
    "pause_member",
    "kill_members",
)


def rounds(seed: int, scenarios: list[str]) -> Iterator[tuple[str, random.Random]]:
    """Yield scenarios without end. Each has its own generator, so that timing cannot change later rounds."""
    rng = random.Random(seed)
    while True:
        for scenario in rng.sample(scenarios, len(scenarios)):
            yield scenario, random.Random(rng.getrandbits(64))


async def run_round(cluster: FaultyCluster, history: History, scenario: str, rng: random.Random) -> float:
    """Move the leadership to a random member and apply a scenario. Return the seconds until recovery."""
    rng.choice(cluster.nodes).client_relay.refuse()  # so that watches resume with any choice of scenarios
    leader, wanted = await cluster.recover(), rng.choice(cluster.nodes)
    if wanted is not leader:
        await _move_leader(leader, wanted, 3)
    # Clients reconnect and get new leases. The duration also varies the phase of the leader's timers.
    await asyncio.sleep(rng.uniform(0.5, 1.5))
    await Round(cluster, await cluster.recover(), rng).run(scenario, history)
    ended_at = time.monotonic()
    await cluster.recover()
    return time.monotonic() - ended_at


async def cancel(*tasks: asyncio.Task[None]) -> None:
    """Cancel tasks, wait for them, and raise the error of one that has failed."""
    for task in tasks:
        task.cancel()
    for result in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(result, Exception):
            raise result


async def _move_leader(leader: Node, target: Node, timeout_s: float) -> None:
    with contextlib.suppress(EtcdError):
        await leader.direct.within(timeout_s).call(rpcs.MOVE_LEADER, pb.MoveLeaderRequest(targetID=target.id))
