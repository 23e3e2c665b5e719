"""Simulates a cluster with its clients and random faults, reproducibly from one seed.

A *turn* handles one event: arriving bytes, a tick, a completed disk write, a timer, a client request or a
fault. After the last turn, all faults are healed. The cluster must then converge: it has one leader, and all
members have the same log and store, containing every acknowledged write.
"""

import random
from collections import Counter, deque
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any
from unittest.mock import patch
from zlib import crc32

from etcdpy.raft.messages import Message
from etcdpy.server.apply.alarms import NOSPACE
from etcdpy.server.interfaces.space_report import has_room
from etcdpy.server.space.own_alarm import AlarmCause
from etcdpy.state.cluster import MemberRecord
from etcdpy.state.cluster.bootstrap import Cluster, new_cluster
from etcdpy.storage.backend import Bucket, budget
from etcdpy.storage.backend.flush_schedule import SMALL_BATCH_WAIT_S
from tests.simulation import backups, bulk, damage
from tests.simulation.checkers import RaftChecker, StoreChecker, Violation
from tests.simulation.clients import CallHistory, GroupClient, KeyClient, Workload
from tests.simulation.clock import SimClock
from tests.simulation.conditions import INSTANT_DISK, Conditions
from tests.simulation.divergence import LEASES, Absence, DivergenceOperator
from tests.simulation.faults import Faults
from tests.simulation.leases import LeaseClient
from tests.simulation.linearizability import check_history
from tests.simulation.machine import Machine, Process, World, founding_entries
from tests.simulation.network import SimNetwork
from tests.simulation.operators import AuthOperator, HistoryOperator, MembershipOperator, Operator
from tests.simulation.watchers import WatchClient

if TYPE_CHECKING:
    from collections.abc import Iterable

    from etcdpy.proto import rpc_pb2 as pb

TRACE_EVENTS = 60
# Simulated time within which the cluster must converge after all faults are healed. With small steps, queued
# compactions can take longer, so the deadline restarts whenever a compaction finishes.
CALM_S = 60.0
LEASE_CLIENTS = 4
# The number of a client that uses only the newest member (`World.choose_process`).
AT_NEWEST = -1
# How long a read replica serves clients before its promotion. Such a run lasts 5 to 20 simulated seconds.
REPLICA_S = (1.5, 3.0, 6.0)
# Every 11th seed runs a continuous backup.
BACKUP_SEEDS = 11
# The last four of every 13 seeds damage databases.
DAMAGE_SEEDS = 13
FIRST_DAMAGE_SEED = 9
# In the last three of every 17 seeds one member goes wrong. In half of these runs, others are missing.
DIVERGENCE_SEEDS = 17
FIRST_DIVERGENCE_SEED = 14
ABSENCES = (Absence.NONE, Absence.BEHIND, Absence.DOWN, Absence.NONE)
# In the last two of every 7 seeds, the databases are larger than memory.
COLD_SEEDS = 7
FIRST_COLD_SEED = 5
# In these ten of every 23 seeds, small batches wait for their flush, as they do by default.
WAITING_SEEDS = 23
WITH_WAIT = range(5, 15)


class Failed(Exception):
    """A run violated an invariant. `trace` holds the events that led up to the violation."""

    def __init__(self, seed: int, members: int, turn: int, cause: Exception, trace: Iterable[str]) -> None:
        super().__init__(f"{type(cause).__name__}: {cause}")
        self.seed = seed
        self.members = members
        self.turn = turn
        self.cause = cause
        self.trace = list(trace)


