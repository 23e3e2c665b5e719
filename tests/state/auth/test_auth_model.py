"""The auth store compared with `AuthModel` after random changes, restarts and snapshots.

Every step checks all rights of all users. This also fills the store's caches, so a change that leaves a stale
entry fails at once. A failure lists the last steps.
"""

import io
import random
from base64 import b64encode
from contextlib import closing
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Permission, UserAddOptions
from etcdpy.proto.raft_internal_pb2 import InternalRaftRequest
from etcdpy.raft.messages import ConfState
from etcdpy.server import snapshots
from etcdpy.state.auth import AuthInfo, AuthStore, NoTokens, passwords
from etcdpy.state.auth import errors as auth
from etcdpy.state.auth.jwt_tokens import JwtTokens, Keys
from etcdpy.state.auth.permission_order import INSERTION_MAX
from etcdpy.state.auth.store import SHARED_PERMISSIONS_MIN
from etcdpy.state.auth.tokens import SimpleTokens
from etcdpy.storage import bolt
from etcdpy.storage.backend import ETCD_BUCKETS, NAMES, Backend, Bucket
from tests.state.auth.model import AuthModel
from tests.support.model import is_in_range
from tests.support.tiers import sized

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

pytestmark = pytest.mark.land

USERS = ["root", "ann", "bob"]
ROLES = ["root", "ann", "large"]  # a user and a role may have the same name
RANGES = [(b"a", b""), (b"a", b"b"), (b"a", b"c"), (b"b", b""), (b"b", b"c"), (b"c", b"\0")]
INVALID_RANGES = [(b"", b""), (b"b", b"a"), (b"b", b"b")]
# One key for each part into which `RANGES` divide the key space.
KEYS = [b"A", b"a", b"a\0", b"b", b"b\0", b"c"]
# The ranges that users request, with their keys.
REQUESTS = {
    keys: {key for key in KEYS if is_in_range(key, *keys)} for keys in [*RANGES, (b"A", b""), (b"b", b"\0")]
}
# Additions outnumber removals, so that most users have some rights most of the time.
WEIGHTS = {
    "enable": 8,
    "disable": 1,
    "user_add": 6,
    "user_delete": 2,
    "user_change_password": 2,
    "user_grant_role": 10,
    "user_revoke_role": 6,
    "role_add": 6,
    "role_delete": 2,
    "role_grant_permission": 12,
    "role_revoke_permission": 5,
}


