"""Changes that leave the users and roles as large as before take no memory."""

import base64
import sys

import pytest

from etcdpy.foundation.memory import own_bytes
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Permission
from etcdpy.state.auth import AuthStore
from etcdpy.state.auth.tokens import SimpleTokens

pytestmark = pytest.mark.explore

# Protobuf allocates outside of Python's heap, so the test measures the process. Large values put a leak far
# above the noise: it would take at least 64 MiB.
VALUE_BYTES = 256 * 1024
ROUNDS = 256
GROWTH_BYTES_MAX = 16 * 1024 * 1024
ROLE = "r" * VALUE_BYTES
HASH = base64.b64encode(bytes(VALUE_BYTES)).decode()


class NoBackend:
    """Stores nothing."""

    def put(self, bucket, key, value):
        pass

    def delete(self, bucket, key):
        pass

    def get(self, bucket, key):
        return None

    def items(self, bucket):
        return iter(())


def grant_and_revoke_role(store):
    store.user_grant_role(pb.AuthUserGrantRoleRequest(user="ann", role=ROLE))
    store.user_revoke_role(pb.AuthUserRevokeRoleRequest(name="ann", role=ROLE))


def grant_and_delete_role(store):
    store.user_grant_role(pb.AuthUserGrantRoleRequest(user="ann", role=ROLE))
    store.role_delete(pb.AuthRoleDeleteRequest(role=ROLE))
    store.role_add(pb.AuthRoleAddRequest(name=ROLE))


def change_password(store):
    store.user_change_password(pb.AuthUserChangePasswordRequest(name="ann", hashedPassword=HASH))


def grant_and_revoke_permission(store):
    for kind in (Permission.READ, Permission.WRITE):
        permission = Permission(permType=kind, key=ROLE.encode())
        store.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name=ROLE, perm=permission))
    store.role_revoke_permission(pb.AuthRoleRevokePermissionRequest(role=ROLE, key=ROLE.encode()))


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.parametrize(
    "change", [grant_and_revoke_role, grant_and_delete_role, change_password, grant_and_revoke_permission]
)
def test_a_repeated_change_takes_no_memory(change):
    store = AuthStore(NoBackend(), SimpleTokens(300, lambda: 0.0), bcrypt_cost=4)
    store.user_add(pb.AuthUserAddRequest(name="ann", hashedPassword=HASH))
    store.role_add(pb.AuthRoleAddRequest(name=ROLE))
    change(store)
    before = own_bytes()
    for _ in range(ROUNDS):
        change(store)
    assert own_bytes() - before < GROWTH_BYTES_MAX
