"""Random calls of several users with authentication have the same results and errors on etcd and etcdpy.

To run other or longer sequences: `pytest tests/differential/test_auth_random_calls.py --seed=7
--steps=20000`.

The test never uses a JWT that is older than the user's password, because only etcdpy rejects such tokens.
"""

import random
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import auth_pb2
from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client, Refusal
from tests.support.response_comparison import comparable, short_text
from tests.support.server import pair

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from google.protobuf.message import Message

    from tests.support.programs import Kind
    from tests.support.server import Server

pytestmark = pytest.mark.release


USERS = ("root", "ann", "bob", "cy", "nopass")
ROLES = ("root", "r1", "r2", "r3", "absent")
PASSWORDS = ("p1", "p2", "")
KEYS = (b"a", b"a/1", b"a/2", b"b", b"b/1", b"c", b"z", b"\xff")
ENDS = (b"", b"", b"\0", b"a/2", b"b", b"c", b"z", b"\xff")

LEASES = (71, 72)
KINDS = (auth_pb2.Permission.READ, auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE)
STEPS_DEFAULT = 1_500
LARGE_ROLE = 40
CALLERS = ("root", "root", "root", "ann", "ann", "bob", "bob", "cy", "stale", "nobody", "wrong")
OLD_REVISION = "etcdserver: revision of auth store is old"


class Side:
    """One server with a client for each caller."""

    def __init__(self, server: Server, stack: ExitStack) -> None:
        self.name = server.kind.name
        self.clients = {caller: stack.enter_context(Client(server.endpoint)) for caller in {*CALLERS, *USERS}}
        self.clients["wrong"].token = "abcdefghijklmnop.3"

    def outcome(self, caller: str, request: Message) -> Message | Refusal:
        client = self.clients[caller]
        match request:
            case pb.LeaseKeepAliveRequest():
                return client.keep_alive(request.ID)
            case pb.WatchCreateRequest():
                return self._watch(client, request)
            case _:
                return client.outcome(request)

    @staticmethod
    def _watch(client: Client, request: pb.WatchCreateRequest) -> Message | Refusal:
        """Return the first response of a watch, or the error that ended the stream."""
        stream = client.watch_stream()
        stream.create(key=request.key, range_end=request.range_end)
        assert stream.wait(lambda: bool(stream.responses) or stream.ended is not None), (
            "no response to a watch"
        )
        stream.close()
        if stream.responses:
            return stream.responses[0]
        assert stream.ended is not None
        return stream.ended


