"""The Auth service: users, roles and permissions."""

from dataclasses import dataclass
from typing import Final, Literal

from etcdpy.client import rpcs
from etcdpy.client.base import Calls
from etcdpy.client.keys import Key, KeyRange, Keys, bounds
from etcdpy.client.sync_async import sync_or_async
from etcdpy.proto import auth_pb2
from etcdpy.proto import rpc_pb2 as pb

Access = Literal["read", "write", "readwrite"]
_ACCESS: Final[dict[Access, auth_pb2.Permission.Type]] = {
    "read": auth_pb2.Permission.READ,
    "write": auth_pb2.Permission.WRITE,
    "readwrite": auth_pb2.Permission.READWRITE,
}
_ACCESS_BY_TYPE: Final = {int(kind): access for access, kind in _ACCESS.items()}


@dataclass(slots=True)
class Permission:
    """The access that a role has to a key or a range."""

    access: Access
    keys: Key | KeyRange


@dataclass(slots=True)
class AuthStatus:
    """Whether authentication is enabled. `auth_revision` counts changes to users, roles and permissions."""

    enabled: bool
    auth_revision: int


class AuthCalls(Calls):
    """The Auth service. While authentication is enabled, its RPCs require the root role.

    The one exception is that users can call `user_get` on themselves.
    """

    @sync_or_async
    async def auth_enable(self) -> None:
        """Enable authentication. The user `root` must exist and have the role `root`."""
        await self._send(rpcs.AUTH_ENABLE, pb.AuthEnableRequest())

    @sync_or_async
    async def auth_disable(self) -> None:
        """Disable authentication."""
        await self._send(rpcs.AUTH_DISABLE, pb.AuthDisableRequest())

    @sync_or_async
    async def auth_status(self) -> AuthStatus:
        """Return whether authentication is enabled."""
        response = await self._send(rpcs.AUTH_STATUS, pb.AuthStatusRequest())
        return AuthStatus(response.enabled, response.authRevision)

    @sync_or_async
    async def user_add(self, name: str, password: str | None) -> None:
        """Add a user. A user without a password can log in only with a client certificate issued to them."""
        options = auth_pb2.UserAddOptions(no_password=password is None)
        await self._send(
            rpcs.USER_ADD, pb.AuthUserAddRequest(name=name, password=password or "", options=options)
        )

    @sync_or_async
    async def user_get(self, name: str) -> list[str]:
        """Return the roles of a user."""
        return list((await self._send(rpcs.USER_GET, pb.AuthUserGetRequest(name=name))).roles)

    @sync_or_async
    async def user_list(self) -> list[str]:
        """Return the names of all users."""
        return list((await self._send(rpcs.USER_LIST, pb.AuthUserListRequest())).users)

    @sync_or_async
    async def user_delete(self, name: str) -> None:
        """Delete a user."""
        await self._send(rpcs.USER_DELETE, pb.AuthUserDeleteRequest(name=name))

    @sync_or_async
    async def user_change_password(self, name: str, password: str) -> None:
        """Change a user's password. That user's clients need the new password to get their next token."""
        request = pb.AuthUserChangePasswordRequest(name=name, password=password)
        await self._send(rpcs.USER_CHANGE_PASSWORD, request)

    @sync_or_async
    async def user_grant_role(self, name: str, role: str) -> None:
        """Grant a role to a user."""
        await self._send(rpcs.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=name, role=role))

    @sync_or_async
    async def user_revoke_role(self, name: str, role: str) -> None:
        """Revoke a role from a user."""
        await self._send(rpcs.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name=name, role=role))

    @sync_or_async
    async def role_add(self, role: str) -> None:
        """Add a role without permissions."""
        await self._send(rpcs.ROLE_ADD, pb.AuthRoleAddRequest(name=role))

    @sync_or_async
    async def role_get(self, role: str) -> list[Permission]:
        """Return the permissions of a role."""
        response = await self._send(rpcs.ROLE_GET, pb.AuthRoleGetRequest(role=role))
        return [
            Permission(
                _ACCESS_BY_TYPE[int(permission.permType)],
                KeyRange(permission.key, permission.range_end) if permission.range_end else permission.key,
            )
            for permission in response.perm
        ]

    @sync_or_async
    async def role_list(self) -> list[str]:
        """Return the names of all roles."""
        return list((await self._send(rpcs.ROLE_LIST, pb.AuthRoleListRequest())).roles)

    @sync_or_async
    async def role_delete(self, role: str) -> None:
        """Delete a role and revoke it from its users."""
        await self._send(rpcs.ROLE_DELETE, pb.AuthRoleDeleteRequest(role=role))

    @sync_or_async
    async def role_grant_permission(self, role: str, access: Access, keys: Keys) -> None:
        """Grant read access, write access or both to a key or a range."""
        key, range_end = bounds(keys)
        permission = auth_pb2.Permission(permType=_ACCESS[access], key=key, range_end=range_end)
        request = pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)
        await self._send(rpcs.ROLE_GRANT_PERMISSION, request)

    @sync_or_async
    async def role_revoke_permission(self, role: str, keys: Keys) -> None:
        """Revoke the permission that was granted for exactly this key or range."""
        key, range_end = bounds(keys)
        request = pb.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=range_end)
        await self._send(rpcs.ROLE_REVOKE_PERMISSION, request)
