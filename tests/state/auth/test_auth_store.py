"""The store of users and roles: changes, revision, permission checks, and the format in the backend."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Permission, Role, User, UserAddOptions
from etcdpy.proto.raft_internal_pb2 import InternalRaftRequest
from etcdpy.server.apply.requests import decode_entry
from etcdpy.state.auth import (
    AuthError,
    AuthFailed,
    AuthInfo,
    AuthOldRevision,
    AuthStore,
    CorruptAuth,
    InvalidAuthMgmt,
    InvalidAuthToken,
    NoPasswordUser,
    PermissionDenied,
    PermissionNotGiven,
    PermissionNotGranted,
    RoleAlreadyExist,
    RoleEmpty,
    RoleNotFound,
    RoleNotGranted,
    RootRoleNotExist,
    RootUserNotExist,
    SimpleTokens,
    UserAlreadyExist,
    UserEmpty,
    UserNotFound,
)
from etcdpy.storage.backend import Backend, Bucket

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from google.protobuf.message import Message


@pytest.fixture
def backend(tmp_path: Path) -> Iterator[Backend]:
    backend = Backend.open(tmp_path / "db")
    yield backend
    backend.close()


@pytest.fixture
def store(backend: Backend) -> AuthStore:
    return open_store(backend)


def open_store(backend: Backend) -> AuthStore:
    return AuthStore(backend, SimpleTokens(300, lambda: 0.0), bcrypt_cost=4)


def add_user(store: AuthStore, name: str, *roles: str) -> None:
    store.user_add(pb.AuthUserAddRequest(name=name, hashedPassword="aGFzaA=="))
    for role in roles:
        store.user_grant_role(pb.AuthUserGrantRoleRequest(user=name, role=role))


def grant(store: AuthStore, role: str, key: bytes, range_end: bytes = b"", kind: int = 2) -> None:
    permission = Permission(permType=Permission.Type.Name(kind), key=key, range_end=range_end)
    store.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name=role, perm=permission))


def enable(store: AuthStore) -> None:
    add_user(store, "root", "root")
    store.role_add(pb.AuthRoleAddRequest(name="root"))
    store.enable(pb.AuthEnableRequest())


def test_new_store_has_revision_one(backend: Backend, store: AuthStore) -> None:
    assert (store.is_enabled, store.revision) == (False, 1)
    assert list(backend.items(Bucket.AUTH)) == [(b"authRevision", bytes(7) + b"\x01")]


def test_stored_bytes_are_those_of_etcd(backend: Backend, store: AuthStore) -> None:
    """The expected bytes were written by etcd 3.5.1 for the same calls."""
    enable(store)
    store.user_add(pb.AuthUserAddRequest(name="nop", options=UserAddOptions(no_password=True)))
    store.role_add(pb.AuthRoleAddRequest(name="r"))
    grant(store, "r", b"k", b"l", Permission.READ)
    assert dict(backend.items(Bucket.AUTH)) == {b"authEnabled": b"\x01", b"authRevision": bytes(7) + b"\x07"}
    assert dict(backend.items(Bucket.AUTH_USERS)) == {
        b"root": b"\x0a\x04root\x12\x04hash\x1a\x04root\x22\x00",
        b"nop": b"\x0a\x03nop\x22\x02\x08\x01",
    }
    assert dict(backend.items(Bucket.AUTH_ROLES)) == {
        b"root": b"\x0a\x04root",
        b"r": b"\x0a\x01r\x12\x06\x12\x01k\x1a\x01l",
    }


def test_state_is_loaded_after_a_restart(backend: Backend, store: AuthStore) -> None:
    enable(store)
    store.role_add(pb.AuthRoleAddRequest(name="r"))
    grant(store, "r", b"k")
    add_user(store, "ann", "r")
    second = open_store(backend)
    assert (second.is_enabled, second.revision) == (True, store.revision)
    info = AuthInfo("ann", second.revision)
    second.check_read(info, b"k")
    with pytest.raises(PermissionDenied):
        second.check_read(info, b"l")
    second.user_delete(pb.AuthUserDeleteRequest(name="ann"))
    second.role_delete(pb.AuthRoleDeleteRequest(role="r"))
    second.disable(pb.AuthDisableRequest())
    third = open_store(backend)
    assert list(third.user_list(pb.AuthUserListRequest()).users) == ["root"]
    assert list(third.role_list(pb.AuthRoleListRequest()).roles) == ["root"]
    assert not third.is_enabled


def test_corrupt_user_is_refused(backend: Backend) -> None:
    backend.put(Bucket.AUTH_USERS, b"x", b"\xff\xff")
    with pytest.raises(CorruptAuth):
        open_store(backend)


def test_user_without_options_is_loaded(backend: Backend) -> None:
    """Releases before 3.4 stored users without options."""
    backend.put(Bucket.AUTH_USERS, b"old", User(name=b"old", password=b"h").SerializeToString())
    store = open_store(backend)
    store.user_change_password(pb.AuthUserChangePasswordRequest(name="old", hashedPassword="aGFzaA=="))
    store.disable(pb.AuthDisableRequest())
    assert store.user_get(pb.AuthUserGetRequest(name="old")).roles == []


REFUSED: list[tuple[str, Message, type[AuthError]]] = [
    ("user_add", pb.AuthUserAddRequest(), UserEmpty),
    ("user_add", pb.AuthUserAddRequest(name="ann"), UserAlreadyExist),
    ("user_delete", pb.AuthUserDeleteRequest(name="x"), UserNotFound),
    ("user_delete", pb.AuthUserDeleteRequest(name="root"), InvalidAuthMgmt),
    ("user_get", pb.AuthUserGetRequest(name="x"), UserNotFound),
    ("user_change_password", pb.AuthUserChangePasswordRequest(name="x"), UserNotFound),
    ("user_grant_role", pb.AuthUserGrantRoleRequest(user="x", role="r"), UserNotFound),
    ("user_grant_role", pb.AuthUserGrantRoleRequest(user="ann", role="x"), RoleNotFound),
    ("user_revoke_role", pb.AuthUserRevokeRoleRequest(name="x", role="r"), UserNotFound),
    ("user_revoke_role", pb.AuthUserRevokeRoleRequest(name="ann", role="root"), RoleNotGranted),
    ("user_revoke_role", pb.AuthUserRevokeRoleRequest(name="root", role="root"), InvalidAuthMgmt),
    ("role_add", pb.AuthRoleAddRequest(), RoleEmpty),
    ("role_add", pb.AuthRoleAddRequest(name="r"), RoleAlreadyExist),
    ("role_get", pb.AuthRoleGetRequest(role="x"), RoleNotFound),
    ("role_delete", pb.AuthRoleDeleteRequest(role="x"), RoleNotFound),
    ("role_delete", pb.AuthRoleDeleteRequest(role="root"), InvalidAuthMgmt),
    ("role_grant_permission", pb.AuthRoleGrantPermissionRequest(name="r"), PermissionNotGiven),
    (
        "role_grant_permission",
        pb.AuthRoleGrantPermissionRequest(name="x", perm=Permission(key=b"k")),
        RoleNotFound,
    ),
    (
        "role_grant_permission",
        pb.AuthRoleGrantPermissionRequest(name="r", perm=Permission()),
        InvalidAuthMgmt,
    ),
    (
        "role_grant_permission",
        pb.AuthRoleGrantPermissionRequest(name="r", perm=Permission(key=b"b", range_end=b"a")),
        InvalidAuthMgmt,
    ),
    ("role_revoke_permission", pb.AuthRoleRevokePermissionRequest(role="x", key=b"k"), RoleNotFound),
    (
        "role_revoke_permission",
        pb.AuthRoleRevokePermissionRequest(role="r", key=b"k", range_end=b"z"),
        PermissionNotGranted,
    ),
]


@pytest.mark.parametrize(("call", "request_", "error"), REFUSED)
def test_refused_change_has_no_effect(
    backend: Backend, store: AuthStore, call: str, request_: Message, error: type[AuthError]
) -> None:
    enable(store)
    store.role_add(pb.AuthRoleAddRequest(name="r"))
    grant(store, "r", b"k")
    add_user(store, "ann", "r")
    buckets = (Bucket.AUTH, Bucket.AUTH_USERS, Bucket.AUTH_ROLES)
    before = [list(backend.items(bucket)) for bucket in buckets]
    with pytest.raises(error):
        getattr(store, call)(request_)
    assert [list(backend.items(bucket)) for bucket in buckets] == before
    assert store.is_enabled


def test_changes_increment_the_revision(store: AuthStore) -> None:
    enable(store)
    revision = store.revision
    store.enable(pb.AuthEnableRequest())
    store.user_grant_role(pb.AuthUserGrantRoleRequest(user="root", role="root"))
    assert store.revision == revision, "enabling and a repeated grant of a role do not count"
    store.role_add(pb.AuthRoleAddRequest(name="r"))
    grant(store, "r", b"k", b"", Permission.READ)
    grant(store, "r", b"k", b"", Permission.READ)
    assert store.revision == revision + 3, "a repeated grant of a permission counts"
    store.disable(pb.AuthDisableRequest())
    store.disable(pb.AuthDisableRequest())
    assert store.revision == revision + 4


def test_enabling_needs_the_user_root_with_the_role_root(store: AuthStore) -> None:
    with pytest.raises(RootUserNotExist):
        store.enable(pb.AuthEnableRequest())
    add_user(store, "root")
    with pytest.raises(RootRoleNotExist):
        store.enable(pb.AuthEnableRequest())
    store.user_grant_role(pb.AuthUserGrantRoleRequest(user="root", role="root"))
    store.enable(pb.AuthEnableRequest())  # the role itself need not exist


def test_permission_replaces_only_the_first_one_with_its_key(store: AuthStore) -> None:
    store.role_add(pb.AuthRoleAddRequest(name="r"))
    for key, range_end, kind in (
        (b"b", b"c", Permission.READ),
        (b"a", b"", Permission.READ),
        (b"b", b"", Permission.READ),
        (b"b", b"", Permission.WRITE),
        (b"b", b"c", Permission.READWRITE),
    ):
        grant(store, "r", key, range_end, kind)
    found = store.role_get(pb.AuthRoleGetRequest(role="r")).perm
    assert [(one.key, one.range_end, one.permType) for one in found] == [
        (b"a", b"", Permission.READ),
        (b"b", b"c", Permission.READWRITE),
        (b"b", b"", Permission.READ),
        (b"b", b"", Permission.WRITE),
    ]
    store.role_revoke_permission(pb.AuthRoleRevokePermissionRequest(role="r", key=b"b"))
    assert len(store.role_get(pb.AuthRoleGetRequest(role="r")).perm) == 2, "both are revoked together"


def test_role_root_has_all_permissions(store: AuthStore) -> None:
    enable(store)
    (permission,) = store.role_get(pb.AuthRoleGetRequest(role="root")).perm
    assert (permission.permType, permission.key, permission.range_end) == (Permission.READWRITE, b"", b"\0")
    store.check_write(AuthInfo("root", store.revision), b"\0", b"\0")


def test_deleted_role_is_revoked_from_its_users(store: AuthStore) -> None:
    store.role_add(pb.AuthRoleAddRequest(name="r"))
    store.role_add(pb.AuthRoleAddRequest(name="q"))
    add_user(store, "ann", "r", "q")
    assert store.user_get(pb.AuthUserGetRequest(name="ann")).roles == ["q", "r"]
    store.role_delete(pb.AuthRoleDeleteRequest(role="r"))
    assert store.user_get(pb.AuthUserGetRequest(name="ann")).roles == ["q"]


def test_names_are_sorted_by_their_bytes(store: AuthStore) -> None:
    for name in ("b", "ü", "a", "\U0001f600", "\uffee", "B"):
        add_user(store, name)
    assert store.user_list(pb.AuthUserListRequest()).users == ["B", "a", "b", "ü", "\uffee", "\U0001f600"]


def test_checks_need_a_known_user_and_the_current_revision(store: AuthStore) -> None:
    enable(store)
    add_user(store, "ann")
    old = store.revision
    refused = (
        (AuthInfo("", 0), UserEmpty),
        (AuthInfo("ann", old - 1), AuthOldRevision),
        (AuthInfo("ann", old), PermissionDenied),
        (AuthInfo("gone", old), PermissionDenied),
    )
    for info, error in refused:
        with pytest.raises(error):
            store.check_read(info, b"k")
        with pytest.raises(error):
            store.check_write(info, b"k", b"l")
    for name, error in (("", UserEmpty), ("gone", UserNotFound), ("ann", PermissionDenied)):
        with pytest.raises(error):
            store.check_admin(AuthInfo(name, 1))
    store.disable(pb.AuthDisableRequest())
    store.check_read(AuthInfo("", 0), b"k")
    store.check_admin(AuthInfo("", 0))
    assert store.is_admin(AuthInfo("", 0))


def test_read_and_write_permissions_are_separate(store: AuthStore) -> None:
    enable(store)
    store.role_add(pb.AuthRoleAddRequest(name="r"))
    grant(store, "r", b"read", b"", Permission.READ)
    grant(store, "r", b"write", b"", Permission.WRITE)
    grant(store, "r", b"both", b"", Permission.READWRITE)
    add_user(store, "ann", "r")
    info = AuthInfo("ann", store.revision)

    def is_permitted(check: str, key: bytes) -> bool:
        try:
            getattr(store, check)(info, key)
        except PermissionDenied:
            return False
        return True

    keys = (b"read", b"write", b"both")
    assert [is_permitted("check_read", key) for key in keys] == [True, False, True]
    assert [is_permitted("check_write", key) for key in keys] == [False, True, True]


def apply_entry(store: AuthStore, kind: str, request: Message) -> Message:
    """Apply a log entry with this request, after replacing each question mark by a byte that is not UTF-8."""
    entry = InternalRaftRequest(**{kind: request})
    entry.header.ID = 1
    decoded = decode_entry(entry.SerializeToString().replace(b"?", b"\xff"))
    assert decoded is not None
    response: Message = getattr(store, kind.removeprefix("auth_"))(decoded[1])
    response.SerializeToString()
    return response


def test_names_with_invalid_utf8_keep_their_bytes(store: AuthStore, backend: Backend) -> None:
    permission = Permission(permType=Permission.READ, key=b"k")
    apply_entry(store, "auth_role_add", pb.AuthRoleAddRequest(name="r?"))
    apply_entry(
        store, "auth_role_grant_permission", pb.AuthRoleGrantPermissionRequest(name="r?", perm=permission)
    )
    apply_entry(store, "auth_user_add", pb.AuthUserAddRequest(name="u?", hashedPassword="aGFzaA=="))
    apply_entry(store, "auth_user_grant_role", pb.AuthUserGrantRoleRequest(user="u?", role="r?"))
    users, roles = dict(backend.items(Bucket.AUTH_USERS)), dict(backend.items(Bucket.AUTH_ROLES))
    user = User(name=b"u\xff", password=b"hash", roles=[b"r\xff"], options=UserAddOptions())
    assert users == {b"u\xff": user.SerializeToString()}
    assert roles == {b"r\xff": Role(name=b"r\xff", keyPermission=[permission]).SerializeToString()}

    for each in (store, open_store(backend)):
        assert each.user_list(pb.AuthUserListRequest()).users == ["u\ufffd"]
        assert each.role_list(pb.AuthRoleListRequest()).roles == ["r\ufffd"]
        assert apply_entry(each, "auth_user_get", pb.AuthUserGetRequest(name="u?")).roles == ["r\ufffd"]
        each.is_enabled = True
        each.check_read(AuthInfo("u\udcff", each.revision), b"k")
        with pytest.raises(PermissionDenied):
            each.check_write(AuthInfo("u\udcff", each.revision), b"k")

    apply_entry(store, "auth_role_delete", pb.AuthRoleDeleteRequest(role="r?"))
    apply_entry(store, "auth_user_delete", pb.AuthUserDeleteRequest(name="u?"))
    assert not [*backend.items(Bucket.AUTH_USERS), *backend.items(Bucket.AUTH_ROLES)]


def test_login_is_compared_with_the_current_password(store: AuthStore) -> None:
    enable(store)
    add_user(store, "ann")
    store.user_change_password(pb.AuthUserChangePasswordRequest(name="ann", hashedPassword="bmV3"))
    assert store.password_hash_of("ann") == b"new"


def test_user_without_a_password_gets_none_and_cannot_log_in(backend: Backend, store: AuthStore) -> None:
    enable(store)
    store.user_add(pb.AuthUserAddRequest(name="nop", options=UserAddOptions(no_password=True)))
    store.user_change_password(pb.AuthUserChangePasswordRequest(name="nop", hashedPassword="bmV3"))
    assert User.FromString(backend.get(Bucket.AUTH_USERS, b"nop")).password == b""
    with pytest.raises(NoPasswordUser):
        store.password_hash_of("nop")
    with pytest.raises(AuthFailed):
        store.authenticate("nop", "prefix", 1)


def test_user_has_only_the_granted_roles(store: AuthStore) -> None:
    store.role_add(pb.AuthRoleAddRequest(name="r"))
    add_user(store, "ann", "r")
    assert store.has_role("ann", "r")
    assert not store.has_role("ann", "root")
    assert not store.has_role("unknown", "r")


def test_permitted_keys_end_with_the_permission_except_for_root(store: AuthStore) -> None:
    assert store.permitted_end(AuthInfo("", 0), b"b", writes=True) is None
    enable(store)
    store.role_add(pb.AuthRoleAddRequest(name="r"))
    grant(store, "r", b"a", b"c", Permission.READ)
    add_user(store, "ann", "r")
    ann = AuthInfo("ann", store.revision)
    assert store.permitted_end(ann, b"b", writes=False) == b"c"
    with pytest.raises(PermissionDenied):
        store.permitted_end(ann, b"b", writes=True)
    assert store.permitted_end(store.root, b"b", writes=True) is None


def test_token_of_a_deleted_user_is_invalid_for_a_new_user_with_that_name(store: AuthStore) -> None:
    enable(store)
    add_user(store, "ann")
    token = store.authenticate("ann", "prefix", 1).token
    assert store.identify(token).username == "ann"
    store.user_delete(pb.AuthUserDeleteRequest(name="ann"))
    add_user(store, "ann", "root")
    with pytest.raises(InvalidAuthToken):
        store.identify(token)
