"""Simulates a cluster with its clients and random faults, reproducibly from one seed.

A *turn* handles one event: arriving bytes, a tick, a completed disk write, a timer, a client request or a
fault. Each seed first chooses the conditions of its run (resets, delays, fault frequency), because always
mixing every kind of fault would miss some bugs. After the last turn, all faults are healed. The cluster must
then converge: it has one leader, and all members have the same log and store, containing every acknowledged
write.
"""

from __future__ import annotations

import random
from collections import Counter, deque
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any
from zlib import crc32

from etcdpy.config.settings import Config
from etcdpy.raft.messages import Message, Role
from etcdpy.server.apply.alarms import NOSPACE
from etcdpy.server.space.own_alarm import Cause
from etcdpy.server.space_report import has_room
from etcdpy.state.cluster import Member
from etcdpy.state.cluster.bootstrap import Cluster, new_cluster
from etcdpy.storage.backend import Bucket
from etcdpy.testing.simulation import backups, bulk
from etcdpy.testing.simulation.checkers import RaftChecker, StoreChecker, Violation
from etcdpy.testing.simulation.clients import Client, GroupClient, History, Workload
from etcdpy.testing.simulation.clock import SimClock
from etcdpy.testing.simulation.leases import LeaseClient
from etcdpy.testing.simulation.linearizability import check_history
from etcdpy.testing.simulation.machine import DiskSpeed, Machine, Process, World, founding_entries
from etcdpy.testing.simulation.network import LATE_S_MAX, Cut, SimNetwork
from etcdpy.testing.simulation.operators import AuthOperator, HistoryOperator, MembershipOperator, Operator
from etcdpy.testing.simulation.watchers import WatchClient

if TYPE_CHECKING:
    from collections.abc import Iterable

    from etcdpy.proto import rpc_pb2 as pb

