"""Simulated administrators that change the membership, compact, defragment, compare hashes and edit users.

Each operator acts at random intervals, on any running member.
"""

from typing import TYPE_CHECKING, Any

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Permission
from etcdpy.server.interfaces.errors import TooManyRequests
from etcdpy.state.auth import AuthError
from etcdpy.state.auth.errors import InvalidAuthToken, RoleAlreadyExist, RoleNotGranted, UserAlreadyExist
from etcdpy.state.mvcc import MvccError
from etcdpy.storage.backend import BackendCorrupt
from tests.simulation.checkers import Violation
from tests.simulation.clients import WITHOUT_EFFECT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from google.protobuf.message import Message

    from etcdpy.server.interfaces.proposals import Result
    from etcdpy.state.mvcc import HashKV
    from tests.simulation.machine import Process, World

    # A sequence of requests, each as its kind and its message.
    Script = Iterator[tuple[str, Message]]

# These errors mean that an earlier attempt at the same change succeeded.
_DONE_BEFORE = (UserAlreadyExist, RoleAlreadyExist, RoleNotGranted)
# An unanswered auth change is retried after this time.
PATIENCE_S = 2.0


class Operator:
    """Base class for an operator that acts at random intervals, on any running member."""

    def __init__(self, world: World, pause_s: float) -> None:
        self._world = world
        self._rng = world.rng
        self._pause_s = pause_s

    def start(self) -> None:
        """Schedule the next action."""
        self._world.clock.later(2 * self._pause_s * self._rng.random(), self._act)

    def _act(self, _: object) -> None:
        process = self._world.choose_process()
        if process is not None:
            self.act(process)
            process.run_pending()
        self.start()

    def act(self, process: Process) -> None:
        """Perform one action on the given member."""
        raise NotImplementedError

    def _counting(self, event: str) -> Callable[[Result], None]:
        """Return a callback that counts successes."""

        def done(result: Result) -> None:
            if result.error is None:
                self._world.events[event] += 1

        return done


class MembershipOperator(Operator):
    """Replaces members: adds a learner, starts it, promotes it, and removes another member.

    Args:
        add_machine: starts a member that has newly appeared in the member list.
        makes_changes: whether to change the membership, or only to start added members.
        replica_s: how long a learner stays one after its start. Afterwards it is promoted when it can be.
    """

    def __init__(
        self,
        world: World,
        pause_s: float,
        add_machine: Callable[[pb.Member, list[pb.Member]], None],
        makes_changes: bool,
        replica_s: float = 0.0,
    ) -> None:
        super().__init__(world, pause_s)
        self._add_machine = add_machine
        self._size = len(world.machines)  # the cluster size when no replacement is in progress
        self._known = set(world.machines)
        self._added = 0
        self._makes_changes = makes_changes
        self._replica_s = replica_s
        self._promotes_at = 0.0

    def act(self, process: Process) -> None:
        """Start any newly added members, then make the next membership change."""
        members = process.api.member_list()
        for member in members:
            if member.ID not in self._known:
                self._known.add(member.ID)
                self._add_machine(member, members)
                self._promotes_at = self._world.clock.now + self._replica_s
        if self._world.is_healed or not self._makes_changes or self._world.clock.now < self._promotes_at:
            return
        learner_id = next((member.ID for member in members if member.isLearner), 0)
        change = process.api.change_members
        if learner_id:
            change(pb.MemberPromoteRequest(ID=learner_id), self._counting("learner promoted"))
        elif len(members) > self._size:
            change(pb.MemberRemoveRequest(ID=self._rng.choice(members).ID), self._counting("member removed"))
        else:
            self._added += 1
            url = f"http://10.0.1.{self._added}:2380"
            change(pb.MemberAddRequest(peerURLs=[url], isLearner=True), self._counting("learner added"))


class HistoryOperator(Operator):
    """Compacts, defragments, and compares the hashes of the members."""

    def __init__(self, world: World, pause_s: float) -> None:
        super().__init__(world, pause_s)
        self._hashes: dict[tuple[int, int], int] = {}

    def act(self, process: Process) -> None:
        """Compact, defragment or compare hashes, chosen at random."""
        draw = self._rng.random()
        if draw < 0.3:
            self.hash(process)
        elif draw < 0.5 and not self._world.is_healed:
            process.api.defragment(self._counting("defragmentation"))
        elif not self._world.is_healed:
            self._compact(process)

    def _compact(self, process: Process) -> None:
        store = process.member.state.store
        first = max(store.compact_revision, 0) + 1
        if first > store.revision:
            return
        revision = self._rng.randint(first, store.revision)
        request = pb.CompactionRequest(revision=revision, physical=self._rng.random() < 0.5)
        process.propose("compaction", request, self._counting("compaction"))

    def hash(self, process: Process) -> None:
        """Compute HashKV at a random revision and compare it with the other members' hashes."""
        store = process.member.state.store
        revision = self._rng.randint(max(store.compact_revision, 1), store.revision)
        compacted = store.compactor.hashes.find(revision)
        if compacted is not None and not compacted.leaves_keys:
            return  # this hash is not comparable with those of other members
        try:
            is_empty = (
                store.compactor.is_pending
                and not store.range(b"\0", b"\0", revision=revision, count_only=True).count
            )
        except BackendCorrupt as error:
            process.api.guard.explain(error)
            return
        if is_empty:
            # As in etcd, the hash of a revision with no keys covers every record that compaction has not
            # deleted yet, so it can differ between members.
            return

        def hashed(found: HashKV | None, error: Exception | None) -> None:
            if found is None:
                if not isinstance(error, MvccError | TooManyRequests) and process.alive:
                    self._world.trace("no hash", process.machine.name, repr(error))
                return
            known = self._hashes.setdefault((found.revision, found.compact_revision), found.hash)
            if known != found.hash:
                raise Violation(f"{process.machine.name} has {found}, elsewhere it is {known}")
            self._world.events["hash"] += 1

        process.api.hash_kv(revision, hashed)


