"""Makes one member go wrong without noticing, and checks that this neither spreads nor stays hidden.

The faulty member is exempt from the checks of its store, and gets no clients. All other members are checked
as always, so a copy of a wrong database fails the run.

A member may be copied if it has no peer to compare with. These runs therefore have their own, milder faults,
which `Absence` lists.
"""

from enum import Enum, auto
from typing import TYPE_CHECKING, Any

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Permission, UserAddOptions
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.wire.kv_requests import DecodedPut, FlatTxn, MessageTxn, ranges_read
from etcdpy.server.agreement.comparison import INTERVAL_S
from etcdpy.server.agreement.disagreement import DISAGREEMENT_NAME
from etcdpy.server.interfaces.proposals import Result
from etcdpy.server.repair.obstacles import NO_MAJORITY, NOT_COMPARED, SOURCES_DIFFER, UNDECIDED, UNEXPLAINED
from etcdpy.server.repair.repair_log import REPAIRS_MAX
from etcdpy.server.startup.bootstrap import layout
from etcdpy.state.mvcc.key_index import LIVE_BYTES
from etcdpy.state.mvcc.records import REVISION_BYTES, is_tombstone
from etcdpy.storage import wal
from etcdpy.storage.backend import Bucket
from tests.simulation.checkers import Violation
from tests.simulation.damage import ENTRIES_MIN, is_damaged
from tests.simulation.database import Database
from tests.simulation.operators import Operator
from tests.simulation.reads import try_read

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from tests.simulation.faults import Faults
    from tests.simulation.machine import Machine, Process, World

PREFIX = b"d/"
KEYS = [PREFIX + b"%d" % number for number in range(3)]
KINDS = ("changed entry", "hidden key", "stale page", "skipped change", "lost account", "lost lease")
LEASES = (11, 12)  # they outlive the run
LEASE_TTL_S = 1_000_000
_WITHOUT_PASSWORD = UserAddOptions(no_password=True)
# The requests that create what the changes below need.
PREPARATIONS: list[tuple[str, Message]] = [
    ("auth_user_add", pb.AuthUserAddRequest(name="dora", options=_WITHOUT_PASSWORD)),
    ("auth_role_add", pb.AuthRoleAddRequest(name="reader")),
    ("lease_grant", pb.LeaseGrantRequest(ID=LEASES[0], TTL=LEASE_TTL_S)),
]
# Changes that touch no key, by the kind of fault that loses one.
CHANGES: dict[str, list[tuple[str, Message]]] = {
    "lost account": [
        ("auth_user_add", pb.AuthUserAddRequest(name="eve", options=_WITHOUT_PASSWORD)),
        ("auth_user_delete", pb.AuthUserDeleteRequest(name="dora")),
        ("auth_user_grant_role", pb.AuthUserGrantRoleRequest(user="dora", role="reader")),
        ("auth_role_delete", pb.AuthRoleDeleteRequest(role="reader")),
        (
            "auth_role_grant_permission",
            pb.AuthRoleGrantPermissionRequest(name="reader", perm=Permission(key=PREFIX)),
        ),
    ],
    "lost lease": [
        ("lease_grant", pb.LeaseGrantRequest(ID=LEASES[1], TTL=LEASE_TTL_S)),
        ("lease_revoke", pb.LeaseRevokeRequest(ID=LEASES[0])),
    ],
}
# The last bytes of an index entry's revision, create revision and version.
CHANGED_BYTES = (7, REVISION_BYTES + 7, LIVE_BYTES - 1)
PAUSE_S = 0.15
DISTURBANCE_SHARE = 0.3
# The fault comes after at most this many writes.
WRITES_MAX = 15
# Members that are to need a snapshot miss this many entries before the fault.
MISSED_ENTRIES = 60
# A member notices a lost peer at its next tick.
REFUSAL_S_MAX = 0.3


class Absence(Enum):
    """Which members are missing while one goes wrong. At least a quorum runs."""

    NONE = auto()  # one member at a time is disturbed
    DOWN = auto()  # some are down until the end, and need no snapshot from Raft
    BEHIND = auto()  # some return and need a snapshot, when only the faulty member is left to send it


