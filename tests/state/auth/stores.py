"""Opens an auth store, and fills it with users and permissions."""

from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Permission
from etcdpy.state.auth import AuthStore
from etcdpy.state.auth.tokens import SimpleTokens

if TYPE_CHECKING:
    from etcdpy.storage.backend import Backend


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
