"""The stored format of users and roles, unusual names, and etcd's quirks. `test_auth_model` has the rules."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Permission, Role, User, UserAddOptions
from etcdpy.proto.raft_internal_pb2 import InternalRaftRequest
from etcdpy.server.apply.requests import decode_entry
from etcdpy.state.auth import AuthInfo, AuthStore
from etcdpy.state.auth.errors import CorruptAuth, PermissionDenied
from etcdpy.storage.backend import Backend, Bucket
from tests.state.auth.stores import add_user, enable, grant, open_store

if TYPE_CHECKING:
    from google.protobuf.message import Message


@pytest.fixture
def store(backend: Backend) -> AuthStore:
    return open_store(backend)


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


def test_missing_role_of_a_stored_user_is_skipped(backend: Backend) -> None:
    backend.put(Bucket.AUTH_USERS, b"ann", User(name=b"ann", roles=[b"lost", b"r"]).SerializeToString())
    store = open_store(backend)
    enable(store)
    store.role_add(pb.AuthRoleAddRequest(name="r"))
    grant(store, "r", b"k")
    store.check_read(AuthInfo("ann", store.revision), b"k")
    with pytest.raises(PermissionDenied):
        store.check_read(AuthInfo("ann", store.revision), b"l")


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


def test_names_are_sorted_by_their_bytes(store: AuthStore) -> None:
    for name in ("b", "ü", "a", "\U0001f600", "\uffee", "B"):
        add_user(store, name)
    assert store.user_list(pb.AuthUserListRequest()).users == ["B", "a", "b", "ü", "\uffee", "\U0001f600"]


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
