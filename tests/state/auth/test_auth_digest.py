"""What the checksum that members compare covers, and what may differ without changing it."""

from contextlib import suppress
from random import Random

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Permission, Role, User
from etcdpy.state.auth.errors import PermissionNotGranted
from etcdpy.state.auth.rights import role_digest
from etcdpy.state.auth.store import REVISION_KEY
from etcdpy.storage.backend import Bucket
from tests.state.auth.stores import add_user, enable, grant, open_store

pytestmark = pytest.mark.land


def test_each_change_gives_a_new_digest_that_a_restart_computes_again(backend):
    store = open_store(backend)
    digests = [store.digest]
    for change in (
        lambda: store.role_add(pb.AuthRoleAddRequest(name="app")),
        lambda: add_user(store, "app"),
        lambda: grant(store, "app", b"a", b"c"),
        lambda: grant(store, "app", b"a", b"c", Permission.READ),
        lambda: add_user(store, "ann", "app"),
        lambda: enable(store),
        lambda: store.role_revoke_permission(
            pb.AuthRoleRevokePermissionRequest(role="app", key=b"a", range_end=b"c")
        ),
        lambda: store.disable(pb.AuthDisableRequest()),
        lambda: store.role_delete(pb.AuthRoleDeleteRequest(role="app")),
        lambda: store.user_delete(pb.AuthUserDeleteRequest(name="ann")),
    ):
        change()
        assert store.digest not in digests
        assert store.digest == open_store(backend).digest
        digests.append(store.digest)


def test_what_members_of_etcd_store_differently_changes_no_digest(backend):
    def digest_of(user, permissions, revision):
        backend.put(Bucket.AUTH_USERS, b"ann", user.SerializeToString())
        backend.put(
            Bucket.AUTH_ROLES, b"app", Role(name=b"app", keyPermission=permissions).SerializeToString()
        )
        backend.put(Bucket.AUTH, REVISION_KEY, revision.to_bytes(8))
        return open_store(backend).digest

    key, keys, invalid = (Permission(key=b"b", range_end=end) for end in (b"", b"c", b"a"))
    first = digest_of(User(name=b"ann", password=b"salt 1"), [key, keys], 5)
    assert first == digest_of(User(name=b"ann", password=b"salt 2", options={}), [keys, key, key, invalid], 9)


def test_the_digest_follows_permissions_that_are_replaced_or_kept_twice(backend):
    store = open_store(backend)
    store.role_add(pb.AuthRoleAddRequest(name="app"))
    rng = Random(1)
    for _ in range(200):
        key = rng.choice((b"a", b"b"))
        range_end = rng.choice((b"", b"c", b"d"))
        if rng.random() < 0.8:
            grant(store, "app", key, range_end, rng.randrange(3))
        else:
            request = pb.AuthRoleRevokePermissionRequest(role="app", key=key, range_end=range_end)
            with suppress(PermissionNotGranted):
                store.role_revoke_permission(request)
        assert store.digest == open_store(backend).digest


def test_a_widened_grant_has_one_digest_whether_it_has_replaced_the_old_one_or_not():
    """Among seven permissions, etcd 3.5.1 can swap a key and the prefix of that name."""
    key = Permission(key=b"app")
    reading = Permission(key=b"app", range_end=b"apq")
    widened = Permission(key=b"app", range_end=b"apq", permType=Permission.READWRITE)
    before, replaced, added = (
        role_digest(Role(name=b"app", keyPermission=permissions))
        for permissions in ([key, reading], [widened, key], [key, reading, widened])
    )
    assert before != replaced == added


def test_no_permission_changes_the_digest_of_root():
    assert role_digest(Role(name=b"root")) == role_digest(Role(name=b"root", keyPermission=[{"key": b"a"}]))


def test_two_roles_have_one_digest_exactly_if_they_allow_the_same():
    keys = [b"a", b"a\0", b"b", b"b\0", b"c"]
    rng = Random(1)
    digests = {}
    for _ in range(1000):
        rows = [
            (key, rng.choice([b"", b"\0", *keys[keys.index(key) + 1 :]]), rng.randrange(4))
            for key in rng.choices(keys[::2], k=rng.randrange(4))
        ]
        allowed = frozenset(
            (probe, access)
            for key, end, kind in rows
            for probe in [*keys, b"d"]
            for access in (Permission.READ, Permission.WRITE)
            if kind in (access, Permission.READWRITE)
            and (key <= probe and (end == b"\0" or probe < end) if end else key == probe)
        )
        permissions = [Permission(key=key, range_end=end, permType=kind) for key, end, kind in rows]
        digest = role_digest(Role(name=b"app", keyPermission=permissions))
        assert digests.setdefault(allowed, digest) == digest
    assert len(set(digests.values())) == len(digests) > 100
