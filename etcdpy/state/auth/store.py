"""The replicated auth state (users, roles and permissions), and the permission checks.

Changes come from applied log entries and have the same result on every member. Each successful change, except
enabling auth, increments the *auth revision*. A request that was authorized at an older revision is refused
when it is applied, because its permission may have been revoked in the meantime.

The state is stored in three backend buckets in etcd's format: `auth` (enabled, revision), `authUsers` and
`authRoles`. It is also kept in memory, because every authenticated request needs it.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Permission, Role, User
from etcdpy.proto.names import decode_name, encode_name, printable_name
from etcdpy.state.auth import passwords
from etcdpy.state.auth.errors import (
    AuthFailed,
    AuthNotEnabled,
    AuthOldRevision,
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
    UserAlreadyExist,
    UserEmpty,
    UserNotFound,
)
from etcdpy.state.auth.permission_order import sort_permissions
from etcdpy.state.auth.ranges import TO_THE_END, KeyRanges, is_valid_range
from etcdpy.state.auth.rights import ranges_of, role_digest, user_digest
from etcdpy.state.auth.tokens import NO_USER, AuthInfo, Session, Tokens
from etcdpy.storage.backend import Bucket
lazy from etcdpy.state.cluster.membership import BucketWriter

ROOT: Final = "root"
"""The name of the admin user and of the role with all permissions. The user must exist while auth is on."""

_ROOT: Final = ROOT.encode()

ENABLED_KEY = b"authEnabled"
REVISION_KEY = b"authRevision"
FIRST_REVISION: Final = 1
_BEARER: Final = "Bearer "
# For a role with at least this many permissions, the key ranges are merged once and shared by its users.
SHARED_PERMISSIONS_MIN: Final = 32
_ROOT_PERMISSION = Permission(permType=Permission.READWRITE, range_end=TO_THE_END)


@dataclass(frozen=True, slots=True, eq=False)
class Account:
    """A user from its creation to its deletion. A later user with the same name has another `Account`."""

    username: str


class Login(NamedTuple):
    """A user who has been identified. Unlike a token, it never expires. The empty login is anonymous."""

    username: str = ""
    password_origin: bytes | None = None
    """Identifies the password at that time. None if a certificate has identified the user."""


class AuthStore:
    """All users and roles of a cluster.

    Args:
        replaced: the store that this one replaces, after a snapshot or a repair.

    Attributes:
        on_withdrawal: each is called after a change that may have taken a right away, before the next write.
        is_enabled: whether auth is enabled. While it is disabled, requests read no other auth state.
        revision: the auth revision. It starts at 1 and counts changes to users, roles and permissions.
        size_bytes: the total size of the stored users and roles.
        digest: a checksum of the users, their roles, the roles' rights and `is_enabled`, for comparisons.
            It omits password hashes, options and the revision, which can differ in data from etcd.
        tokens: the token provider. It is preserved when a snapshot replaces the store.
        visited: the number of users, roles and permissions visited, as a cost measure. The applier resets it.
    """

    def __init__(
        self,
        backend: BucketWriter,
        tokens: Tokens,
        *,
        bcrypt_cost: int = passwords.COST_DEFAULT,
        replaced: AuthStore | None = None,
    ) -> None:
        self._backend = backend
        self.tokens = tokens
        self.bcrypt_cost = passwords.effective_cost(bcrypt_cost)
        self.is_enabled = backend.get(Bucket.AUTH, ENABLED_KEY) == b"\x01"
        self.revision = int.from_bytes(backend.get(Bucket.AUTH, REVISION_KEY) or b"", "big")
        try:
            users = [User.FromString(value) for _, value in backend.items(Bucket.AUTH_USERS)]
            roles = [Role.FromString(value) for _, value in backend.items(Bucket.AUTH_ROLES)]
        except DecodeError as error:
            raise CorruptAuth(f"a user or a role cannot be decoded: {error}") from error
        self._logins: dict[str, Login] = {}  # each keep-alive stream needs one
        self._users = {decode_name(user.name): user for user in users}
        self._roles = {decode_name(role.name): role for role in roles}
        self._row_bytes = {(Bucket.AUTH_USERS, user.name): user.ByteSize() for user in users}
        self._row_bytes |= {(Bucket.AUTH_ROLES, role.name): role.ByteSize() for role in roles}
        self.size_bytes = sum(self._row_bytes.values())
        self._row_digests = {(Bucket.AUTH_USERS, user.name): user_digest(user) for user in users}
        self._row_digests |= {(Bucket.AUTH_ROLES, role.name): role_digest(role) for role in roles}
        self.digest = sum(self._row_digests.values()) + self.is_enabled
        self._admins = {name for name, user in self._users.items() if _ROOT in user.roles}
        # Caches of (readable, writable) key ranges: per user, and per large role.
        self._permitted: dict[str, tuple[KeyRanges, KeyRanges]] = {}
        self._shared: dict[bytes, tuple[KeyRanges, KeyRanges]] = {}
        self.visited = 0
        if self.revision == 0:
            self._increment_revision()
        if self.is_enabled:
            tokens.enable()
        self._accounts: dict[str, Account] = {}  # filled by `account_of`
        self.on_withdrawal: list[Callable[[], None]] = []
        if replaced is not None:
            self._take_over(replaced)

    def _take_over(self, replaced: AuthStore) -> None:
        """Keep the accounts and callbacks of the store before a snapshot."""
        for name, account in replaced._accounts.items():
            # The skipped entries may have deleted the user and created another. Only the password shows that.
            if self.login_of(name) == replaced.login_of(name):
                self._accounts[name] = account
        self.on_withdrawal = replaced.on_withdrawal
        self._report_withdrawal()

    # Authentication.

    def identify(self, token: str) -> AuthInfo:
        """Return the user of a token.

        Raises:
            InvalidAuthToken: the token is unknown or has expired, or the user's password has been changed.
        """
        info = self.tokens.identify(token.removeprefix(_BEARER), self.revision)
        if info is None:
            raise InvalidAuthToken
        if info.password_id:
            user = self._users.get(info.username)
            if user is not None and info.password_id != passwords.password_id(user.password):
                raise InvalidAuthToken
        return info

    def session_of(self, token: str) -> Session | None:
        """Return the session of a valid simple token, or None."""
        return self.tokens.session_of(token.removeprefix(_BEARER))

    def seconds_left(self, token: str) -> float | None:
        """Return how long a valid token lives without another use, or None if it never expires."""
        return self.tokens.seconds_left(token.removeprefix(_BEARER))

    def login_of(self, username: str) -> Login:
        """Return the login of a user whose password has just been checked. It is empty without the user."""
        login = self._logins.get(username)
        if login is None:
            if (user := self._users.get(username)) is None:
                return Login()
            login = Login(username, passwords.origin_of(user.password))
            self._logins[username] = login
        return login

    def accepts(self, login: Login) -> bool:
        """Return whether a login's user still exists and has the same password, or auth is disabled."""
        if login.password_origin is None:
            return not self.is_enabled or login.username in self._users
        return not self.is_enabled or login == self.login_of(login.username)

    def required_index(self, token: str) -> int:
        """Return the log index that has to be applied before `identify` can check the token, or 0."""
        return self.tokens.required_index(token.removeprefix(_BEARER))

    def end_sessions(self) -> None:
        """Invalidate all simple tokens, so that their clients log in again."""
        self.tokens.disable()
        if self.is_enabled:
            self.tokens.enable()

    def password_hash_of(self, username: str) -> bytes:
        """Return the hash against which a login's password must be checked.

        Raises:
            AuthNotEnabled, NoPasswordUser: the login is refused regardless of the password.
        """
        if not self.is_enabled:
            raise AuthNotEnabled
        user = self._users.get(username)
        if user is None:
            # Compare against a dummy hash, so that the response time does not reveal which users exist.
            return passwords.dummy_hash(self.bcrypt_cost)
        if user.options.no_password:
            raise NoPasswordUser
        return user.password

    def stored_password(self, username: str) -> bytes | None:
        """Return a user's password hash, or None if the user has the option `no_password`.

        Raises:
            UserNotFound: there is no such user.
        """
        user = self._user(username)
        return None if user.options.no_password else user.password

    def password_bytes(self, username: str) -> int:
        """Return the length of a user's password hash, or 0 if there is none."""
        user = self._users.get(username)
        return 0 if user is None else len(user.password)

    def authenticate(self, username: str, prefix: str, index: int) -> pb.AuthenticateResponse:
        """Create a token. The member that proposed the login has already verified the password."""
        if not self.is_enabled:
            raise AuthNotEnabled
        user = self._users.get(username)
        if user is None or user.options.no_password:
            raise AuthFailed
        password_id = passwords.password_id(user.password)
        token = self.tokens.assign(username, self.revision, prefix, index, password_id)
        return pb.AuthenticateResponse(token=token)

    # Authorization.

    def check_read(self, info: AuthInfo, key: bytes, range_end: bytes = b"") -> None:
        """Check that the user may read all keys of the range.

        Raises:
            UserEmpty, AuthOldRevision, PermissionDenied: the check failed.
        """
        if self.is_enabled:
            self._check_keys(info, key, range_end, 0)

    def check_write(self, info: AuthInfo, key: bytes, range_end: bytes = b"") -> None:
        """Check that the user may write all keys of the range. Raises the same errors as `check_read`."""
        if self.is_enabled:
            self._check_keys(info, key, range_end, 1)

    def account_of(self, username: str) -> Account:
        """Return the account of an existing user."""
        assert username in self._users, f"no user {username!r}"
        return self._accounts.setdefault(username, Account(username))

    def label_of(self, account: Account) -> str:
        """Return a text that is equal on all members for one name and password, and reveals neither."""
        user = self._users.get(account.username, User())
        return passwords.password_id(user.password + user.name)

    def may_read(self, account: Account, key: bytes, range_end: bytes) -> bool:
        """Return whether the account still exists and may read all keys of the range, or auth is disabled."""
        if not self.is_enabled:
            return True
        if self._accounts.get(account.username) is not account:
            return False
        permitted = self._permitted_ranges(AuthInfo(account.username, self.revision))
        return permitted is None or permitted[0].covers(key, range_end)

    def permitted_end(self, info: AuthInfo, key: bytes, *, writes: bool) -> bytes | None:
        """Check access to `key`, and return the end of a permitted range around it (None if it has no end).

        Raises the same errors as `check_read`.
        """
        permitted = self._permitted_ranges(info) if self.is_enabled else None
        if permitted is None:
            return None
        end = permitted[writes].end_at(key)
        if end is None:
            raise PermissionDenied
        return None if end[0] else end[1]

    def check_admin(self, info: AuthInfo) -> None:
        """Check that the user has the root role.

        Raises:
            UserEmpty, UserNotFound, PermissionDenied: the check failed.
        """
        if not self.is_enabled:
            return
        if not info.username:
            raise UserEmpty
        if info.username not in self._users:
            raise UserNotFound
        if info.username not in self._admins:
            raise PermissionDenied

    @property
    def root(self) -> AuthInfo:
        """The root user at the current auth revision, or `NO_USER` if auth is disabled."""
        return AuthInfo(ROOT, self.revision) if self.is_enabled else NO_USER

    def is_admin(self, info: AuthInfo) -> bool:
        """Return True if the user has the root role or if auth is disabled."""
        return not self.is_enabled or info.username in self._admins

    def has_user(self, username: str) -> bool:
        return username in self._users

    def has_role(self, username: str, role: str) -> bool:
        user = self._users.get(username)
        return user is not None and encode_name(role) in user.roles

    def _check_keys(self, info: AuthInfo, key: bytes, range_end: bytes, kind: int) -> None:
        permitted = self._permitted_ranges(info)
        if permitted is not None and not permitted[kind].covers(key, range_end):
            raise PermissionDenied

    def _permitted_ranges(self, info: AuthInfo) -> tuple[KeyRanges, KeyRanges] | None:
        """Return a user's (readable, writable) key ranges, or None if the user has the root role."""
        if info.revision == 0:
            raise UserEmpty
        if info.revision < self.revision:
            raise AuthOldRevision
        user = self._users.get(info.username)
        if user is None:
            raise PermissionDenied
        if info.username in self._admins:
            return None
        permitted = self._permitted.get(info.username)
        if permitted is None:
            permitted = self._permissions_of(user)
            self._permitted[info.username] = permitted
        return permitted

    def _permissions_of(self, user: User) -> tuple[KeyRanges, KeyRanges]:
        readable: list[tuple[bytes, bytes] | KeyRanges] = []
        writable: list[tuple[bytes, bytes] | KeyRanges] = []
        self.visited += len(user.roles)
        for name in user.roles:
            role = self._roles.get(decode_name(name))
            if role is None:
                continue
            if name not in self._shared:
                self.visited += len(role.keyPermission)
                reads, writes = ranges_of(role)
                if len(role.keyPermission) < SHARED_PERMISSIONS_MIN:
                    readable += reads
                    writable += writes
                    continue
                self._shared[name] = KeyRanges(reads), KeyRanges(writes)
            readable.append(self._shared[name][0])
            writable.append(self._shared[name][1])
        return KeyRanges(readable), KeyRanges(writable)

    # Enabling and disabling.

    def enable(self, request: pb.AuthEnableRequest) -> pb.AuthEnableResponse:
        if not self.is_enabled:
            root = self._users.get(ROOT)
            if root is None:
                raise RootUserNotExist
            if _ROOT not in root.roles:
                raise RootRoleNotExist
            self._backend.put(Bucket.AUTH, ENABLED_KEY, b"\x01")
            self.is_enabled = True
            self.digest += 1
            self.tokens.enable()
            self._report_withdrawal()
        return pb.AuthEnableResponse()

    def disable(self, request: pb.AuthDisableRequest) -> pb.AuthDisableResponse:
        """Disable auth. Users and roles are kept."""
        if self.is_enabled:
            self._backend.put(Bucket.AUTH, ENABLED_KEY, b"\x00")
            self._increment_revision()
            self.is_enabled = False
            self.digest -= 1
            self.tokens.disable()
        return pb.AuthDisableResponse()

    def status(self, request: pb.AuthStatusRequest) -> pb.AuthStatusResponse:
        """Return the auth revision and whether auth is enabled."""
        return pb.AuthStatusResponse(enabled=self.is_enabled, authRevision=self.revision)

    # Users.

    def user_add(self, request: pb.AuthUserAddRequest) -> pb.AuthUserAddResponse:
        """Create a user without roles."""
        if not request.name:
            raise UserEmpty
        if request.name in self._users:
            raise UserAlreadyExist
        user = User(name=encode_name(request.name), options=request.options)
        if not request.options.no_password:
            user.password = passwords.decode_hash(request.password, request.hashedPassword, self.bcrypt_cost)
        self._save_user(user)
        self._increment_revision()
        return pb.AuthUserAddResponse()

    def user_delete(self, request: pb.AuthUserDeleteRequest) -> pb.AuthUserDeleteResponse:
        """Delete a user and invalidate the user's tokens."""
        if self.is_enabled and request.name == ROOT:
            raise InvalidAuthMgmt
        self._user(request.name)
        del self._users[request.name]
        self._logins.pop(request.name, None)
        self._accounts.pop(request.name, None)
        self._admins.discard(request.name)
        self._permitted.pop(request.name, None)
        self._delete_row(Bucket.AUTH_USERS, encode_name(request.name))
        self._increment_revision()
        self.tokens.invalidate_user(request.name)
        self._report_withdrawal()
        return pb.AuthUserDeleteResponse()

    def user_change_password(
        self, request: pb.AuthUserChangePasswordRequest
    ) -> pb.AuthUserChangePasswordResponse:
        """Change the password of a user and invalidate the user's tokens.

        A user that was created with `no_password` stays without a password.
        """
        user = self._user(request.name)
        password = b""
        if not user.options.no_password:
            password = passwords.decode_hash(request.password, request.hashedPassword, self.bcrypt_cost)
        user.password = password
        self._save_user(user)
        self._increment_revision()
        self.tokens.invalidate_user(request.name)
        self._report_withdrawal()
        return pb.AuthUserChangePasswordResponse()

    def user_grant_role(self, request: pb.AuthUserGrantRoleRequest) -> pb.AuthUserGrantRoleResponse:
        """Grant a role to a user. The root role can be granted even if it has not been created yet."""
        user = self._user(request.user)
        if request.role != ROOT:
            self._role(request.role)
        role = encode_name(request.role)
        if role not in user.roles:
            user.roles.append(role)
            user.roles.sort()
            self._save_user(user)
            self._increment_revision()
        return pb.AuthUserGrantRoleResponse()

    def user_revoke_role(self, request: pb.AuthUserRevokeRoleRequest) -> pb.AuthUserRevokeRoleResponse:
        if self.is_enabled and request.name == ROOT and request.role == ROOT:
            raise InvalidAuthMgmt
        user = self._user(request.name)
        role = encode_name(request.role)
        if role not in user.roles:
            raise RoleNotGranted
        user.roles.remove(role)
        self._save_user(user)
        self._increment_revision()
        self._report_withdrawal()
        return pb.AuthUserRevokeRoleResponse()

    def user_get(self, request: pb.AuthUserGetRequest) -> pb.AuthUserGetResponse:
        """Return the roles of a user, sorted."""
        roles = map(decode_name, self._user(request.name).roles)
        return pb.AuthUserGetResponse(roles=map(printable_name, roles))

    def user_list(self, request: pb.AuthUserListRequest) -> pb.AuthUserListResponse:
        """Return the names of all users, sorted by their bytes."""
        self.visited += len(self._users)
        return pb.AuthUserListResponse(users=map(printable_name, sorted(self._users, key=encode_name)))

    # Roles.

    def role_add(self, request: pb.AuthRoleAddRequest) -> pb.AuthRoleAddResponse:
        """Create a role without permissions."""
        if not request.name:
            raise RoleEmpty
        if request.name in self._roles:
            raise RoleAlreadyExist
        self._save_role(Role(name=encode_name(request.name)))
        self._increment_revision()
        return pb.AuthRoleAddResponse()

    def role_delete(self, request: pb.AuthRoleDeleteRequest) -> pb.AuthRoleDeleteResponse:
        """Delete a role and revoke it from all users."""
        if self.is_enabled and request.role == ROOT:
            raise InvalidAuthMgmt
        self._role(request.role)
        role = encode_name(request.role)
        del self._roles[request.role]
        self._delete_row(Bucket.AUTH_ROLES, role)
        self._forget_ranges(role)
        self.visited += len(self._users)
        for user in self._users.values():
            if role in user.roles:
                user.roles.remove(role)
                self._save_user(user)
        self._increment_revision()
        self._report_withdrawal()
        return pb.AuthRoleDeleteResponse()

    def role_get(self, request: pb.AuthRoleGetRequest) -> pb.AuthRoleGetResponse:
        """Return the permissions of a role. The root role implicitly has all permissions."""
        role = self._role(request.role)
        permissions = [_ROOT_PERMISSION] if request.role == ROOT else role.keyPermission
        return pb.AuthRoleGetResponse(perm=permissions)

    def role_list(self, request: pb.AuthRoleListRequest) -> pb.AuthRoleListResponse:
        """Return the names of all roles, sorted by their bytes."""
        self.visited += len(self._roles)
        return pb.AuthRoleListResponse(roles=map(printable_name, sorted(self._roles, key=encode_name)))

    def role_grant_permission(
        self, request: pb.AuthRoleGrantPermissionRequest
    ) -> pb.AuthRoleGrantPermissionResponse:
        """Grant a permission to a role.

        An existing permission with the same range is replaced only if it is the first permission with that
        start key; otherwise both are kept. This quirk matches etcd, because all members must behave the same.
        """
        if not request.HasField("perm"):
            raise PermissionNotGiven
        given = request.perm
        if not is_valid_range(given.key, given.range_end):
            raise InvalidAuthMgmt
        role = self._role(request.name)
        first = next((permission for permission in role.keyPermission if permission.key == given.key), None)
        if first is not None and first.range_end == given.range_end:
            first.permType = given.permType
        else:
            first = None
            role = Role(name=role.name, keyPermission=sort_permissions([*role.keyPermission, given]))
        self._save_role(role)
        self._increment_revision()
        if first is not None:  # the replaced permission may have allowed more
            self._report_withdrawal()
        return pb.AuthRoleGrantPermissionResponse()

    def role_revoke_permission(
        self, request: pb.AuthRoleRevokePermissionRequest
    ) -> pb.AuthRoleRevokePermissionResponse:
        """Revoke a role's permissions for exactly this key range."""
        role = self._role(request.role)
        revoked = (request.key, request.range_end)
        kept = [granted for granted in role.keyPermission if (granted.key, granted.range_end) != revoked]
        if len(kept) == len(role.keyPermission):
            raise PermissionNotGranted
        self._save_role(Role(name=role.name, keyPermission=kept))
        self._increment_revision()
        self._report_withdrawal()
        return pb.AuthRoleRevokePermissionResponse()

    # Reading and writing the state.

    def _user(self, name: str) -> User:
        user = self._users.get(name)
        if user is None:
            raise UserNotFound
        self.visited += len(user.roles)
        return user

    def _role(self, name: str) -> Role:
        role = self._roles.get(name)
        if role is None:
            raise RoleNotFound
        self.visited += len(role.keyPermission)
        return role

    def _save_user(self, user: User) -> None:
        name = decode_name(user.name)
        row = user.SerializeToString(deterministic=True)
        # An edited message keeps every old value in its arena, so store a new one.
        self._users[name] = User.FromString(row)
        self._logins.pop(name, None)
        self._permitted.pop(name, None)
        if _ROOT in user.roles:
            self._admins.add(name)
        else:
            self._admins.discard(name)
        self._put_row(Bucket.AUTH_USERS, user.name, row, user_digest(user))

    def _save_role(self, role: Role) -> None:
        self._roles[decode_name(role.name)] = role
        self._forget_ranges(role.name)
        row = role.SerializeToString(deterministic=True)
        self._put_row(Bucket.AUTH_ROLES, role.name, row, role_digest(role))

    def _put_row(self, bucket: Bucket, name: bytes, row: bytes, digest: int) -> None:
        self.size_bytes += len(row) - self._row_bytes.get((bucket, name), 0)
        self._row_bytes[bucket, name] = len(row)
        self.digest += digest - self._row_digests.get((bucket, name), 0)
        self._row_digests[bucket, name] = digest
        self._backend.put(bucket, name, row)

    def _delete_row(self, bucket: Bucket, name: bytes) -> None:
        self.size_bytes -= self._row_bytes.pop((bucket, name), 0)
        self.digest -= self._row_digests.pop((bucket, name), 0)
        self._backend.delete(bucket, name)

    def _forget_ranges(self, role: bytes) -> None:
        self._shared.pop(role, None)
        self._permitted.clear()

    def _report_withdrawal(self) -> None:
        if self.is_enabled:
            for callback in self.on_withdrawal:
                callback()

    def _increment_revision(self) -> None:
        self.revision += 1
        self._backend.put(Bucket.AUTH, REVISION_KEY, self.revision.to_bytes(8, "big"))
