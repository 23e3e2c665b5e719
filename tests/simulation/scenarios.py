"""Sequences of faults that a random mix rarely produces. Each is aimed at the leader, and repeats.

A scenario waits for states of the cluster, so it does not depend on a seed's exact order of events. It checks
nothing itself: clients and checkers are those of every run.
"""

from dataclasses import replace
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from tests.simulation.faults import Faults
from tests.simulation.machine import HEARTBEAT_MS, DiskSpeed
from tests.simulation.network import Cut
from tests.simulation.peers import REPEAT_S_MAX

if TYPE_CHECKING:
    from tests.simulation.conditions import Conditions
    from tests.simulation.machine import Machine, Process, World

HEARTBEAT_S = HEARTBEAT_MS / 1000
FAST_DISK = DiskSpeed(0.5, 0.001, 0.0)
# No write finishes at once, so that a fault can occur during each save.
ASYNCHRONOUS_DISK = DiskSpeed(0.0, 0.01, 0.0)


class Scenario(Faults):
    """Calls `strike` whenever there is an established leader, with fast I/O and few client requests."""

    election_ticks = 3

    def __init__(self, world: World, conditions: Conditions, size: int) -> None:
        super().__init__(world, conditions, size)
        world.network.make_reliable(0.002)
        conditions.has_replica = False
        conditions.pause_s = 0.3
        conditions.configure(election_timeout_ms=self.election_ticks * HEARTBEAT_MS, pre_vote=True)

    def strike(self, leader: Process) -> float:
        """Inject the faults, and return the minimum time until the next call."""
        raise NotImplementedError

    def schedule(self) -> None:
        for machine in self._world.machines.values():
            machine.speed = FAST_DISK
        self._clock.later(1.0, self._fault)

    def _fault(self, _: object) -> None:
        if not self._world.is_healed:
            leader = self._established_leader()
            wait_s = 0.0 if leader is None else self.strike(leader)
            self._clock.later(wait_s + HEARTBEAT_S * self._rng.random(), self._fault)

    def _established_leader(self) -> Process | None:
        """Return the leader of the latest term, once it has committed an entry of that term."""
        leaders = self._world.raft_checker.leader_by_term
        term = max(leaders, default=0)
        machine = self._world.machines.get(leaders.get(term, 0))
        process = None if machine is None else machine.process
        if process is None or not process.member.is_leader:
            return None
        return process if process.node.term_at(process.node.commit) == term else None

    def _isolate(self, machine: Machine, kind: Cut) -> None:
        """Cut all links of one machine, and heal all others."""
        pairs = [(other, machine.id) for other in self._world.machines if other != machine.id]
        self._world.network.cut([*pairs, *((receiver, sender) for sender, receiver in pairs)], kind)
        self._world.trace("isolate", machine.name, kind.name)


class ConflictingLogs(Scenario):
    """Isolates each leader with entries that it cannot commit, until its successor is isolated in turn.

    The first of them then takes part in an election with a log that lacks committed entries. The winner's
    first append to it follows an index at which their terms differ.
    """

    # More entries than the successor appends in its short term.
    UNCOMMITTED = 30

    def __init__(self, world: World, conditions: Conditions, size: int) -> None:
        super().__init__(world, conditions, size)
        # A snapshot would replace the conflicting entries.
        conditions.configure(snapshot_count=100_000)
        world.limits = replace(world.limits, log_age_s=3600.0, applied_log_bytes=4 << 20)

    def strike(self, leader: Process) -> float:
        self._isolate(leader.machine, Cut.NO_ROUTE)
        for _ in range(self.UNCOMMITTED):
            leader.propose("put", pb.PutRequest(key=b"uncommitted"))
        leader.run_pending()
        return 2 * self.election_ticks * HEARTBEAT_S


class StarvedLeader(Scenario):
    """Refuses the leader's connections, so that it is replaced early, and slows down its ticks.

    It then considers itself the leader for longer than its successor extends the leases.
    """

    election_ticks = 10
    # Short enough that a tick does not count as late (`raft_loop.LATE_HEARTBEATS`).
    GAP_S = 1.4 * HEARTBEAT_S
    CUT_S = 3.5

    def strike(self, leader: Process) -> float:
        self._refuse_and_starve(leader.machine)
        return self.CUT_S + 1.0 + self._rng.random()

    def _refuse_and_starve(self, machine: Machine) -> None:
        if not self._world.is_healed:
            self._isolate(machine, Cut.REFUSE)
            machine.cpu.starved_until = self._clock.now + self.CUT_S
            machine.cpu.gap_s = self.GAP_S
            self._clock.later(self.CUT_S, self._heal)


class FrozenLeader(Scenario):
    """Freezes the leader during a save, for longer than most leases last.

    When it resumes, it can learn of its successor before the save ends and its proposals reach Raft.
    """

    PAUSE_S = 3.0

    def strike(self, leader: Process) -> float:
        machine = leader.machine
        machine.speed = ASYNCHRONOUS_DISK
        machine.during_save = lambda: self._pause(machine, self.PAUSE_S)
        return self.PAUSE_S + 1.0


class LateMessages(StarvedLeader):
    """Holds back the leader's input during duplicated reads, and delivers it after its successor is elected.

    The deposed leader then receives old read requests and old acknowledgements, with newer reads queued.
    """

    CONGESTION_S = 0.05
    READS = 20
    LATE_S = 1.2

    def __init__(self, world: World, conditions: Conditions, size: int) -> None:
        super().__init__(world, conditions, size)
        world.network.repeat = 0.3

    def strike(self, leader: Process) -> float:
        clock, draw = self._clock, self._rng.random
        for socket in leader.machine.host.sockets:
            clock.later(self.CONGESTION_S * draw(), socket.stall, clock.now + self.LATE_S + 0.3 * draw())
        for _ in range(self.READS):
            clock.later(self.CONGESTION_S * draw(), self._read_anywhere)
            clock.later(self.LATE_S * draw(), self._read_anywhere)
        # The duplicates must be on their way before the connections are reset.
        clock.later(self.CONGESTION_S + REPEAT_S_MAX, self._refuse_and_starve, leader.machine)
        return self.CUT_S + 1.5