PASSWORD = "secret"
# A fixed minimum-cost bcrypt hash, base64-encoded as in the log. Hashing at run time would use a random salt.
HASHED_PASSWORD = "JDJhJDA0JDBodmxyTzBaQnV5ODhoLjhsZlguak93cXVpN0NYZmg3Nkk0SXJXSVZ2bnF1Zm9weTJ5aFRT"
OWN_KEYS = b"u/"
OWN_KEYS_END = b"u0"


class AuthOperator(Operator):
    """Toggles authentication and changes the permissions of the user `ann` while that user writes.

    The operator makes one change at a time and retries it if there is no response. It checks that no member
    accepts a write once the revocation of the permission has been acknowledged.
    """

    def __init__(self, world: World, pause_s: float) -> None:
        super().__init__(world, pause_s)
        self._script = self._write_script()
        self._request = next(self._script)
        self._calls = 0
        self._answered = 0
        """The sequence number of the last answered change. Equals `_calls` if no change is in flight."""
        self._called_at = 0.0
        self._token = ""
        self._is_on = False
        self._may_write = False
        self._is_certain = True
        """Whether every auth change was answered. An unanswered change could still take effect later."""

    def _write_script(self) -> Script:
        yield "auth_user_add", pb.AuthUserAddRequest(name="root", hashedPassword=HASHED_PASSWORD)
        yield "auth_user_grant_role", pb.AuthUserGrantRoleRequest(user="root", role="root")
        yield "auth_user_add", pb.AuthUserAddRequest(name="ann", hashedPassword=HASHED_PASSWORD)
        yield "auth_role_add", pb.AuthRoleAddRequest(name="writer")
        permission = Permission(permType=Permission.READWRITE, key=OWN_KEYS, range_end=OWN_KEYS_END)
        yield (
            "auth_role_grant_permission",
            pb.AuthRoleGrantPermissionRequest(name="writer", perm=permission),
        )
        while True:
            yield "auth_enable", pb.AuthEnableRequest()
            self._is_on = True
            for _ in range(1 + self._rng.randrange(4)):
                yield "auth_user_grant_role", pb.AuthUserGrantRoleRequest(user="ann", role="writer")
                self._may_write = True
                yield "auth_user_revoke_role", pb.AuthUserRevokeRoleRequest(name="ann", role="writer")
                self._may_write = False
            yield "auth_disable", pb.AuthDisableRequest()
            self._is_on = False

    def act(self, process: Process) -> None:
        """Write as the user `ann`, or make the next auth change."""
        if self._world.is_healed:
            return
        if process.member.state.auth.is_enabled and self._rng.random() < 0.6:
            self._write(process)
        elif self._answered == self._calls or self._world.clock.now >= self._called_at + PATIENCE_S:
            self._change(process)

    def _change(self, process: Process) -> None:
        if self._answered != self._calls:
            self._is_certain = False
        self._calls += 1
        self._called_at = self._world.clock.now
        number = self._calls
        (kind, request) = self._request

        def done(result: Result) -> None:
            if self._calls != number:
                return
            if isinstance(result.error, WITHOUT_EFFECT):
                self._answered = number
            # An error in `_DONE_BEFORE` means that an earlier, unanswered attempt succeeded.
            elif result.error is None or isinstance(result.error, _DONE_BEFORE):
                self._answered = number
                self._world.events["auth change"] += 1
                self._request = next(self._script)

        process.propose(kind, request, done)

    def _write(self, process: Process) -> None:
        try:
            info = process.member.state.auth.identify(self._token)
        except InvalidAuthToken:
            process.api.authenticate(pb.AuthenticateRequest(name="ann", password=PASSWORD), self._logged_in)
            return
        calls = self._calls
        is_own = self._rng.random() < 0.7
        is_refused = (
            self._is_certain and self._answered == calls and self._is_on and not (is_own and self._may_write)
        )
        put = pb.PutRequest(key=OWN_KEYS + b"1" if is_own else b"x", value=b"ann")

        def done(result: Result) -> None:
            if result.error is None and is_refused and self._calls == calls:
                raise Violation(f"{info} has written {put.key!r} without a permission")
            if result.error is None:
                self._world.events["write with permission"] += 1
            elif isinstance(result.error, AuthError):
                self._world.events["permission denied"] += 1

        process.member.propose("put", put.SerializeToString(), done, info)

    def _logged_in(self, result: Result) -> None:
        response: Any = result.response
        if result.error is None:
            self._token = response.token
            self._world.events["login"] += 1