@pytest.mark.parametrize("seed", range(sized(6, 30)))
def test_store_equals_the_model(seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    with closing(AuthMachine(rng, tmp_path, signs_tokens=seed % 3 == 2)) as machine:
        steps = [machine.change, machine.log_in, machine.populate, machine.restart, machine.install_snapshot]
        for step in rng.choices(steps, [81, 12, 3, 2, 2], k=300):
            try:
                step()
                machine.check()
            except Exception as error:
                error.add_note("\n".join(map(str, ["The last steps:", *machine.history[-10:]])))
                raise


def outcome(function: Callable[..., Any], *arguments: object, **keywords: object) -> Any:
    """Return the result of a call, or the type of its error."""
    try:
        return function(*arguments, **keywords)
    except auth.AuthError as error:
        return type(error)


class AuthMachine:
    """Random operations on one store."""

    def __init__(self, rng: random.Random, directory: Path, *, signs_tokens: bool) -> None:
        self.rng = rng
        self.path = directory / "db"
        self.signs_tokens = signs_tokens
        self.model = AuthModel()
        self.history: list[object] = []
        self.logins: list[tuple[str, AuthInfo, bytes]] = []  # token, user and password
        self.open()

    def open(self) -> None:
        signed = JwtTokens("HS256", Keys(bytes(32), bytes(32)), 300, lambda: 0.0)
        tokens = signed if self.signs_tokens else SimpleTokens(300, lambda: 0.0)
        self.backend = Backend.open(self.path, map_bytes=1 << 24, sync=False)
        self.store = AuthStore(self.backend, tokens, bcrypt_cost=4)

    def close(self) -> None:
        self.backend.abandon()

    # Operations.

    def change(self, method: str = "", **chosen: object) -> None:
        method = method or self.rng.choices(list(WEIGHTS), list(WEIGHTS.values()))[0]
        fields = self.random_fields(method) | chosen
        if method == "role_grant_permission" and fields["perm"]:
            self.avoid_unstable_order(fields["name"], fields["perm"])
        self.apply(method, **fields)
        if self.model.roles.get("large") == []:
            # Later changes move the role across the size from which its users share its ranges.
            for number in range(SHARED_PERMISSIONS_MIN - 2):
                self.apply("role_grant_permission", name="large", perm=Permission(key=b"%02d" % number))

    def populate(self) -> None:
        """Give all users the same role, with several permissions. Single changes rarely get that far."""
        role = self.rng.choice(ROLES[1:])
        self.change("role_add", name=role)
        for user in USERS:
            self.change("user_add", name=user)
            self.apply("user_grant_role", user=user, role=role)
            self.change("role_grant_permission", name=role)

    def random_fields(self, method: str) -> dict[str, Any]:
        rng = self.rng

        def mostly(usual: list, rare: list) -> Any:
            return rng.choice(usual if rng.random() < 0.92 else rare)

        user, role = mostly(USERS, [""]), mostly(ROLES, [""])
        key, range_end = mostly(RANGES, INVALID_RANGES)
        permission = Permission(permType=rng.randrange(3), key=key, range_end=range_end)
        login = {"name": user, "hashedPassword": mostly([b64encode(rng.randbytes(6)).decode()], ["!"])}
        return {
            "user_add": {**login, "options": UserAddOptions(no_password=rng.random() < 0.2)},
            "user_delete": {"name": user},
            "user_change_password": login,
            "user_grant_role": {"user": user, "role": mostly(["root"], ROLES) if user == "root" else role},
            "user_revoke_role": {"name": user, "role": rng.choice(["root", role])},
            "role_add": {"name": role},
            "role_delete": {"role": role},
            "role_grant_permission": {"name": role, "perm": mostly([permission], [None])},
            "role_revoke_permission": {"role": role, "key": key, "range_end": range_end},
        }.get(method, {})

    def avoid_unstable_order(self, role: str, new: Permission) -> None:
        """Revoke permissions whose order the model cannot predict. `test_auth_permission_order` has them."""
        granted = self.model.roles.get(role, [])
        if len(granted) >= INSERTION_MAX:
            for one in granted:
                if role != "large" or (one.key == new.key and one.range_end != new.range_end):
                    self.apply("role_revoke_permission", role=role, key=one.key, range_end=one.range_end)

    def apply(self, method: str, **fields: object) -> None:
        self.history.append((method, fields))
        request = getattr(InternalRaftRequest(**{f"auth_{method}": fields}), f"auth_{method}")
        if error := outcome(getattr(self.model, method), **fields):
            assert outcome(getattr(self.store, method), request) is error
        else:
            getattr(self.store, method)(request)

    def log_in(self) -> None:
        name = self.rng.choice(USERS)
        self.history.append(("log in", name))
        user = self.model.users.get(name)
        password = outcome(self.store.password_hash_of, name)
        response = outcome(self.store.authenticate, name, f"login{len(self.logins)}", 7)
        if not self.model.is_enabled:
            assert password is response is auth.AuthNotEnabled
        elif user is None:
            assert (password, response) == (passwords.dummy_hash(4), auth.AuthFailed)
        elif user.password is None:
            assert (password, response) == (auth.NoPasswordUser, auth.AuthFailed)
        else:
            user.sessions.add(response.token)
            self.logins.append((response.token, AuthInfo(name, self.model.revision), user.password))

    def restart(self) -> None:
        self.history.append("restart")
        self.backend.close()
        self.open()
        self.model.end_sessions()

    def install_snapshot(self) -> None:
        """Miss some changes, and receive them in a file of etcd's format. The token provider stays."""
        tokens = self.store.tokens
        self.store = AuthStore(self.backend, NoTokens())  # the leader's
        for method in self.rng.sample(list(WEIGHTS), 3):
            self.change(method)
        self.history.append("snapshot with the last three changes")
        file = io.BytesIO()
        bolt.write_file(file, snapshots.database(self.backend, ConfState([1]), ""))
        self.backend.abandon()
        self.path.unlink()
        self.backend = Backend.open(self.path, map_bytes=1 << 24, sync=False)
        with bolt.BoltFile(file.getvalue()) as snapshot:
            for bucket in ETCD_BUCKETS:
                for key, value in snapshot.items(NAMES[bucket]):
                    self.backend.put(bucket, key, value)
        self.store = AuthStore(self.backend, tokens, bcrypt_cost=4)
        self.store.end_sessions()
        self.model.end_sessions()

    # Checks.

    def check(self) -> None:
        self.check_accounts(self.store)
        self.check_accounts(AuthStore(self.backend, NoTokens()))  # what a restart would load
        self.check_tokens()
        for name in (*USERS, ""):
            self.check_user(name)

    def check_accounts(self, store: AuthStore) -> None:
        model = self.model
        status = store.status(pb.AuthStatusRequest())
        assert (status.enabled, status.authRevision) == (model.is_enabled, model.revision)
        assert store.root == (AuthInfo("root", model.revision) if model.is_enabled else AuthInfo("", 0))
        assert store.user_list(pb.AuthUserListRequest()).users == sorted(model.users)
        assert store.role_list(pb.AuthRoleListRequest()).roles == sorted(model.roles)
        for name in USERS:
            user = model.users.get(name)
            roles, password = (user.roles, user.password) if user else (set(), None)
            found = outcome(store.user_get, pb.AuthUserGetRequest(name=name))
            assert found == (pb.AuthUserGetResponse(roles=sorted(roles)) if user else auth.UserNotFound)
            assert {role for role in ROLES if store.has_role(name, role)} == roles
            assert store.is_admin(AuthInfo(name, model.revision)) == model.is_admin(name)
            assert store.password_bytes(name) == len(password or b"")
            if password and model.is_enabled:
                assert store.password_hash_of(name) == password
        for name in ROLES:
            found = outcome(store.role_get, pb.AuthRoleGetRequest(role=name))
            if name not in model.roles:
                assert found is auth.RoleNotFound
            elif name == "root":
                assert list(found.perm) == [Permission(permType=Permission.READWRITE, range_end=b"\0")]
            else:
                assert list(found.perm) == model.roles[name]
        rows = [*self.backend.items(Bucket.AUTH_USERS), *self.backend.items(Bucket.AUTH_ROLES)]
        assert store.size_bytes == sum(len(value) for _, value in rows)

    def check_tokens(self) -> None:
        for token, info, password in self.logins[-4:]:
            user = self.model.users.get(info.username)
            if self.signs_tokens:
                # It keeps its revision. The permission checks refuse a user that no longer exists.
                is_valid, expected = user is None or user.password == password, info
            else:
                is_valid = user is not None and token in user.sessions
                expected = AuthInfo(info.username, self.model.revision)
            forms = [token] if self.signs_tokens else [token, token.replace(".6", ".7")]  # etcd up to 3.5.2
            sent = self.rng.choice(["", "Bearer "]) + self.rng.choice(forms)
            assert outcome(self.store.identify, sent) == (expected if is_valid else auth.InvalidAuthToken)
            assert (self.store.required_index(sent) == 0) == (is_valid or self.signs_tokens)

    def check_user(self, name: str) -> None:
        """Check all rights of a user. The empty name stands for a client that has not logged in."""
        store, model = self.store, self.model
        info = AuthInfo(name, model.revision if name else 0)
        denied = auth.PermissionDenied if name else auth.UserEmpty
        no_admin = auth.UserNotFound if name and name not in model.users else denied
        assert outcome(store.check_admin, info) is (None if model.is_admin(name) else no_admin)
        for kind, check in ((Permission.READ, store.check_read), (Permission.WRITE, store.check_write)):
            allowed = {key for key in KEYS if model.allows(name, key, kind)}
            for requested, keys in REQUESTS.items():
                assert outcome(check, info, *requested) is (None if keys <= allowed else denied), requested
            if model.is_enabled:
                assert outcome(check, AuthInfo(name, model.revision - 1), b"a") is auth.AuthOldRevision
            key = self.rng.choice(KEYS)
            end = outcome(store.permitted_end, info, key, writes=kind == Permission.WRITE)
            if key in allowed:
                assert {key} <= {one for one in KEYS if key <= one and (end is None or one < end)} <= allowed
            else:
                assert end is denied