class AuthSequence:
    """Generates random calls, and keeps the passwords that the servers have accepted."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.passwords: dict[str, str] = {}
        self._makers: list[tuple[int, Callable[[], Message]]] = [
            (6, self.user_add),
            (1, lambda: pb.AuthUserDeleteRequest(name=self._choice(USERS))),
            (1, self.remove_administrator),
            (4, lambda: pb.AuthUserGetRequest(name=self._choice((*USERS, "")))),
            (2, pb.AuthUserListRequest),
            (3, self.change_password),
            (12, lambda: pb.AuthUserGrantRoleRequest(user=self._choice(USERS), role=self._choice(ROLES))),
            (3, lambda: pb.AuthUserRevokeRoleRequest(name=self._choice(USERS), role=self._choice(ROLES))),
            (4, lambda: pb.AuthRoleAddRequest(name=self._choice((*ROLES[:4], "")))),
            (1, lambda: pb.AuthRoleDeleteRequest(role=self._choice(ROLES))),
            (4, lambda: pb.AuthRoleGetRequest(role=self._choice((*ROLES, "")))),
            (2, pb.AuthRoleListRequest),
            (14, self.grant),
            (4, self.revoke),
            (2, pb.AuthStatusRequest),
            (1, pb.AuthEnableRequest),
            (16, self.range),
            (16, self.put),
            (8, self.delete),
            (14, lambda: self.txn(1)),
            (3, lambda: pb.LeaseRevokeRequest(ID=self._choice(LEASES))),
            (4, lambda: pb.LeaseGrantRequest(ID=self._choice(LEASES), TTL=6000)),
            (3, lambda: pb.LeaseKeepAliveRequest(ID=self._choice(LEASES))),
            (3, lambda: pb.LeaseTimeToLiveRequest(ID=self._choice(LEASES), keys=self._random_bool())),
            (2, pb.LeaseLeasesRequest),
            (8, self.watch),
            (1, lambda: pb.AlarmRequest(alarm=self._choice((pb.NONE, pb.NOSPACE)))),
            (1, lambda: pb.CompactionRequest(revision=self._choice((1, 2, 10**9)))),
            (1, pb.HashKVRequest),
        ]

    def note_success(self, request: Message) -> None:
        if isinstance(request, pb.AuthUserAddRequest | pb.AuthUserChangePasswordRequest):
            self.passwords[request.name] = request.password

    def next(self) -> Message:
        weights = [weight for weight, _ in self._makers]
        return self._rng.choices([maker for _, maker in self._makers], weights)[0]()

    def _choice[T](self, choices: Sequence[T]) -> T:
        return self._rng.choice(choices)

    def _random_bool(self) -> bool:
        return self._rng.random() < 0.5

    def user_add(self) -> Message:
        name = self._choice((*USERS, ""))
        if name == "nopass":
            return pb.AuthUserAddRequest(name=name, options=auth_pb2.UserAddOptions(no_password=True))
        return pb.AuthUserAddRequest(name=name, password=self._choice(PASSWORDS))

    def change_password(self) -> Message:
        return pb.AuthUserChangePasswordRequest(
            name=self._choice(USERS[1:]), password=self._choice(PASSWORDS)
        )

    def remove_administrator(self) -> Message:
        """Return a request that would remove the last administrator."""
        choices: list[Message] = [
            pb.AuthUserDeleteRequest(name="root"),
            pb.AuthRoleDeleteRequest(role="root"),
            pb.AuthUserRevokeRoleRequest(name="root", role="root"),
        ]
        return self._rng.choice(choices)

    def grant(self, role: str = "") -> Message:
        permission = auth_pb2.Permission(
            permType=self._choice(KINDS), key=self._choice((*KEYS, b"")), range_end=self._choice(ENDS)
        )
        return pb.AuthRoleGrantPermissionRequest(name=role or self._choice(ROLES), perm=permission)

    def revoke(self) -> Message:
        key, range_end = self.keys()
        return pb.AuthRoleRevokePermissionRequest(role=self._choice(ROLES), key=key, range_end=range_end)

    def keys(self) -> tuple[bytes, bytes]:
        """Return a random key and range end. The range may be empty or inverted."""
        return self._choice(KEYS), self._choice(ENDS)

    def range(self) -> pb.RangeRequest:
        key, range_end = self.keys()
        return pb.RangeRequest(key=key, range_end=range_end, serializable=self._random_bool())

    def watch(self) -> Message:
        key, range_end = self.keys()
        return pb.WatchCreateRequest(key=self._choice((key, b"")), range_end=range_end)

    def delete(self) -> pb.DeleteRangeRequest:
        key, range_end = self.keys()
        return pb.DeleteRangeRequest(key=key, range_end=range_end, prev_kv=self._random_bool())

    def compare(self) -> pb.Compare:
        key, range_end = self.keys()
        return pb.Compare(key=key, range_end=range_end, target=pb.Compare.VERSION, result=pb.Compare.GREATER)

    def put(self) -> pb.PutRequest:
        lease = self._choice(LEASES) if self._rng.random() < 0.3 else 0
        return pb.PutRequest(key=self._choice(KEYS), value=b"v", prev_kv=self._random_bool(), lease=lease)

    def txn(self, depth: int) -> pb.TxnRequest:
        compares = [self.compare() for _ in range(self._rng.randrange(2))]
        success, failure = ([self.operation(depth) for _ in range(self._rng.randrange(3))] for _ in "sf")
        return pb.TxnRequest(compare=compares, success=success, failure=failure)

    def operation(self, depth: int) -> pb.RequestOp:
        match self._rng.randrange(3 + depth):
            case 0:
                return pb.RequestOp(request_range=self.range())
            case 1:
                return pb.RequestOp(request_put=self.put())
            case 2:
                return pb.RequestOp(request_delete_range=self.delete())
            case _:
                return pb.RequestOp(request_txn=self.txn(depth - 1))


class AuthDuel:
    """Sends the same calls to two servers and compares the results."""

    def __init__(
        self, servers: tuple[Server, Server], seed: int, stack: ExitStack, *, signed_tokens: bool
    ) -> None:
        self.seed = seed
        self.signed_tokens = signed_tokens
        self.step = 0
        self.rng = random.Random(seed)
        self.sequence = AuthSequence(self.rng)
        self.left, self.right = (Side(server, stack) for server in servers)
        self.refusals: dict[str, int] = {}

    def call(self, caller: str, request: Message) -> Message | Refusal:
        left, right = (side.outcome(caller, request) for side in (self.left, self.right))
        if isinstance(left, pb.AuthenticateResponse) and isinstance(right, pb.AuthenticateResponse):
            assert self._form(left.token) == self._form(right.token), (left.token, right.token)
            for side, response in zip((self.left, self.right), (left, right), strict=True):
                side.clients[caller].token = response.token
                response.token = ""
        assert comparable(request, left) == comparable(request, right), (
            f"seed {self.seed}, step {self.step}, {caller}: {type(request).__name__} {{ {request} }}\n"
            f"{self.left.name}: {short_text(left)}\n{self.right.name}: {short_text(right)}"
        )
        if isinstance(left, Refusal):
            self.refusals[left.text] = self.refusals.get(left.text, 0) + 1
            return left
        self.sequence.note_success(request)
        if self.signed_tokens and isinstance(
            request, pb.AuthUserAddRequest | pb.AuthUserChangePasswordRequest
        ):
            for side in (self.left, self.right):
                side.clients[request.name].token = ""
        return left

    @staticmethod
    def _form(token: str) -> tuple[int, bool]:
        """Return the properties that equivalent tokens of two servers have in common."""
        word, _, rest = token.partition(".")
        return len(word), rest.isdecimal()

    def log_in(self, name: str, password: str | None = None, caller: str = "") -> None:
        """Log in with the given password, or by default with the correct one."""
        if password is None:
            password = self.sequence.passwords.get(name, "")
        self.call(caller or name, pb.AuthenticateRequest(name=name, password=password))

    def begin(self) -> None:
        """Enable authentication and log in as root, so that most calls run with authentication."""
        for request in (
            pb.AuthEnableRequest(),
            pb.AuthUserAddRequest(name="root", password="p1"),
            pb.AuthEnableRequest(),
            pb.AuthUserGrantRoleRequest(user="root", role="root"),
            pb.AuthRoleAddRequest(name="root"),
            pb.AuthenticateRequest(name="root", password="p1"),
            *(pb.LeaseGrantRequest(ID=lease, TTL=6000) for lease in LEASES),
            pb.AuthEnableRequest(),
        ):
            self.call("root", request)
        self.log_in("root")
        self.log_in("root", caller="stale")
        # With many permissions, their order in responses depends on the implementation of the role.
        self.call("root", pb.AuthRoleAddRequest(name="r1"))
        for _ in range(LARGE_ROLE):
            self.call("root", self.sequence.grant("r1"))
        self.call("root", pb.AuthRoleGetRequest(role="r1"))
        self.log_in("root")

    def play(self, steps: int) -> None:
        self.begin()
        for self.step in range(1, steps + 1):
            roll = self.rng.random()
            if roll < 0.06:
                self.log_in(self.rng.choice(USERS[1:]), self.rng.choice(PASSWORDS))
            elif roll < 0.14:
                self.log_in(self.rng.choice(USERS[1:4]))
            elif roll < 0.15:
                self.log_in("nopass", "p1")
            elif roll < 0.155:
                self.disable_and_enable_auth()
            else:
                self.call_as_random_user()
        self.finish()

    def call_as_random_user(self) -> None:
        caller, request = self.rng.choice(CALLERS), self.sequence.next()
        response = self.call(caller, request)
        if isinstance(response, Refusal) and response.text == OLD_REVISION and caller != "stale":
            self.log_in(caller)

    def disable_and_enable_auth(self) -> None:
        """Disable authentication, make some calls without permission checks, and enable it.

        This revokes all tokens.
        """
        self.call("root", pb.AuthDisableRequest())
        for caller in ("nobody", "wrong", "ann"):
            for _ in range(4):
                request = self.sequence.next()
                if not isinstance(request, pb.AuthEnableRequest) and "root" not in str(request):
                    self.call(caller, request)
        self.call("nobody", pb.AuthEnableRequest())
        self.call("root", pb.RangeRequest(key=b"a"))
        for name in USERS[:4]:
            self.log_in(name)

    def finish(self) -> None:
        self.log_in("root")
        for request in (pb.AuthStatusRequest(), pb.AuthUserListRequest(), pb.AuthRoleListRequest()):
            self.call("root", request)
        for name in USERS:
            self.call("root", pb.AuthUserGetRequest(name=name))
        for name in ROLES:
            self.call("root", pb.AuthRoleGetRequest(role=name))
        self.call("root", pb.RangeRequest(key=b"\0", range_end=b"\0"))
        self.call("root", pb.HashKVRequest())


REFUSALS = (
    "etcdserver: permission denied",
    "etcdserver: user name is empty",
    "etcdserver: invalid auth token",
    "etcdserver: authentication failed, invalid user ID or password",
    "auth: authentication failed, password was given for no password user",
    "etcdserver: user name not found",
    "etcdserver: role name not found",
    "etcdserver: user name already exists",
    "etcdserver: role name already exists",
    "etcdserver: role is not granted to the user",
    "etcdserver: permission is not granted to the role",
    "etcdserver: invalid auth management",
)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("tokens", ["simple", "jwt"])
def test_random_calls_have_equal_results(
    reference: Kind, candidate: Kind, seed: int, pytestconfig: pytest.Config, tmp_path: Path, tokens: str
) -> None:
    steps = int(pytestconfig.getoption("--steps"))
    steps = STEPS_DEFAULT if steps == 2_500 else steps
    flags = ["--bcrypt-cost=4"]
    expected = set(REFUSALS)
    if tokens == "jwt":
        (tmp_path / "key").write_text("the key of both servers")
        flags.append(f"--auth-token=jwt,sign-method=HS256,priv-key={tmp_path / 'key'}")
        expected.add(OLD_REVISION)
    with pair(reference, candidate, tmp_path, flags) as servers, ExitStack() as stack:
        duel = AuthDuel(servers, seed, stack, signed_tokens=tokens == "jwt")
        duel.play(steps)
        if steps >= STEPS_DEFAULT:
            assert expected <= duel.refusals.keys(), f"missing errors: {expected - duel.refusals.keys()}"
