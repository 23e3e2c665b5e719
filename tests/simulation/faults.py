"""Injects random faults into a run: crashes, partitions, resets, pauses, and slow or full disks."""

from typing import TYPE_CHECKING

from etcdpy.raft.messages import Role
from tests.simulation.machine import HEARTBEAT_MS, Machine, World
from tests.simulation.network import LATE_S_MAX, Cut

if TYPE_CHECKING:
    from tests.simulation.conditions import Conditions

# Fraction of crashes that leave the peers' connections half open.
SILENT_CRASHES = 0.15
# Some resets are preceded by congestion: the victim's connections stall one by one during this period.
CONGESTION_S = 0.5
# Number of extra reads during congestion, which are needed because all regular clients soon block.
CONGESTION_READS = 40
# In runs with a read replica, the fraction of partitions that cut it off, alone or with the victim.
REPLICA_PARTITIONS = 0.7


class Faults:
    """Injects faults until the world is healed. Each fault in `Conditions.weights` is a `_fault_*` method."""

    def __init__(self, world: World, conditions: Conditions, size: int) -> None:
        self._world = world
        self._rng = world.rng
        self._clock = world.clock
        self._conditions = conditions
        self._size = size
        self.crashes = 0

    def schedule(self) -> None:
        """Schedule the next fault."""
        self._clock.later(2 * self._conditions.fault_s * self._rng.random(), self._fault)

    def _fault(self, _: object) -> None:
        if not self._world.is_healed:
            weights = self._conditions.weights
            name = self._rng.choices(list(weights), list(weights.values()))[0]
            getattr(self, f"_fault_{name}")()
            self.schedule()

    def victim(self) -> Machine:
        """Choose a machine for a fault: the leader at least half of the time, otherwise a random one."""
        machines = list(self._world.machines.values())
        leaders = [
            machine for machine in machines if machine.process and machine.process.node.role is Role.LEADER
        ]
        wants_leader = (
            self._conditions.only_pauses or self._conditions.only_resets or self._rng.random() < 0.5
        )
        return self._rng.choice(leaders if leaders and wants_leader else machines)

    def crash(self, machine: Machine, down_s: float) -> None:
        if machine.process is not None:
            self.crashes += 1
            self._world.trace("crash", machine.name)
            machine.crash(is_silent=self._rng.random() < SILENT_CRASHES)
            self._clock.later(down_s, Machine.boot, machine)

    def _fault_crash(self) -> None:
        machine = self.victim()
        down_s = self._rng.choice((0.01, 0.5, 3.0)) * self._rng.random()
        if self._rng.random() < 0.5:
            self.crash(machine, down_s)
        else:
            machine.during_save = lambda: self.crash(machine, down_s)

    def _fault_blackout(self) -> None:
        for machine in list(self._world.machines.values()):
            self.crash(machine, self._rng.random())

    def _fault_partition(self) -> None:
        rng = self._rng
        network = self._world.network
        ids = list(self._world.machines)
        if not network.is_whole and rng.random() < 0.5:
            network.cut(())
            self._world.trace("heal")
            return
        apart = self._maybe_with_replica(self.victim().id)
        if self._size > 3 and rng.random() < 0.5:
            apart.add(rng.choice(ids))
        pairs = [
            (sender_id, receiver_id)
            for sender_id in ids
            for receiver_id in ids
            if (sender_id in apart) != (receiver_id in apart)
        ]
        draw = rng.random()
        if draw < 0.25:
            pairs = [pair for pair in pairs if pair[0] in apart]
        elif draw < 0.5:
            pairs = [pair for pair in pairs if pair[1] in apart]
        elif draw < 0.6:
            pairs = rng.sample(pairs, len(pairs) // 2)
        network.cut(pairs, rng.choice((Cut.DROP, Cut.NO_ROUTE)))
        self._world.trace("partition", [f"{sender_id:x}>{receiver_id:x}" for sender_id, receiver_id in pairs])
        self._clock.later(6 * rng.random(), self._heal)

    def _maybe_with_replica(self, victim_id: int) -> set[int]:
        """Return the members to cut off. A deposed leader on the replica's side must confirm no read."""
        running = filter(None, (machine.process for machine in self._world.machines.values()))
        replicas = {process.machine.id for process in running if process.member.is_read_replica}
        if not (replicas and self._conditions.has_replica and self._rng.random() < REPLICA_PARTITIONS):
            return {victim_id}
        self._world.events["replica: partition"] += 1
        return replicas if self._rng.random() < 0.5 else {victim_id, *replicas}

    def _fault_reset(self) -> None:
        """Reset and refuse a running member's connections, sometimes after a period of congestion."""
        victim = self.victim()
        now = self._clock.now
        draw = self._rng.random
        congestion_s = self._rng.choice((0.0, CONGESTION_S, CONGESTION_S))
        if congestion_s:
            self._world.trace("congestion", victim.name)
            for socket in victim.host.sockets:
                self._clock.later(congestion_s * draw(), socket.stall, now + LATE_S_MAX * (0.5 + draw() / 2))
            for _ in range(CONGESTION_READS):
                self._clock.later(LATE_S_MAX * draw() ** 2, self._read_anywhere)
        self._clock.later(congestion_s, self._refuse, victim)

    def _read_anywhere(self, _: object) -> None:
        """Request a read index, which `RaftChecker` checks."""
        if (process := self._world.choose_process()) is not None:
            process.run_pending(process.member.confirm_read, lambda error: None)

    def _refuse(self, victim: Machine) -> None:
        """Refuse connections to and from a member, or only to it. Sometimes also starve it of CPU."""
        if not self._world.network.is_whole or self._world.is_healed:
            return
        pairs = [(other, victim.id) for other in self._world.machines if other != victim.id]
        if self._rng.random() < 0.8:
            pairs += [(receiver, sender) for sender, receiver in pairs]
        self._world.network.cut(pairs, Cut.REFUSE)
        self._world.events["reset connections"] += 1
        self._world.trace("reset", victim.name, len(pairs))
        cut_s = 5 * self._rng.random()
        self._clock.later(cut_s, self._heal)
        if self._rng.random() < 0.7:
            self._starve(victim, cut_s)

    def _heal(self, _: object) -> None:
        self._world.trace("heal")
        self._world.network.cut(())

    def _fault_pause(self) -> None:
        machine = self.victim()
        if self._conditions.only_pauses:
            pause_s = 2.0 + 4.0 * self._rng.random()
        else:
            pause_s = self._rng.choice((1, 3, 8)) * self._rng.random()
        if self._rng.random() < 0.5 and not self._conditions.only_pauses:
            self._pause(machine, pause_s)
        else:
            machine.during_save = lambda: self._pause(machine, pause_s)

    def _pause(self, machine: Machine, pause_s: float) -> None:
        """Freeze a process; it continues later from the same state."""
        if machine.process is not None and not self._world.is_healed:
            self._world.events["frozen member"] += 1
            machine.cpu.paused_until = max(machine.cpu.paused_until, self._clock.now + pause_s)
            self._world.trace("pause", machine.name, machine.cpu.paused_until)

    def _fault_starve(self) -> None:
        self._starve(self.victim(), 6 * self._rng.random())

    def _starve(self, machine: Machine, seconds: float) -> None:
        """Starve a process of CPU time, so that it runs intermittently and misses ticks."""
        machine.cpu.starved_until = self._clock.now + seconds
        machine.cpu.gap_s = self._rng.choice((0.5, 1.4, 1.4, 1.4, 4.0)) * HEARTBEAT_MS / 1000
        self._world.events["starved member"] += 1
        self._world.trace("starve", machine.name, machine.cpu.gap_s, machine.cpu.starved_until)

    def _fault_transfer(self) -> None:
        process = self.victim().process
        if process is not None:
            target = self._rng.choice(list(self._world.machines))
            self._world.trace("transfer", process.machine.name, f"{target:x}")
            process.member.transfer_leadership(target, lambda error: None)
            process.run_pending()

    def _fault_full(self) -> None:
        """Let a few more disk operations succeed, then report ENOSPC until the member is restarted."""
        machine = self.victim()
        rng = self._rng
        if machine.process is not None:
            machine.disk.allow(rng.randrange(4), short_write_bytes=rng.choice((0, 40, 600)))
            self._world.trace("full", machine.name)

    def _fault_disk(self) -> None:
        machine = self.victim()
        machine.speed = self._conditions.disk_speed()
        self._world.trace("disk", machine.name, machine.speed.at_once, machine.speed.slow_s)
