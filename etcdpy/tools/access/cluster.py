"""Reads the accounts of a cluster, and turns changes into requests."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import compress
from typing import Any, Final

from etcdpy.client import rpcs
from etcdpy.client.errors import TEXT_UNREADABLE, AuthFailed, EtcdError, FailedPrecondition, PermissionDenied
from etcdpy.client.transport.retry import exceeds_limit
from etcdpy.net.tls.der import decode_pem
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.proto import auth_pb2 as auth
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.auth import ROOT
from etcdpy.tools.access.accounts import RIGHTS, RIGHTS_NAMES, Accounts, Change, Keys, name_label
from etcdpy.tools.access.plan import NoSafeOrder
lazy from etcdpy.client.settings import Settings
lazy from etcdpy.net.tls.identity import common_name
lazy from etcdpy.tools.client import ClusterClient

type Request = tuple[rpcs.UnaryRpc[Any, Any], Any]

# Maximum number of reads if other clients keep changing the accounts.
ATTEMPTS_MAX: Final = 3
# Each read of an account goes through the Raft log. Concurrent reads share one fsync, so they are faster.
CONCURRENT_READS: Final = 32
# The member computes a slow password hash for each login, so only a few run at once.
CONCURRENT_LOGINS: Final = 4
# `find_oversized_change` sends no test request below this size, because etcd logs each one as a failure.
PROBED_BYTES_MIN: Final = 512
# A member adds a password's hash to the request before it checks the size.
_HASH_BYTES: Final = 96
_NO_PASSWORD: Final = "password was given for no password user"
_NOT_UTF8: Final = (
    "the name of a user or role is not UTF-8; find it with `etcdctl user list` and `etcdctl role list`, and "
    "delete it through a member of etcd 3.5 or 3.6"
)


@dataclass(frozen=True, slots=True)
class Reading:
    """The accounts at one auth revision.

    Attributes:
        starts: how many stored permissions each role has with each start key, including duplicates.
    """

    accounts: Accounts
    status: pb.AuthStatusResponse
    starts: Counter[tuple[str, bytes]] = field(default_factory=Counter)

    def add_role(self, role: str, permissions: Iterable[auth.Permission]) -> None:
        granted = self.accounts.roles.setdefault(role, {})
        for permission in permissions:
            keys = Keys(permission.key, permission.range_end)
            self.starts[role, keys.key] += 1
            # etcd stores any number as a type. An unknown one allows nothing.
            if permission.permType in auth.Permission.Type.values():
                rights = RIGHTS[auth.Permission.Type.Name(permission.permType).lower()]
                granted[keys] = granted.get(keys, 0) | rights


def read_accounts(client: ClusterClient) -> Reading:
    """Read all users and roles at one auth revision. Raises CommandError or EtcdError."""
    for _ in range(ATTEMPTS_MAX):
        status = None
        try:
            status = client.try_call(rpcs.AUTH_STATUS, pb.AuthStatusRequest())
            reading = _read(client, status)
        except PermissionDenied:
            raise CommandError("permission denied: only the role root may read the accounts") from None
        except EtcdError as error:
            if error.text == TEXT_UNREADABLE:  # etcd sends the bytes of any name
                raise CommandError(_NOT_UTF8) from None
            # Otherwise a concurrent deletion caused the error, so read again.
            if status is None or is_current(client, status):
                raise
        else:
            if is_current(client, status):
                return reading
    raise CommandError("another client keeps changing the accounts; try again when it has finished")


def is_current(client: ClusterClient, status: pb.AuthStatusResponse) -> bool:
    """Return whether no account has changed since `status`. Raises EtcdError."""
    now = client.try_call(rpcs.AUTH_STATUS, pb.AuthStatusRequest())
    return (now.authRevision, now.enabled) == (status.authRevision, status.enabled)


def _read(client: ClusterClient, status: pb.AuthStatusResponse) -> Reading:
    def get_user(name: str) -> frozenset[str]:
        return frozenset(client.try_call(rpcs.USER_GET, pb.AuthUserGetRequest(name=name)).roles)

    def get_role(name: str) -> Sequence[auth.Permission]:
        return () if name == ROOT else client.try_call(rpcs.ROLE_GET, pb.AuthRoleGetRequest(role=name)).perm

    users = client.try_call(rpcs.USER_LIST, pb.AuthUserListRequest()).users
    roles = client.try_call(rpcs.ROLE_LIST, pb.AuthRoleListRequest()).roles
    reading = Reading(Accounts(), status)
    try:
        with ThreadPoolExecutor(CONCURRENT_READS) as pool:
            reading.accounts.users.update(zip(users, pool.map(get_user, users), strict=True))
            for role, permissions in zip(roles, pool.map(get_role, roles), strict=True):
                reading.add_role(role, permissions)
    except FailedPrecondition:
        # Etcdpy lists a name that is not UTF-8 with U+FFFD in it, and no account has that name.
        if "\ufffd" in "".join([*users, *roles]):
            raise CommandError(_NOT_UTF8) from None
        raise
    return reading


def find_other_passwords(client: ClusterClient, passwords: Mapping[str, str | None]) -> list[str]:
    """Return the users who cannot log in with these passwords. Needs authentication. Raises EtcdError.

    None means that the user must have no password. Raises CommandError if a user has to gain or lose one.
    """

    def differs(user: str) -> bool:
        password = passwords[user]
        is_wrong = False
        try:
            client.try_call(rpcs.AUTHENTICATE, pb.AuthenticateRequest(name=user, password=password or "-"))
        except AuthFailed:
            is_wrong = True
        except EtcdError as error:
            if not error.text.endswith(_NO_PASSWORD):
                raise
            if password is None:
                return False
            raise CommandError(
                f"the user {name_label(user)} was created without a password, and cannot get one; delete the "
                "user and apply again, or write no_password: true"
            ) from None
        if password is None:
            raise CommandError(
                f"the user {name_label(user)} has a password, and cannot lose it; delete the user and apply "
                "again, or remove no_password"
            )
        return is_wrong

    with ThreadPoolExecutor(CONCURRENT_LOGINS) as pool:
        return list(compress(passwords, pool.map(differs, passwords)))


def find_callers(settings: Settings, reading: Reading) -> set[str]:
    """Return the users that may be running this command: all administrators, if the login names none."""
    name = settings.user
    chain = settings.tls.load().cert if settings.tls else None
    if name is None and not settings.token and isinstance(chain, bytes):
        name = common_name(decode_pem(chain, "CERTIFICATE")[0])
    administrators = {user for user, roles in reading.accounts.users.items() if ROOT in roles}
    if name is not None and name in administrators:
        return {name}
    return administrators if reading.status.enabled else set()


def build_requests(
    reading: Reading, changes: Sequence[Change], passwords: Mapping[str, str]
) -> Iterator[list[Request]]:
    """Yield the requests of each change. Raises NoSafeOrder."""
    state = reading.accounts.copy()
    starts = reading.starts.copy()
    for change in changes:
        action, user, role, keys, _ = change
        if keys is None:
            state.apply(change)
            yield [_account_request(change, passwords.get(user))]
            continue
        granted = state.roles[role]
        starts[role, keys.key] += keys not in granted
        state.apply(change)
        if keys not in granted:
            yield [_revoke(role, keys)]
        elif action == "revoke" and starts[role, keys.key] > 1:
            yield _narrow(change, keys, granted)
        else:
            yield [_grant(role, keys, granted[keys])]


def find_oversized_change(
    client: ClusterClient, changes: Sequence[Change], requests: Sequence[list[Request]]
) -> Change | None:
    """Return the change with the largest request if a member would refuse its size. Raises EtcdError."""
    sizes = [
        max(request.ByteSize() + _HASH_BYTES * bool(getattr(request, "password", "")) for _, request in group)
        for group in requests
    ]
    size = max(sizes, default=0)
    if size < PROBED_BYTES_MIN:
        return None
    # Test the size with a harmless read of a role. It goes through Raft, so it has the size limit of a write.
    probe = pb.AuthRoleGetRequest(role="-" * size)
    probe.role = "-" * (2 * size - probe.ByteSize())
    try:
        client.try_call(rpcs.ROLE_GET, probe)
    except EtcdError as error:
        if exceeds_limit(error):
            return changes[sizes.index(size)]
        # FailedPrecondition only means that the probed role does not exist.
        if not isinstance(error, FailedPrecondition):
            raise
    return None


def _narrow(change: Change, keys: Keys, granted: Mapping[Keys, int]) -> list[Request]:
    """Return the requests that take one right from a permission whose start key is not unique in its role.

    A grant replaces only the first permission with its start key. So this one must be revoked and granted
    again, while other ranges cover the same keys.
    """
    role = change.role
    rights = granted[keys]
    second = keys.key + b"\0"
    if keys.end == second:
        cover = [Keys(keys.key)]
    else:
        cover = [Keys(keys.key, second), *([Keys(second, keys.end)] if keys.end else [])]
    cover = [part for part in cover if rights & ~granted.get(part, 0)]
    if any(part in granted for part in cover):
        raise NoSafeOrder(f"cannot revoke {change.label} without a gap; give the role a new name")
    return [
        *(_grant(role, part, rights) for part in cover),
        _revoke(role, keys),
        _grant(role, keys, rights),
        *(_revoke(role, part) for part in cover),
    ]


def _grant(role: str, keys: Keys, rights: int) -> Request:
    permission = auth.Permission(permType=RIGHTS_NAMES[rights].upper(), key=keys.key, range_end=keys.end)
    return rpcs.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)


def _revoke(role: str, keys: Keys) -> Request:
    request = pb.AuthRoleRevokePermissionRequest(role=role, key=keys.key, range_end=keys.end)
    return rpcs.ROLE_REVOKE_PERMISSION, request


def _account_request(change: Change, password: str | None) -> Request:
    action, user, role, *_ = change
    if action == "grant":
        return rpcs.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=user, role=role)
    if action == "revoke":
        return rpcs.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name=user, role=role)
    if action == "change":
        return rpcs.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name=user, password=password)
    if action == "create" and user:
        options = auth.UserAddOptions(no_password=password is None)
        return rpcs.USER_ADD, pb.AuthUserAddRequest(name=user, password=password, options=options)
    if action == "create":
        return rpcs.ROLE_ADD, pb.AuthRoleAddRequest(name=role)
    if user:
        return rpcs.USER_DELETE, pb.AuthUserDeleteRequest(name=user)
    return rpcs.ROLE_DELETE, pb.AuthRoleDeleteRequest(role=role)
