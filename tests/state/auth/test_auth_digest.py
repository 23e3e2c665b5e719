"""What the checksum that members compare covers, and what may differ without changing it."""

from contextlib import suppress
from random import Random

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Permission, Role, User
from etcdpy.state.auth.errors import PermissionNotGranted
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