class DivergenceOperator(Operator):
    """Writes keys of its own, injects one fault that affects them, and disturbs the members around it."""

    def __init__(self, world: World, faults: Faults, absence: Absence = Absence.NONE) -> None:
        super().__init__(world, PAUSE_S)
        self._faults = faults
        self._absence = absence
        self._absent: list[Machine] = []
        self._absent_since = 0  # the number of committed entries
        self._preparations = list(PREPARATIONS)
        self._deciders: dict[Machine, Process | None] = {}  # the right voters, while they are undisturbed
        self._writes_left = self._rng.randrange(2 * len(KEYS), WRITES_MAX)
        self._revisions = dict.fromkeys(KEYS, 0)
        self._old_entries: dict[bytes, bytes] = {}
        self._victim: Machine | None = None
        self._kind = ""
        self._repairs = 0
        self._served_since = 0.0
        self._seen: set[str] = set()

    def _act(self, _: object) -> None:
        """Also act while no member serves."""
        if self._world.is_healed:
            self._act_as_person()
        elif self._absence is Absence.BEHIND:
            self._maybe_swap_members()
        super()._act(None)

    def act(self, process: Process) -> None:
        """Write a key, and take the next step of the scenario."""
        if self._world.is_healed:
            return
        self._write(process)
        if self._preparations:
            process.propose(*self._preparations.pop())
        elif self._victim is None:
            self._world.clock.later(0.0, self._maybe_inject)  # not now, because `process` may crash
        elif self._absence is not Absence.BEHIND and self._rng.random() < DISTURBANCE_SHARE:
            self._world.clock.later(0.0, self._disturb)

    def _write(self, process: Process) -> None:
        rng = self._rng
        key, other = rng.sample(KEYS, 2)
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=b"%d" % rng.getrandbits(32)))
        unchanged = pb.Compare(key=key, target=pb.Compare.MOD, mod_revision=self._revisions[key])
        delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))
        second = pb.RequestOp(request_put=pb.PutRequest(key=other, value=put.request_put.value))
        swap = pb.TxnRequest(compare=[unchanged], success=[put])
        choices = [
            swap,
            swap,
            *(pb.TxnRequest(success=operations) for operations in ([put], [delete], [put, second])),
        ]
        request = rng.choice(choices)

        def done(result: Result) -> None:
            if result.response is not None:
                self._writes_left -= 1
                if pb.TxnResponse.FromString(result.response.SerializeToString()).succeeded:
                    for operation in request.success:
                        self._revisions[operation.request_put.key or key] = (
                            result.revision if operation.HasField("request_put") else 0
                        )

        process.propose("txn", request, done)

    # The fault.

    def _maybe_inject(self, _: object) -> None:
        machine = self._faults.victim()
        process = machine.process
        if self._victim is not None or self._world.is_healed or process is None or not self._is_settled():
            return
        if self._absence is Absence.BEHIND:
            if not self._absent:
                self._stop_minority(machine)
            if len(self._world.raft_checker.committed) < self._absent_since + MISSED_ENTRIES:
                return
        index = machine.database.buckets[Bucket.INDEX]
        entries = {key: index[key] for key in KEYS if key in index}
        self._old_entries = entries | self._old_entries
        kind = self._rng.choice(KINDS)
        if self._writes_left > 0 or not self._inject(process, kind, entries):
            return
        self._victim = machine
        self._kind = kind
        machine.database.is_faulty = True
        machine.database.was_damaged = True
        self._world.ever_damaged.add(machine.id)
        self._world.trace("divergence", machine.name, kind, machine.database.originals)
        self._world.events[f"divergence: {kind}"] += 1
        if self._absence is Absence.DOWN:
            self._stop_minority(machine)
        self._deciders = {other: other.process for other in self._right_voters(process)}

    def _stop_minority(self, spared: Machine) -> None:
        machines = self._world.machines.values()
        count = self._rng.randint(1, (len(machines) - 1) // 2)
        self._absent = self._rng.sample([other for other in machines if other is not spared], count)
        self._absent_since = len(self._world.raft_checker.committed)
        self._world.events[
            "divergence: one member down" if count == 1 else "divergence: two members down"
        ] += 1
        for machine in self._absent:
            machine.crash()

    def _inject(self, process: Process, kind: str, entries: dict[bytes, bytes]) -> bool:
        """Inject a fault. Return False if the database has no row for it yet."""
        live = [key for key, entry in entries.items() if len(entry) >= LIVE_BYTES]
        changes: dict[bytes, bytes | None] = {}
        if kind == "skipped change":
            skip_next_change(process)
            return True
        if kind in CHANGES:
            change = self._rng.choice(CHANGES[kind])
            lose_change(process, *change)
            process.run_pending(process.propose, *change)
            return True
        if kind == "stale page":
            changes = {key: old for key, old in self._old_entries.items() if entries.get(key, old) != old}
        elif live:
            key = self._rng.choice(live)
            changed = bytearray(entries[key])
            changed[self._rng.choice(CHANGED_BYTES)] ^= 1
            changes[key] = None if kind == "hidden key" else bytes(changed)
        for key, entry in changes.items():
            process.backend.damage(Bucket.INDEX, key, entry)
        return bool(changes)

    # What happens around it.

    def _is_settled(self) -> bool:
        """Return whether all members that are right run, are intact, and have most of the log."""
        present = [other for other in self._world.machines.values() if other not in self._absent]
        others = [other for other in present if not other.database.is_faulty]
        enough = max(len(self._world.raft_checker.committed) - 3 * ENTRIES_MIN, ENTRIES_MIN)
        return all(
            other.process is not None
            and not is_damaged(other)
            and other.process.member.applied_index > enough
            for other in others
        )

    def _disturb(self, _: object) -> None:
        """Restart a member, or make one that is right need a repair."""
        rng = self._rng
        world = self._world
        machine = rng.choice(list(world.machines.values()))
        process = machine.process
        draw = rng.random()
        if process is None or world.is_healed:
            return
        if machine.database.is_faulty:
            if draw < 0.3:
                self._restart(machine)
        elif max(self._repairs, process.runtime.background.repair.repairs) >= REPAIRS_MAX:
            pass  # the fault itself may have used up one of this member's repairs
        elif is_damaged(machine):
            pass
        elif self._absence is Absence.DOWN:
            self._damage_record(process)
        elif self._is_settled():
            if draw < 0.6:
                self._damage_record(process)
                return
            self._restart(machine)
            if draw < 0.8:
                self._count_damage(machine)
                machine.database.is_unreadable = True

    def _maybe_swap_members(self) -> None:
        """Once the faulty member knows of the difference, replace its opponents by the absent members."""
        faulty = self._victim and self._victim.process
        if faulty and self._absent and faulty.member.state.damage.opponents:
            self._world.events["divergence: a member returns far behind"] += 1
            for machine in self._right_voters(faulty):
                machine.crash()
            while self._absent:
                self._absent.pop().boot()

    def _restart(self, machine: Machine) -> None:
        machine.crash()
        self._world.clock.later(
            self._rng.choice((0.01, 1.0)) * self._rng.random(), type(machine).boot, machine
        )

    def _damage_record(self, process: Process) -> None:
        buckets = process.machine.database.buckets
        key = self._rng.choice(KEYS)
        record = buckets[Bucket.INDEX].get(key, b"")[:REVISION_BYTES]
        if record in buckets[Bucket.KEY]:
            self._count_damage(process.machine)
            process.backend.damage(Bucket.KEY, record, buckets[Bucket.KEY][record] + b"0")
            process.run_pending(try_read, process, lambda: process.backend.get(Bucket.KEY, record))

    def _count_damage(self, machine: Machine) -> None:
        self._repairs += 1
        self._deciders = {}
        machine.database.was_damaged = True
        self._world.ever_damaged.add(machine.id)
        self._world.trace("damage", machine.name)
        self._world.events["divergence: another member needs a repair"] += 1

    def _right_voters(self, faulty: Process) -> list[Machine]:
        """Return the running voters that are right."""
        voters = faulty.member.node.conf_state.voters
        machines = self._world.machines.values()
        return [other for other in machines if other.id in voters and other.process not in (None, faulty)]

    def check_service(self) -> None:
        """Check that a known difference stops the faulty member, and no others that can outvote it."""
        faulty = self._victim and self._victim.process
        if not faulty or not faulty.machine.database.is_faulty:
            return
        right = {other: other.process for other in self._right_voters(faulty)}
        if right != self._deciders:
            self._deciders = {}
        for machine, process in self._deciders.items():
            if len(self._deciders) > 1 and process and process.member.state.damage.is_undecided:
                raise Violation(f"{machine.name} refuses its clients, although a majority can decide")
        damage = faulty.member.state.damage
        if not damage.opponents:
            return
        voters = set(faulty.member.node.conf_state.voters) - {faulty.machine.id}
        connected = {voter for voter in voters if faulty.peers.transport.active_since(voter) is not None}
        is_alone = connected == {other.id for other in right} and connected == set(damage.opponents)
        has_bad_records = any(other.database.originals for other in right)
        # Both sides of a tie about accounts or leases serve. It ends when two members have counted a majority
        # against the third, which learns that with its next question.
        may_serve = self._kind in CHANGES and sum(_has_won(other, faulty.machine) for other in right) < 2
        seconds_max = REFUSAL_S_MAX + (INTERVAL_S if self._kind in CHANGES else 0.0)
        if self._kind in CHANGES and len(right) < 2 and damage.is_undecided:
            raise Violation(f"{faulty.machine.name} refuses its clients, although its keys are right")
        if is_alone and not has_bad_records and not may_serve and not faulty.api.guard.refusal:
            self._served_since = self._served_since or self._world.clock.now
            if self._world.clock.now > self._served_since + seconds_max:
                raise Violation(f"{faulty.machine.name} serves, although all its peers contradict it")
        else:
            self._served_since = 0.0
        results = {"reported": True, "outvoted": damage.is_outvoted, "undecided": damage.is_undecided}
        for name in sorted({name for name, is_true in results.items() if is_true} - self._seen):
            self._seen.add(name)
            self._world.events[f"divergence: {name}"] += 1

    # The end.

    def _act_as_person(self) -> None:
        """Follow the manual if the faulty member says that it needs a decision."""
        machine = self._victim
        if machine is None or machine.process is None:
            return
        background = machine.process.runtime.background
        damage = machine.process.member.state.damage
        is_waiting = background.repair.obstacle in (UNEXPLAINED, NO_MAJORITY)
        if not machine.database.is_faulty:
            # Its database was moved away, but the majority that outvoted it may have lost a database too.
            if is_waiting and not damage.has_file and self._has_few_voters(machine.process):
                self._replace_database(machine, self._differing())
        elif is_waiting and damage.is_outvoted:
            self._replace_database(machine, [])
        elif self._lacks_majority(machine.process):
            self._replace_database(machine, self._differing())
        elif "scrubbed" not in self._seen:  # a fault that has had no effect is found by the next pass
            self._seen.add("scrubbed")
            machine.process.run_pending(background.scrubber.restart)

    def _differing(self) -> list[Machine]:
        running = filter(None, (machine.process for machine in self._world.machines.values()))
        return [process.machine for process in running if process.member.state.damage.opponents]

    def _lacks_majority(self, faulty: Process) -> bool:
        """Return whether a difference has no known cause, and too few voters are left to decide it."""
        standing = faulty.runtime.background.comparison.standing
        is_unexplained = bool(faulty.member.state.damage.opponents) and standing.is_scrubbed
        return is_unexplained and self._has_few_voters(faulty)

    def _has_few_voters(self, faulty: Process) -> bool:
        """Return whether the other voters that wait for no decision are less than a majority."""
        running = filter(None, (machine.process for machine in self._world.machines.values()))
        obstacles = {process.machine.id: process.runtime.background.repair.obstacle for process in running}
        decisions = (UNEXPLAINED, UNDECIDED, NO_MAJORITY, NOT_COMPARED, SOURCES_DIFFER)
        waiting = {member_id for member_id, obstacle in obstacles.items() if obstacle in decisions}
        waiting |= {machine.id for machine in self._differing() if _is_tied(machine)}
        voters = set(faulty.member.node.conf_state.voters)
        return 2 * len(voters - waiting - {faulty.machine.id}) <= len(voters)

    def _replace_database(self, faulty: Machine, forgetting: list[Machine]) -> None:
        """Move the faulty member's database away, and delete the stored disagreement of some members."""
        self._world.events["divergence: decided by a person"] += 1
        stopped = forgetting if faulty in forgetting else [faulty, *forgetting]
        for machine in stopped:
            machine.crash()
        for machine in forgetting:
            wal.remove_file(machine.disk, layout(machine.config).snap_dir / DISAGREEMENT_NAME)
        faulty.database = Database()
        faulty.database.was_damaged = True
        for machine in stopped:
            machine.boot()

    def check_keys(self, machine: Machine) -> None:
        """Check that a member has the latest change of each key."""
        assert machine.process is not None, f"{machine.name} does not run"
        latest: dict[bytes, bytes | None] = {}
        for record, data in sorted(self._world.store_checker.records.items()):
            latest[KeyValue.FromString(data).key] = None if is_tombstone(record) else data
        for key in KEYS:
            if machine.process.member.state.store.get(key) != latest.get(key):
                raise Violation(f"{machine.name} has lost the latest change of {key!r}")

    def check_accounts_and_leases(self, machine: Machine) -> None:
        """Check that a member has the same users, roles and leases as each other."""
        for other in self._world.machines.values():
            if _accounts_and_leases(machine) != _accounts_and_leases(other):
                raise Violation(f"{machine.name} has other accounts or leases than {other.name}")


def _has_won(machine: Machine, opponent: Machine) -> bool:
    assert machine.process is not None, f"{machine.name} does not run"
    difference = machine.process.runtime.background.comparison.standing.difference(opponent.id)
    return difference is not None and difference.is_confirmed


def _is_tied(machine: Machine) -> bool:
    """Return whether a member reports a tie. One about accounts or leases comes without an obstacle."""
    return machine.process is not None and bool(machine.process.runtime.background.comparison.standing.tie)


def _accounts_and_leases(machine: Machine) -> list[object]:
    assert machine.process is not None, f"{machine.name} does not run"
    state = machine.process.member.state
    accounts = [list(state.backend.items(bucket)) for bucket in (Bucket.AUTH_USERS, Bucket.AUTH_ROLES)]
    return [*accounts, [state.lessor.lookup(lease_id) is None for lease_id in LEASES]]


def lose_change(process: Process, kind: str, change: Message) -> None:
    """Make a member skip a request."""
    applier = process.member.state.applier
    apply = applier.apply

    def skipping(name: str, request: Any, *others: Any) -> Result | None:
        if name != kind or request != change:
            return apply(name, request, *others)
        del applier.apply
        applier.kind_name = name
        return Result(revision=process.member.state.store.revision)

    applier.apply = skipping  # type: ignore[method-assign, assignment]


def skip_next_change(process: Process) -> None:
    """Make a member leave out the last change of the next Txn that writes one of `KEYS`."""
    applier = process.member.state.applier
    apply = applier.apply

    def skipping(name: str, request: Any, *others: Any) -> Result | None:
        if name != "txn" or not any(key in KEYS for key, _ in ranges_read(request)[2]):
            return apply(name, request, *others)
        del applier.apply
        if isinstance(request, MessageTxn | FlatTxn) and isinstance(request.branch(True).pop(), DecodedPut):
            return apply(name, request, *others)
        applier.kind_name = name
        return Result(revision=process.member.state.store.revision)

    applier.apply = skipping  # type: ignore[method-assign, assignment]
