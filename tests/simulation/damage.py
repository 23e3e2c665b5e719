"""Damages the databases of members, and checks that no other member reports damage.

The other checkers need no exception for this fault: a changed record that leaves its member fails them.
"""

from collections import Counter
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.repair.repair_log import REPAIRS_MAX
from etcdpy.state.mvcc.key_index import decode_meta
from etcdpy.state.mvcc.records import REVISION_BYTES
from etcdpy.storage.backend import Bucket
from tests.simulation.checkers import Violation
from tests.simulation.database import Database
from tests.simulation.operators import Operator

if TYPE_CHECKING:
    from tests.simulation.faults import Faults
    from tests.simulation.machine import Machine, Process, World

# Reads do not notice a damaged index, so only the entries of these keys are damaged. No client reads them.
PREFIX = b"z/"
KEYS_MAX = 6
# The position in an index entry of the last byte of its create revision.
CREATE_REVISION_BYTE = REVISION_BYTES + 7
PAUSE_S = 0.4
# A member that has joined learns who its peers are from the first entries of its log.
ENTRIES_MIN = 10
KINDS = ("changed record",) * 3 + ("missing record", "index entry", "link", "unreadable file", "missing file")


class DamageOperator(Operator):
    """Damages one or two members at a time, and sometimes crashes a member during their repair."""

    def __init__(self, world: World, faults: Faults) -> None:
        super().__init__(world, PAUSE_S)
        self._faults = faults
        self._size = len(world.machines)
        self._keys = 0
        self._counts: Counter[int] = Counter()

    def act(self, process: Process) -> None:
        """Write a key whose index entry can be damaged later, and damage a database."""
        if self._world.is_healed:
            return
        if self._keys < KEYS_MAX:
            self._keys += 1
            for _ in range(2):  # the second put adds a link
                process.propose("put", pb.PutRequest(key=PREFIX + b"%d" % self._keys))
        for _ in range(self._rng.choice((0, 1, 1, 2))):
            self._world.clock.later(0.0, self._maybe_damage)  # not now, because `process` may crash

    def _maybe_damage(self, _: object) -> None:
        machines = self._world.machines.values()
        learners = [
            candidate for candidate in machines if candidate.process and candidate.process.member.is_learner
        ]
        machine = self._rng.choice([self._faults.victim(), *learners])
        if self._may_damage(machine):
            self._damage(machine, self._rng.choice(KINDS))

    def _may_damage(self, machine: Machine) -> bool:
        """Return whether the cluster can repair this member without an operator."""
        damaged = [candidate for candidate in self._world.machines.values() if is_damaged(candidate)]
        # A damaged majority can drop entries that the healthy member lacks, and cannot send it a snapshot.
        keeps_log = machine.config.snapshot_count > 10_000 and not machine.volumes
        return (
            not self._world.is_healed
            and machine.process is not None
            and machine not in damaged
            and len(damaged) < (2 if self._size > 3 or keeps_log else 1)
            and self._counts[machine.id] < REPAIRS_MAX
            and self._has_entries(machine)
            and (not damaged or self._has_source_for([machine, *damaged]))
        )

    def _has_source_for(self, damaged: list[Machine]) -> bool:
        # A member that is still joining is intact, but has no data to repair the others with.
        return any(
            self._has_entries(other) for other in self._world.machines.values() if other not in damaged
        )

    def _has_entries(self, machine: Machine) -> bool:
        log = self._world.raft_checker.durable.get(machine.id)  # None before its first start
        return log is not None and len(log.terms) > ENTRIES_MIN

    def _damage(self, machine: Machine, kind: str) -> None:
        process = machine.process
        rng = self._rng
        assert process is not None, f"{machine.name} does not run"
        role = (
            "learner" if process.member.is_learner else "leader" if process.member.is_leader else "follower"
        )
        if kind.endswith("file"):
            self._faults.crash(machine, rng.random())
            if kind == "missing file":
                machine.database = Database()
            machine.database.is_unreadable = kind == "unreadable file"
        elif not self._damage_row(process, kind):
            return
        elif rng.random() < 0.2:  # the damage is then found without a cache, or at the start
            self._faults.crash(machine, rng.random())
        machine.database.was_damaged = True
        self._world.ever_damaged.add(machine.id)
        self._counts[machine.id] += 1
        self._world.trace("damage", machine.name, kind, machine.database.originals)
        self._world.events.update([f"damage: {kind}", f"damage: {role}"])
        if sum(map(is_damaged, self._world.machines.values())) > 1:
            self._world.events["damage: two members"] += 1
        if rng.random() < 0.4:
            self._crash_during_repair(machine)

    def _damage_row(self, process: Process, kind: str) -> bool:
        """Change or remove a row. Return False if the database has no such row yet."""
        buckets = process.machine.database.buckets
        rng = self._rng
        if kind.endswith("record"):
            bucket = Bucket.KEY
            position = -1
            live = [entry[:REVISION_BYTES] for key, entry in buckets[Bucket.INDEX].items() if key[:1] == b"k"]
            keys = rng.choice((live, list(buckets[bucket])))
        else:
            bucket = Bucket.LINKS if kind == "link" else Bucket.INDEX
            position = CREATE_REVISION_BYTE
            # A key that has its second version is never written again, which would copy the damage.
            rows = [row for row in buckets[Bucket.INDEX].items() if row[0].startswith(PREFIX)]
            rows = [row for row in rows if decode_meta(row[1]).version == 2]
            keys = [entry[:REVISION_BYTES] if kind == "link" else key for key, entry in rows]
        keys = [key for key in keys if key in buckets[bucket]]
        if not keys:
            return False
        key = rng.choice(keys)
        changed = bytearray(buckets[bucket][key])
        changed[position] ^= 1
        process.backend.damage(bucket, key, None if kind == "missing record" else bytes(changed))
        return True

    def _crash_during_repair(self, machine: Machine) -> None:
        """Wait until a member requests a database, then crash it or any member, which may be the source."""
        clock = self._world.clock
        rng = self._rng
        if self._world.is_healed or not is_damaged(machine):
            return
        if machine.process is None or not machine.process.runtime.background.repair.is_pulling:
            clock.later(0.05, self._crash_during_repair, machine)
            return
        self._world.events["crash during a repair"] += 1
        clock.later(0.2 * rng.random(), self._crash, rng.choice((machine, self._faults.victim())))

    def _crash(self, machine: Machine) -> None:
        if not self._world.is_healed:
            self._faults.crash(machine, self._rng.random())


def is_damaged(machine: Machine) -> bool:
    """Return whether a member has damage, found or not."""
    database = machine.database
    process = machine.process
    if process is None:
        return database.was_damaged
    return bool(database.originals) or not process.member.state.damage.is_healthy


def check_no_false_alarm(machine: Machine) -> None:
    """Check that a member reports damage or a disagreement only if a fault has caused one."""
    if machine.process is None:
        return
    damage = machine.process.member.state.damage
    hit = machine.world.ever_damaged
    if damage.is_found and not machine.database.was_damaged:
        raise Violation(f"{machine.name} is intact, but reports {damage.findings}")
    if (
        damage.opponents
        and machine.id not in hit
        and (damage.is_outvoted or not hit.issuperset(damage.opponents))
    ):
        opponents = [f"{member_id:x}" for member_id in damage.opponents]
        raise Violation(f"{machine.name} is right, but disagrees with {opponents}")