class Simulator:
    """One simulation run. `run(turns)` raises `Failed` if an invariant is violated.

    Args:
        scenario: injects the faults instead of the seed's random mix, and may change the conditions first.
    """

    def __init__(
        self,
        seed: int,
        members: int = 3,
        *,
        has_backup: bool = False,
        has_damage: bool = False,
        has_divergence: bool = False,
        scenario: type[Faults] | None = None,
    ) -> None:
        self.seed = seed
        self.size = members
        self.turn = 0
        rng = random.Random(seed * 16 + members)
        self.rng = rng
        self.clock = SimClock()
        self.network = SimNetwork(self.clock, rng, Counter())
        self._trace: deque[tuple[Any, ...]] = deque(maxlen=TRACE_EVENTS)
        urls = {f"m{number}": (f"http://10.0.0.{number}:2380",) for number in range(1, members + 1)}
        clusters = [new_cluster(urls, "sim", name) for name in urls]
        self._cluster_id = clusters[0].id
        self.raft_checker = RaftChecker(
            [cluster.local.id for cluster in clusters], founding_entries(clusters[0])
        )
        self.world = World(self.clock, rng, self.network, self.raft_checker, StoreChecker(), self._note)
        self.world.is_cold = seed % COLD_SEEDS >= FIRST_COLD_SEED
        if seed % WAITING_SEEDS in WITH_WAIT:
            self.world.small_batch_wait_s = SMALL_BATCH_WAIT_S
        conditions = Conditions(self.world, seed)
        self._conditions = conditions
        has_divergence = has_divergence or (
            seed % DIVERGENCE_SEEDS >= FIRST_DIVERGENCE_SEED and not (has_backup or has_damage or scenario)
        )
        self._absence = ABSENCES[seed // DIVERGENCE_SEEDS % len(ABSENCES)] if has_divergence else Absence.NONE
        if has_divergence:
            conditions.choose_divergence(self._absence)
        self.faults = (scenario or Faults)(self.world, conditions, members)
        self._backups: backups.SimBackups | None = None
        if has_backup or (seed % BACKUP_SEEDS == BACKUP_SEEDS // 2 and not has_divergence):
            self._backups = backups.SimBackups(self.world, seed)
            self._backups.add_faults()
            conditions.configure(backup_interval_s=backups.INTERVAL_S)
            if seed % 2 == 0:
                conditions.configure(backup_retention_s=backups.RETENTION_S)
        self.machines = self.world.machines
        for cluster in clusters:
            self._make_machine(cluster, cluster.local.name, "new")
        self.history = CallHistory(self.world.store_checker)
        self._make_clients()
        self._divergence: DivergenceOperator | None = None
        if has_divergence:
            self._divergence = DivergenceOperator(self.world, self.faults, self._absence)
            self.operators.append(self._divergence)
        elif has_damage or seed % DAMAGE_SEEDS >= FIRST_DAMAGE_SEED:
            self.operators.append(damage.DamageOperator(self.world, self.faults))

    def _make_clients(self) -> None:
        world = self.world
        rng = self.rng
        conditions = self._conditions
        keys = [b"k%d" % number for number in range(rng.randrange(1, 5))]
        workload = Workload(keys, conditions.pause_s, conditions.timeout_s, rng.choice((0.2, 0.4, 0.8)))
        self.clients = [
            KeyClient(world, number, self.history, workload) for number in range(rng.choice((2, 4, 10)))
        ]
        if conditions.has_replica:
            self.clients.append(KeyClient(world, AT_NEWEST, self.history, replace(workload, read_share=0.7)))
        refusals = rng.choice((0.0, 0.1))
        self.watchers = [
            WatchClient(world, refusals, uses_newest=uses_newest)
            for uses_newest in (False, conditions.has_replica)
        ]
        self.groups = [GroupClient(world, conditions.pause_s) for _ in range(rng.choice((0, 1, 2)))]
        self.lease_clients = [
            LeaseClient(world, stays_at_leader=number % 2 == 0) for number in range(LEASE_CLIENTS)
        ]
        if conditions.has_replica:
            self.lease_clients[-1] = LeaseClient(world, stays_at_leader=False, number=AT_NEWEST)
        # With a small quota, compact rarely, so that automatic maintenance does most of the work.
        pause_s = 2.0 if conditions.config.quota_backend_bytes else rng.choice((0.1, 0.5))
        self.history_operator = HistoryOperator(world, pause_s)
        self.operators: list[Operator] = [self.history_operator]
        if rng.random() < 0.5:
            self.operators.append(AuthOperator(world, rng.choice((0.05, 0.2))))
        if self.seed % 4 >= 2:  # half of the runs, for each cluster size
            world.rows_max = bulk.ROWS_MAX
            self.operators.append(bulk.BulkClient(world))
        self.operators.append(self._make_membership_operator())

    def _make_membership_operator(self) -> MembershipOperator:
        world = self.world
        rng = self.rng
        if self._conditions.has_replica:
            return MembershipOperator(world, 0.1, self._add_machine, True, rng.choice(REPLICA_S))
        pause_s = rng.choice((0.2, 1.0))
        # Removing the opponent of a faulty member would end the difference, and allow a copy.
        makes_changes = rng.random() < 0.5 and self._absence is not Absence.BEHIND
        return MembershipOperator(world, pause_s, self._add_machine, makes_changes)

    def _make_machine(self, cluster: Cluster, name: str, state: str) -> Machine:
        config = replace(self._conditions.config, name=name, initial_cluster_state=state)
        machine = Machine(self.world, config, cluster, self._conditions.disk_speed())
        machine.give_up = partial(self.faults.crash, machine, 1.0)
        self.machines[machine.id] = machine
        return machine

    def _add_machine(self, added: pb.Member, members: list[pb.Member]) -> None:
        """Start a member that has been added to the cluster."""
        name = f"m{len(self.raft_checker.durable) + 1}"
        known = [
            MemberRecord(member.ID, tuple(member.peerURLs), member.name, is_learner=member.isLearner)
            for member in members
        ]
        local = next(member for member in known if member.id == added.ID)
        cluster = Cluster(self._cluster_id, tuple(known), local)
        self._make_machine(cluster, name, "existing").boot()

    # Running.

    # A step ends early if this process has read from the real disk, which would change the run.
    @patch.object(budget, "disk_reads", lambda: 0)
    def run(self, turns: int) -> None:
        """Run `turns` turns with faults, then heal the faults and check the final state."""
        try:
            self._start_all()
            while self.turn < turns:
                self._next_turn()
            self._calm_down()
            self._check_end_state()
        except Exception as cause:
            # Any exception in a member ends the run.
            raise Failed(self.seed, self.size, self.turn, cause, self.trace()) from cause
        finally:
            for machine in self.machines.values():
                if machine.process is not None:
                    machine.process.loop.close()

    def trace(self) -> list[str]:
        """Return the last events, oldest first."""
        return [_format_event(event) for event in self._trace]

    def fingerprint(self) -> int:
        """Return a checksum of the run, to check that a seed reproduces it."""
        digest = crc32(repr((self.turn, self.clock.now, self.faults.crashes)).encode())
        for call in self.history.calls:
            digest = crc32(repr((call.start, call.end, call.seen)).encode(), digest)
        for entry in self.raft_checker.committed[1:]:
            digest = crc32(repr(entry).encode(), digest)
        return digest

    def _note(self, *facts: Any) -> None:
        self._trace.append((self.turn, self.clock.now, *facts))

    def _start_all(self) -> None:
        """Start all machines, clients and operators, and schedule the first fault."""
        for machine in list(self.machines.values()):
            machine.boot()
        for client in self.clients:
            self.clock.later(self.rng.random(), client.act)
        for watcher in self.watchers:
            watcher.check_member()
        for group_client in self.groups:
            group_client.act()
        for lease_client in self.lease_clients:
            lease_client.act()
        for operator in self.operators:
            operator.start()
        self.faults.schedule()

    def _next_turn(self) -> None:
        self.turn += 1
        handler, argument = self.clock.next()
        handler(argument)
        for machine in self.machines.values():
            damage.check_no_false_alarm(machine)
        if self._divergence is not None:
            self._divergence.check_service()

    # The final state.

    def _calm_down(self) -> None:
        """Heal all faults and run until all members have converged."""
        self.world.is_healed = True
        network = self.network
        network.cut(())
        network.make_reliable(0.002)
        if self._backups is not None:
            self._backups.heal()
        for machine in list(self.machines.values()):
            machine.during_save = None
            machine.cpu.starved_until = 0.0
            machine.disk.allow(None)
            machine.speed = INSTANT_DISK
            machine.boot()
        deadline = self.clock.now + CALM_S
        compacted = 0
        while not self._is_calm():
            if (finished := self._sum_of_finished_compactions()) > compacted:
                deadline = self.clock.now + CALM_S
                compacted = finished
            self._end_removed_members()
            for _ in range(20):
                self._next_turn()
            if self.clock.now > deadline:
                seen = [watcher.last_revision for watcher in self.watchers]
                raise Violation(
                    f"not stable {CALM_S} s after the last fault: {self._positions()}, watchers at {seen}"
                )

    def _sum_of_finished_compactions(self) -> int:
        processes = filter(None, (machine.process for machine in self.machines.values()))
        return sum(process.member.state.store.compactor.finished_revision for process in processes)

    def _end_removed_members(self) -> None:
        """Stop removed members that cannot learn of their removal because every peer they know is gone."""
        running = [machine.process for machine in self.machines.values() if machine.process is not None]
        for removed in running:
            informed = {
                process.machine.id for process in running if process.peer_api.is_removed(removed.machine.id)
            }
            if informed and informed.isdisjoint(removed.peers.transport.ids()):
                removed.peer_api.permanently_removed()

    def _is_calm(self) -> bool:
        """Return whether all members are healthy and in sync, with no compaction, lease or alarm pending."""
        processes = [machine.process for machine in self.machines.values()]
        members = [process.member for process in processes if process is not None]
        if len(members) != len(processes) or any(map(damage.is_damaged, self.machines.values())):
            return False
        if any(member.state.damage.opponents for member in members):
            return False
        if self._divergence is not None and not all(map(_has_compared, filter(None, processes))):
            return False
        revisions = {member.state.store.revision for member in members}
        revisions |= {
            watcher.last_revision
            for watcher in self.watchers
            if watcher.last_revision > 1 or revisions != {1}
        }
        nodes = [member.node for member in members]
        ends = {(node.term, node.leader, node.commit, node.applied, node.last_index) for node in nodes}
        return (
            len(ends) == len(revisions) == 1
            and nodes[0].leader != 0
            and nodes[0].commit == nodes[0].last_index
            and nodes[0].applied == nodes[0].commit
            and {member.id for member in members[0].state.membership.members} == set(self.machines)
            and not any(member.state.store.compactor.is_pending for member in members)
            and not (self._conditions.awaits_leases and any(map(_has_short_leases, filter(None, processes))))
            and not _must_clear_alarm([process for process in processes if process is not None])
            and (self._backups is None or self._backups.is_calm)
        )

    def _positions(self) -> list[str]:
        return [
            f"{machine.name} {process.node.status()} {vars(process.member.state.damage)}"
            if (process := machine.process)
            else f"{machine.name} down"
            for machine in self.machines.values()
        ]

    def _check_end_state(self) -> None:
        """Check the stores of all members and the history of all clients."""
        last = len(self.raft_checker.committed) - 1
        contents = []
        for machine in self.machines.values():
            process = machine.process
            assert process is not None, f"{machine.name} does not run"
            process.check_streams()
            if process.member.applied_index != last:
                raise Violation(f"{machine.name} rests at {process.member.applied_index}, not {last}")
            alarms = process.member.state.alarms.list()
            if any(alarm.alarm != NOSPACE or not machine.config.quota_backend_bytes for alarm in alarms):
                raise Violation(f"{machine.name} has raised {alarms}")
            if self._divergence is not None:
                self._divergence.check_keys(machine)
                self._divergence.check_accounts_and_leases(machine)
            self.history_operator.hash(process)
            contents.append(dict(process.member.state.backend.items(Bucket.KEY)))
            if contents[-1] != contents[0]:
                raise Violation(f"{machine.name} has {len(contents[-1])} records, another {len(contents[0])}")
        if self._backups is not None:
            self._backups.check()
        self.history.check_written_once()
        key, undecided = check_history(self.history.calls)
        if key is not None:
            calls = [call for call in self.history.calls if call.key == key]
            raise Violation(f"the {len(calls)} calls on {key!r} cannot be put in order")
        if undecided:
            raise Violation(f"it cannot be decided whether the calls on {undecided} keys are linearizable")


def _has_compared(process: Process) -> bool:
    """Return whether a member has compared everything that it has applied with the peers that it polls."""
    comparison = process.runtime.background.comparison
    return all(
        not peer.needs_whole and peer.compared_index == comparison.trail.applied
        for peer in comparison.connected_peers()
        if peer.id > process.machine.id
    )


def _has_short_leases(process: Process) -> bool:
    return any(lease.id not in LEASES for lease in process.member.state.lessor.leases())


def _must_clear_alarm(processes: list[Process]) -> bool:
    """Return whether a member still has a quota alarm although every member's live data fits the quota."""
    states = [process.member.state for process in processes]
    return any(
        process.runtime.background.space.alarm.cause is AlarmCause.QUOTA for process in processes
    ) and all(has_room(state.backend.live_bytes, state.quota.limit_bytes) for state in states)


def _format_event(event: tuple[Any, ...]) -> str:
    turn, now, *facts = event
    return f"{turn:6} {now:9.4f} " + " ".join(_format_value(fact) for fact in facts)


def _format_value(fact: Any) -> str:
    if isinstance(fact, Message):
        parts = [f"{fact.type.name} {fact.from_ & 0xFFFF:04x}>{fact.to & 0xFFFF:04x} term={fact.term}"]
        if fact.index or fact.log_term:
            parts.append(f"at={fact.index}/{fact.log_term}")
        if fact.entries:
            parts.append("entries=" + ",".join(f"{entry.index}/{entry.term}" for entry in fact.entries))
        if fact.commit:
            parts.append(f"commit={fact.commit}")
        if fact.reject:
            parts.append(f"reject hint={fact.reject_hint}")
        if fact.context:
            parts.append(f"context={fact.context.hex()}")
        return " ".join(parts)
    return str(fact)