TRACE_EVENTS = 60
HEARTBEAT_MS = 100
# Simulated time within which the cluster must converge after all faults are healed. With small steps, queued
# compactions can take longer, so the deadline restarts whenever a compaction finishes.
CALM_S = 60.0
LEASE_CLIENTS = 4
# In every 7th seed, connection resets are the only injected fault.
RESET_SEEDS = 7
# Every 5th seed uses a quota small enough to be reached, and faster automatic maintenance.
QUOTA_SEEDS = 5
MAINTENANCE_TIME_SCALE = 0.05
# Every 11th seed runs a continuous backup.
BACKUP_SEEDS = 11
# Fraction of crashes that leave the peers' connections half open.
SILENT_CRASHES = 0.15
# Before some resets, the victim's connections stall one by one within this time.
CONGESTION_S = 0.5
# Extra reads issued during congestion, because the regular clients are soon all blocked.
CONGESTION_READS = 40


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
    """One simulation run. `run(turns)` raises `Failed` if an invariant is violated."""

    def __init__(self, seed: int, members: int = 3, *, has_backup: bool = False) -> None:
        self.seed = seed
        self.size = members
        self.turn = 0
        self.undecided_keys = 0
        self.crashes = 0
        self.rng = rng = random.Random(seed * 16 + members)
        self.clock = SimClock()
        self.network = SimNetwork(self.clock, rng, Counter())
        self._trace: deque[tuple[Any, ...]] = deque(maxlen=TRACE_EVENTS)
        urls = {f"m{number}": (f"http://10.0.0.{number}:2380",) for number in range(1, members + 1)}
        clusters = [new_cluster(urls, "sim", name) for name in urls]
        self._cluster_id = clusters[0].id
        self.raft_checker = RaftChecker(
            [cluster.local.id for cluster in clusters], founding_entries(clusters[0])
        )
        self.store_checker = StoreChecker()
        self.world = World(self.clock, rng, self.network, self.raft_checker, self.store_checker, self._note)
        self._choose_conditions()
        self._backups: backups.SimBackups | None = None
        if has_backup or seed % BACKUP_SEEDS == BACKUP_SEEDS // 2:
            self._backups = backups.SimBackups(self.world, seed)
            self._backups.add_faults()
        self.machines = self.world.machines
        for cluster in clusters:
            self._make_machine(cluster, self._config(cluster.local.name))
        self.history = History(self.store_checker)
        keys = [b"k%d" % number for number in range(rng.randrange(1, 5))]
        workload = Workload(keys, self._pause_s, self._timeout_s, rng.choice((0.2, 0.4, 0.8)))
        self.clients = [
            Client(number, self.clock, rng, self.history, workload, self._choose_process, self._note)
            for number in range(rng.choice((2, 4, 10)))
        ]

        refusals = rng.choice((0.0, 0.1))
        self.watchers = [
            WatchClient(self.clock, rng, self.store_checker, self._pick_any, refusals) for _ in range(2)
        ]
        choose = partial(self._choose_process, 0)
        self.groups = [GroupClient(self.world, choose, self._pause_s) for _ in range(rng.choice((0, 1, 2)))]
        self.lease_clients = [
            LeaseClient(self.world, choose, stays_at_leader=number % 2 == 0)
            for number in range(LEASE_CLIENTS)
        ]
        # With a small quota, compact rarely, so that automatic maintenance does most of the work.
        self.history_operator = HistoryOperator(
            self.world, choose, 2.0 if self._quota_bytes else rng.choice((0.1, 0.5))
        )
        self.operators: list[Operator] = [self.history_operator]
        if rng.random() < 0.5:
            self.operators.append(AuthOperator(self.world, choose, rng.choice((0.05, 0.2))))
        if seed % 4 >= 2:  # half of the runs, for each cluster size
            self.world.rows_max = bulk.ROWS_MAX
            self.operators.append(bulk.BulkClient(self.world, choose))
        pause_s = rng.choice((0.2, 1.0))
        self.operators.append(
            MembershipOperator(self.world, choose, pause_s, self._add_machine, members, rng.random() < 0.5)
        )

    # Conditions of the run.

    def _choose_conditions(self) -> None:
        rng, network = self.rng, self.network
        network.loss = rng.choice((0.0, 0.0, 0.005, 0.02))
        network.resets = rng.choice((0.0, 0.0, 0.003, 0.02, 0.1))
        network.half_open = rng.choice((0.0, 0.02, 0.1))
        network.late = rng.choice((0.0, 0.3))
        network.repeat = rng.choice((0.0, 0.01, 0.1))
        network.delay_s = rng.choice((0.0005, 0.001, 0.02))
        network.jitter_s = rng.choice((0.0, 0.002, 0.02, 0.05))
        network.slow = rng.choice((0.0, 0.005, 0.02))
        self.world.limits = replace(
            self.world.limits,
            message_bytes_max=rng.choice((64, 300, 1 << 20)),
            inflight_messages_max=rng.choice((1, 4, 32)),
        )
        if self.seed % 3:  # the remaining seeds send more snapshots
            self.world.limits = replace(
                self.world.limits,
                catch_up_snapshot_count_min=0,
                catch_up_entries_min=0,
                log_age_s=(0.2, 2.0, 60.0)[self.seed // 3 % 3],
                aging_log_bytes_min=0,
            )
        self.world.delayed_share = rng.choice((0.0, 0.05, 0.3))
        self._fault_s = rng.choice((0.4, 1.5, 4.0))
        self._weights = [rng.choice((0, 1, most)) for most in _FAULTS.values()]
        self._weights.append(self.seed // 2 % 3)  # the weight of the "reset" fault
        self._only_pauses = rng.random() < 0.2
        if self._only_pauses:
            # Inject only leader pauses, each long enough for a new leader to be elected.
            self._fault_s = 3.0
            self._weights = [int(name == "pause") for name in _NAMES]
        elif not any(self._weights):
            self._weights[0] = 1
        self._pause_s = rng.choice((0.005, 0.02, 0.1))
        self._timeout_s = rng.choice((0.2, 1.0, 3.0))
        self._election_ms = (3 if self._only_pauses else rng.choice((3, 5, 10))) * HEARTBEAT_MS
        self._pre_vote = rng.random() < 0.8
        self._snapshot_count = rng.choice((20, 60, 100_000))
        self._retention = rng.choice(("0", "1s", "5s"))
        self._gates = rng.choice(("", "AllAlpha=true"))
        # The strict reconfiguration check requires members to have been connected for a few seconds.
        self._is_strict = rng.random() < 0.3
        # Only some runs wait at the end for all leases to expire, because that doubles the run time.
        self._awaits_leases = rng.random() < 0.2
        self._only_resets = self.seed % RESET_SEEDS == 0
        if self._only_resets:
            self._choose_resets()
        self._quota_bytes, self._compacts_on_quota = 0, False
        if self.seed % QUOTA_SEEDS == QUOTA_SEEDS - 1:
            self._quota_bytes = rng.choice((1500, 3000, 8000))
            self._compacts_on_quota = rng.random() < 0.6
            self.world.limits = replace(self.world.limits, maintenance_time_scale=MAINTENANCE_TIME_SCALE)

    def _choose_resets(self) -> None:
        """Inject only resets, which make a live leader look dead. Fast I/O lets a new leader act quickly."""
        network = self.network
        network.loss = network.slow = network.half_open = 0.0
        network.delay_s = network.jitter_s = 0.002
        network.repeat = 0.01
        self._only_pauses = False
        self._fault_s = 2.0
        self._weights = [int(name == "reset") for name in _NAMES]
        self._pause_s = 0.3
        self._election_ms = 10 * HEARTBEAT_MS
        self._pre_vote = True

    def _speed(self) -> DiskSpeed:
        rng = self.rng
        if self._only_resets:
            return DiskSpeed(0.5, 0.001, 0.0)
        return DiskSpeed(
            0.0 if self._only_pauses else rng.choice((0.0, 0.5, 0.95)),
            rng.choice((0.001, 0.01, 0.05)),
            rng.choice((0.0, 0.01, 0.05)),
        )

    def _config(self, name: str, state: str = "new") -> Config:
        return Config(
            name=name,
            data_dir=Path("/"),
            heartbeat_interval_ms=HEARTBEAT_MS,
            election_timeout_ms=self._election_ms,
            snapshot_count=self._snapshot_count,
            snapshot_catchup_entries=10,
            pre_vote=self._pre_vote,
            strict_reconfig_check=self._is_strict,
            max_wals=2,
            max_snapshots=2,
            bcrypt_cost=4,
            auto_compaction_retention=self._retention,
            compaction_batch_limit=7,
            compact_hash_check_time_s=1.0,
            feature_gates=self._gates,
            quota_backend_bytes=self._quota_bytes,
            compact_on_quota=self._compacts_on_quota,
            initial_cluster_state=state,
            backup_interval_s=5.0 if self._backups is None else backups.INTERVAL_S,
            backup_retention_s=3600.0 if self._backups is None or self.seed % 2 else backups.RETENTION_S,
        )

    def _make_machine(self, cluster: Cluster, config: Config) -> Machine:
        speed = self._speed() if self._fault_s else DiskSpeed(1.0, 0.0, 0.0)
        machine = Machine(self.world, config, cluster, speed)
        machine.give_up = partial(self._crash, machine, 1.0)
        machine.removed = partial(self._remove, machine)
        self.machines[machine.id] = machine
        return machine

    def _add_machine(self, added: pb.Member, members: list[pb.Member]) -> None:
        """Start a member that has been added to the cluster."""
        name = f"m{len(self.raft_checker.durable) + 1}"
        known = [Member(one.ID, tuple(one.peerURLs), one.name, is_learner=one.isLearner) for one in members]
        local = next(member for member in known if member.id == added.ID)
        cluster = Cluster(self._cluster_id, tuple(known), local)
        self._start_machine(self._make_machine(cluster, self._config(name, "existing")))

    def _remove(self, machine: Machine) -> None:
        """Remove a machine whose member has left the cluster."""
        if machine.process is not None:
            self._note("removed", machine.name)
            machine.crash()
        self.machines.pop(machine.id, None)

    # Running.

    def run(self, turns: int) -> None:
        """Run `turns` turns with faults, then heal the faults and check the final state."""
        try:
            self._start_all()
            self._run(turns)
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
        digest = crc32(repr((self.turn, self.clock.now, self.crashes)).encode())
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
            self._start_machine(machine)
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
        self._plan_fault()

    def _run(self, turns: int) -> None:
        """Handle events until the turn counter reaches `turns`."""
        clock = self.clock
        while self.turn < turns:
            self.turn += 1
            handler, argument = clock.next()
            handler(argument)

    # Events.

    def _start_machine(self, machine: Machine) -> None:
        """Start a machine's member, unless it is already running."""
        if machine.process is not None:
            return
        process = machine.start()
        self._note("start", machine.name, process.node.term, process.node.commit, process.node.last_index)
        process.run_pending()
        process.call_later(self.rng.random() * HEARTBEAT_MS / 1000, process.runtime.start)
        if self.rng.random() < 0.5:
            process.call_later(5 * HEARTBEAT_MS / 1000, process.runtime.skip_ticks)

    def _choose_process(self, number: int) -> Process | None:
        """Choose the member for a client's next request. Odd-numbered clients stick to one member."""
        machines = list(self.machines.values())
        machine = machines[(number // 2 if number % 2 else int(self.rng.random() * 1000)) % len(machines)]
        process, cpu, now = machine.process, machine.cpu, self.clock.now
        is_frozen = cpu.starved_until <= now < cpu.paused_until
        return None if process is None or is_frozen or process.member.is_learner else process

    def _pick_any(self) -> Process | None:
        return self.rng.choice(list(self.machines.values())).process

    # Faults.

    def _plan_fault(self) -> None:
        self.clock.later(2 * self._fault_s * self.rng.random(), self._fault)

    def _fault(self, _: object) -> None:
        if self._fault_s:
            name = self.rng.choices(_NAMES, self._weights)[0]
            getattr(self, f"_fault_{name}")()
            self._plan_fault()

    def _victim(self) -> Machine:
        """Choose a machine for a fault: the leader at least half of the time, otherwise a random one."""
        machines = list(self.machines.values())
        leaders = [one for one in machines if one.process and one.process.node.role is Role.LEADER]
        wants_leader = self._only_pauses or self._only_resets or self.rng.random() < 0.5
        return self.rng.choice(leaders if leaders and wants_leader else machines)

    def _crash(self, machine: Machine, down_s: float) -> None:
        if machine.process is not None:
            self.crashes += 1
            self._note("crash", machine.name)
            machine.crash(is_silent=self.rng.random() < SILENT_CRASHES)
            self.clock.later(down_s, self._start_machine, machine)

    def _fault_crash(self) -> None:
        machine, down_s = self._victim(), self.rng.choice((0.01, 0.5, 3.0)) * self.rng.random()
        if self.rng.random() < 0.5:
            self._crash(machine, down_s)
        else:
            machine.during_save = lambda: self._crash(machine, down_s)

    def _fault_blackout(self) -> None:
        for machine in list(self.machines.values()):
            self._crash(machine, self.rng.random())

    def _fault_partition(self) -> None:
        rng, network = self.rng, self.network
        ids = list(self.machines)
        if not network.is_whole and rng.random() < 0.5:
            network.cut(())
            self._note("heal")
            return
        apart = {self._victim().id}
        if self.size > 3 and rng.random() < 0.5:
            apart.add(rng.choice(ids))
        pairs = [(one, other) for one in ids for other in ids if (one in apart) != (other in apart)]
        draw = rng.random()
        if draw < 0.25:
            pairs = [pair for pair in pairs if pair[0] in apart]
        elif draw < 0.5:
            pairs = [pair for pair in pairs if pair[1] in apart]
        elif draw < 0.6:
            pairs = rng.sample(pairs, len(pairs) // 2)
        network.cut(pairs, rng.choice((Cut.DROP, Cut.NO_ROUTE)))
        self._note("partition", [f"{one:x}>{other:x}" for one, other in pairs])
        self.clock.later(6 * rng.random(), self._heal)

    def _fault_reset(self) -> None:
        """Reset and refuse a running member's connections, sometimes after a period of congestion."""
        victim, now, draw = self._victim(), self.clock.now, self.rng.random
        congestion_s = self.rng.choice((0.0, CONGESTION_S, CONGESTION_S))
        if congestion_s:
            self._note("congestion", victim.name)
            for socket in victim.host.sockets:
                self.clock.later(congestion_s * draw(), socket.stall, now + LATE_S_MAX * (0.5 + draw() / 2))
            for _ in range(CONGESTION_READS):
                self.clock.later(LATE_S_MAX * draw() ** 2, self._read_anywhere)
        self.clock.later(congestion_s, self._refuse, victim)

    def _read_anywhere(self, _: object) -> None:
        """Request a read index, which `RaftChecker` checks."""
        if (process := self._choose_process(0)) is not None:
            process.run_pending(process.member.confirm_read, lambda error: None)

    def _refuse(self, victim: Machine) -> None:
        """Refuse all of a member's connections, or only incoming ones. Sometimes also starve it of CPU."""
        if not self.network.is_whole or not self._fault_s:
            return
        pairs = [(other, victim.id) for other in self.machines if other != victim.id]
        if self.rng.random() < 0.8:
            pairs += [(receiver, sender) for sender, receiver in pairs]
        self.network.cut(pairs, Cut.REFUSE)
        self.world.events["reset connections"] += 1
        self._note("reset", victim.name, len(pairs))
        cut_s = 5 * self.rng.random()
        self.clock.later(cut_s, self._heal)
        if self.rng.random() < 0.7:
            self._starve(victim, cut_s)

    def _heal(self, _: object) -> None:
        self._note("heal")
        self.network.cut(())

    def _fault_pause(self) -> None:
        machine = self._victim()
        if self._only_pauses:
            pause_s = 2.0 + 4.0 * self.rng.random()
        else:
            pause_s = self.rng.choice((1, 3, 8)) * self.rng.random()
        if self.rng.random() < 0.5 and not self._only_pauses:
            self._pause(machine, pause_s)
        else:
            machine.during_save = lambda: self._pause(machine, pause_s)

    def _pause(self, machine: Machine, pause_s: float) -> None:
        """Freeze a process; it continues later from the same state."""
        if machine.process is not None and self._fault_s:
            self.world.events["frozen member"] += 1
            machine.cpu.paused_until = max(machine.cpu.paused_until, self.clock.now + pause_s)
            self._note("pause", machine.name, machine.cpu.paused_until)

    def _fault_starve(self) -> None:
        self._starve(self._victim(), 6 * self.rng.random())

    def _starve(self, machine: Machine, seconds: float) -> None:
        """Starve a process of CPU time, so that it runs intermittently and misses ticks."""
        machine.cpu.starved_until = self.clock.now + seconds
        machine.cpu.gap_s = self.rng.choice((0.5, 1.4, 1.4, 1.4, 4.0)) * HEARTBEAT_MS / 1000
        self.world.events["starved member"] += 1
        self._note("starve", machine.name, machine.cpu.gap_s, machine.cpu.starved_until)

    def _fault_transfer(self) -> None:
        process = self._victim().process
        if process is not None:
            target = self.rng.choice(list(self.machines))
            self._note("transfer", process.machine.name, f"{target:x}")
            process.member.transfer_leadership(target, lambda error: None)
            process.run_pending()

    def _fault_full(self) -> None:
        """Let the disk accept a little more and then report ENOSPC until the member is restarted."""
        machine, rng = self._victim(), self.rng
        if machine.process is not None:
            machine.disk.allow(rng.randrange(4), short_write_bytes=rng.choice((0, 40, 600)))
            self._note("full", machine.name)

    def _fault_disk(self) -> None:
        machine = self._victim()
        machine.speed = self._speed()
        self._note("disk", machine.name, machine.speed.at_once, machine.speed.slow_s)

    # The final state.

    def _calm_down(self) -> None:
        """Heal all faults and run until all members have converged."""
        self._fault_s = 0.0
        network = self.network
        network.cut(())
        network.make_reliable(0.002)
        if self._backups is not None:
            self._backups.heal()
        callers: list[Any] = [*self.clients, *self.groups, *self.lease_clients, *self.operators]
        for caller in callers:
            caller.stopped = True
        for machine in list(self.machines.values()):
            machine.during_save = None
            machine.cpu.starved_until = 0.0
            machine.disk.allow(None)
            machine.speed = DiskSpeed(1.0, 0.0, 0.0)
            self._start_machine(machine)
        deadline, compacted = self.clock.now + CALM_S, 0
        while not self._is_calm():
            if (finished := self._sum_of_finished_compactions()) > compacted:
                deadline, compacted = self.clock.now + CALM_S, finished
            self._end_removed_members()
            for handler, argument in islice(iter(self.clock.next, None), 20):
                self.turn += 1
                handler(argument)
            if self.clock.now > deadline:
                seen = [watcher.last_revision for watcher in self.watchers]
                raise Violation(
                    f"not stable {CALM_S} s after the last fault: {self._positions()}, watchers at {seen}"
                )

    def _sum_of_finished_compactions(self) -> int:
        processes = filter(None, (machine.process for machine in self.machines.values()))
        return sum(process.member.state.store.compactor.finished_revision for process in processes)

    def _end_removed_members(self) -> None:
        """Stop removed members that cannot learn of their removal, because all their known peers are gone."""
        running = [machine.process for machine in self.machines.values() if machine.process is not None]
        for removed in running:
            informed = {one.machine.id for one in running if one.peer_api.is_removed(removed.machine.id)}
            if informed and informed.isdisjoint(removed.peers.transport.ids()):
                removed.peer_api.permanently_removed()

    def _is_calm(self) -> bool:
        """Return whether all members are up and in sync, with no compaction, lease or alarm pending."""
        processes = [machine.process for machine in self.machines.values()]
        members = [process.member for process in processes if process is not None]
        if len(members) != len(processes):
            return False
        revisions = {member.state.store.revision for member in members}
        revisions |= {one.last_revision for one in self.watchers if one.last_revision > 1 or revisions != {1}}
        nodes = [member.node for member in members]
        ends = {(node.term, node.leader, node.commit, node.applied, node.last_index) for node in nodes}
        return (
            len(ends) == len(revisions) == 1
            and nodes[0].leader != 0
            and nodes[0].commit == nodes[0].last_index
            and nodes[0].applied == nodes[0].commit
            and {member.id for member in members[0].state.membership.members} == set(self.machines)
            and not any(member.state.store.compactor.is_pending for member in members)
            and not (self._awaits_leases and any(len(member.state.lessor) for member in members))
            and not _must_clear_alarm([one for one in processes if one is not None])
            and (self._backups is None or self._backups.is_calm)
        )

    def _positions(self) -> list[str]:
        return [
            f"{machine.name} {machine.process.node.status()}" if machine.process else f"{machine.name} down"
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
            if any(alarm.alarm != NOSPACE or not self._quota_bytes for alarm in alarms):
                raise Violation(f"{machine.name} has raised {alarms}")
            self.history_operator.hash(process)
            contents.append(dict(process.member.state.backend.items(Bucket.KEY)))
            if contents[-1] != contents[0]:
                raise Violation(f"{machine.name} has {len(contents[-1])} records, another {len(contents[0])}")
        if self._backups is not None:
            self._backups.check()
        self.history.check_written_once()
        key, self.undecided_keys = check_history(self.history.calls)
        if key is not None:
            calls = [call for call in self.history.calls if call.key == key]
            raise Violation(f"the {len(calls)} calls on {key!r} cannot be put in order")


# Each kind of fault, with the maximum weight that a run can give it.
_FAULTS = {
    "crash": 3,
    "blackout": 2,
    "partition": 8,
    "pause": 3,
    "starve": 3,
    "transfer": 3,
    "disk": 2,
    "full": 2,
}
_NAMES = [*_FAULTS, "reset"]


def _must_clear_alarm(processes: list[Process]) -> bool:
    """Return whether a member still has a quota alarm although every member's live data fits the quota."""
    states = [process.member.state for process in processes]
    return any(one.runtime.background.space.alarm.cause is Cause.QUOTA for one in processes) and all(
        has_room(state.backend.live_bytes, state.quota.limit_bytes) for state in states
    )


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
