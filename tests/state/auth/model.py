"""A simple model of etcd's users and roles. It caches nothing and stores nothing.

Each change has the name of the store's method, takes the request's fields, and raises the same errors.
"""

from base64 import b64decode
from dataclasses import dataclass, field

from etcdpy.proto.auth_pb2 import Permission, UserAddOptions
from etcdpy.state.auth import errors as auth
from tests.support.model import is_in_range


@dataclass
class Account:
    password: bytes | None
    roles: set[str] = field(default_factory=set)
    sessions: set[str] = field(default_factory=set)
    """The valid simple tokens."""


def require(condition: object, error: type[auth.AuthError]) -> None:
    if not condition:
        raise error


class AuthModel:
    def __init__(self) -> None:
        self.is_enabled = False
        self.revision = 1
        self.users: dict[str, Account] = {}
        self.roles: dict[str, list[Permission]] = {}

    def is_admin(self, name: str) -> bool:
        return not self.is_enabled or (name in self.users and "root" in self.users[name].roles)

    def allows(self, name: str, key: bytes, kind: int) -> bool:
        """Return whether a user may read or write one key."""
        roles = self.users[name].roles if name in self.users else ()
        return self.is_admin(name) or any(
            one.permType in (kind, Permission.READWRITE) and is_in_range(key, one.key, one.range_end)
            for role in roles
            for one in self.roles[role]
        )

    def end_sessions(self) -> None:
        for user in self.users.values():
            user.sessions.clear()

    # Changes.

    def enable(self) -> None:
        require("root" in self.users, auth.RootUserNotExist)
        require("root" in self.users["root"].roles, auth.RootRoleNotExist)
        self.is_enabled = True

    def disable(self) -> None:
        if self.is_enabled:
            self.is_enabled = False
            self.end_sessions()
            self.revision += 1

    def user_add(self, name: str, hashedPassword: str, options: UserAddOptions) -> None:  # noqa: N803
        require(name, auth.UserEmpty)
        require(name not in self.users, auth.UserAlreadyExist)
        self.users[name] = Account(None if options.no_password else decode_password(hashedPassword))
        self.revision += 1

    def user_delete(self, name: str) -> None:
        require(not (self.is_enabled and name == "root"), auth.InvalidAuthMgmt)
        require(name in self.users, auth.UserNotFound)
        del self.users[name]
        self.revision += 1

    def user_change_password(self, name: str, hashedPassword: str) -> None:  # noqa: N803
        require(name in self.users, auth.UserNotFound)
        if self.users[name].password is not None:
            self.users[name].password = decode_password(hashedPassword)
        self.users[name].sessions.clear()
        self.revision += 1

    def user_grant_role(self, user: str, role: str) -> None:
        require(user in self.users, auth.UserNotFound)
        require(role in self.roles or role == "root", auth.RoleNotFound)
        if role not in self.users[user].roles:
            self.users[user].roles.add(role)
            self.revision += 1

    def user_revoke_role(self, name: str, role: str) -> None:
        require(not (self.is_enabled and name == role == "root"), auth.InvalidAuthMgmt)
        require(name in self.users, auth.UserNotFound)
        require(role in self.users[name].roles, auth.RoleNotGranted)
        self.users[name].roles.remove(role)
        self.revision += 1

    def role_add(self, name: str) -> None:
        require(name, auth.RoleEmpty)
        require(name not in self.roles, auth.RoleAlreadyExist)
        self.roles[name] = []
        self.revision += 1

    def role_delete(self, role: str) -> None:
        require(not (self.is_enabled and role == "root"), auth.InvalidAuthMgmt)
        require(role in self.roles, auth.RoleNotFound)
        del self.roles[role]
        for user in self.users.values():
            user.roles.discard(role)
        self.revision += 1

    def role_grant_permission(self, name: str, perm: Permission | None) -> None:
        """Grant a permission. etcd orders equal keys differently in a role with over 12 permissions."""
        require(perm is not None, auth.PermissionNotGiven)
        require(perm.key and is_in_range(perm.key, perm.key, perm.range_end), auth.InvalidAuthMgmt)
        require(name in self.roles, auth.RoleNotFound)
        permissions = self.roles[name]
        same_key = [one for one in permissions if one.key == perm.key]
        if same_key and same_key[0].range_end == perm.range_end:
            permissions[permissions.index(same_key[0])] = perm
        else:
            self.roles[name] = sorted([*permissions, perm], key=lambda one: one.key)
        self.revision += 1

    def role_revoke_permission(self, role: str, key: bytes, range_end: bytes) -> None:
        require(role in self.roles, auth.RoleNotFound)
        kept = [one for one in self.roles[role] if one.key != key or one.range_end != range_end]
        require(kept != self.roles[role], auth.PermissionNotGranted)
        self.roles[role] = kept
        self.revision += 1


def decode_password(text: str) -> bytes:
    require("!" not in text, auth.NoPasswordUser)  # etcd's error for invalid base64
    return b64decode(text)
