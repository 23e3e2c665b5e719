"""A cluster of three members on simulated disks and a simulated clock, whose members can be paused."""

from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.server.interfaces.scheduler import ROWS_MAX
from tests.simulation.machine import HEARTBEAT_MS
from tests.simulation.network import Cut
from tests.simulation.simulator import Simulator

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message as Request

    from etcdpy.raft.messages import Message
    from etcdpy.server.interfaces.proposals import Result
    from tests.simulation.machine import Process

LEASE = 7
TICK_S = HEARTBEAT_MS / 1000
TICKS_MAX = 1000


class ThreeMembers:
    """Three members without faults except those that the test causes. The test controls the clock."""

    def __init__(self, rows_max: int = ROWS_MAX, log: Any = None, **settings: Any) -> None:
        simulator = Simulator(1, 3)  # with this seed, entries leave the log in memory after 0.2 to 0.4 s
        simulator.world.rows_max = rows_max
        simulator.world.log = log or simulator.world.log
        simulator.world.delayed_share = 0.0
        simulator.world.on_start = self._intercept_messages
        self.clock, self._network = simulator.clock, simulator.network
        self._network.make_reliable()
        self.frozen: Process | None = None
        self.unread: list[Message] = []
        self.is_held: Callable[[Message], object] = lambda message: False
        """Called with each raft message that arrives. If it returns true, the member does not get it."""
        for machine in simulator.machines.values():
            machine.speed = disk(0.0)
            machine.config = replace(machine.config, **settings)
        self.processes = [machine.start() for machine in simulator.machines.values()]

    def _intercept_messages(self, process: Process) -> None:
        def step(message: Message) -> None:
            if process is self.frozen:
                self.unread.append(message)
            elif not self.is_held(message):
                process.raft_loop.step(message)

        process.peer_api.step = step

    def deliver(self, message: Message) -> None:
        """Pass a message to its receiver, without the network."""
        process = next(one for one in self.processes if one.member.member_id == message.to)
        process.run_pending(process.raft_loop.step, message)

    def restart(self, process: Process) -> Process:
        """Cut the power of a member, and start it again."""
        process.machine.crash()
        started = process.machine.start()
        self.processes[self.processes.index(process)] = started
        return started

    def disconnect(self, process: Process, *others: Process) -> None:
        """Close all connections between a member and the others. This replaces earlier cuts."""
        pairs = [(process.member.member_id, other.member.member_id) for other in others]
        self._network.cut([*pairs, *((to, sender) for sender, to in pairs)], Cut.NO_ROUTE)

    def reconnect(self) -> None:
        self._network.cut([])

    def others(self, process: Process) -> list[Process]:
        return [one for one in self.processes if one is not process]

    def run_for(self, seconds: float) -> None:
        until = self.clock.now + seconds
        self.run_until(lambda: self.clock.now >= until)

    def tick(self, process: Process) -> None:
        process.run_pending(process.raft_loop.tick)

    def run_until(self, condition: Callable[[], bool], *, checks_each_event: bool = False) -> None:
        for _ in range(TICKS_MAX):
            if condition():
                return
            for process in self.processes:
                if process is not self.frozen:
                    self.tick(process)
            self.pass_time(TICK_S, condition if checks_each_event else None)
        pytest.fail("the condition was never true")

    def pass_time(self, seconds: float, ends_early: Callable[[], bool] | None = None) -> None:
        ended: list[bool] = []
        self.clock.later(seconds, lambda _: ended.append(True))
        while not ended and not (ends_early and ends_early()):
            handler, argument = self.clock.next()
            handler(argument)

    def leader(self) -> Process | None:
        """Return the leader of the members that are not paused."""
        running = [process for process in self.processes if process is not self.frozen]
        ids = {process.member.leader_id for process in running}
        return next((one for one in running if ids == {one.member.member_id}), None)

    def propose(self, process: Process, kind: str, request: Request) -> None:
        answers: list[Result] = []
        process.member.propose(kind, request.SerializeToString(), answers.append)
        process.run_pending()
        self.run_until(lambda: bool(answers))
        assert answers[0].error is None

    def elect(self) -> Process:
        self.run_until(lambda: self.leader() is not None)
        leader = self.leader()
        assert leader is not None
        self.run_until(lambda: leader.member.state.lessor.is_primary)
        return leader

    def keep_alive(self, seconds: float) -> None:
        """Renew the lease at the leader for some seconds."""
        until = self.clock.now + seconds

        def renewed() -> bool:
            leader = self.leader()
            if leader is not None and leader.member.state.lessor.is_primary:
                leader.member.state.lessor.renew(LEASE, self.clock.now)
            return self.clock.now >= until

        self.run_until(renewed)


def disk(save_s: float) -> Any:
    """Return a disk on which each save takes this long."""
    return SimpleNamespace(delay=lambda _: save_s)


@contextmanager
def stalled_flush(cluster, process):
    backend, jobs = process.member.state.backend, []
    cluster.run_until(lambda: not backend.is_flushing)
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(backend, "_submit", jobs.append)
        backend.flush()
        yield
    for job in jobs:
        job()
