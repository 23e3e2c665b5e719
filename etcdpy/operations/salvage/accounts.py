"""Rebuilds damaged tables of users, roles and the authentication switch. In doubt, access is denied."""

from collections.abc import Mapping
from contextlib import suppress
from itertools import chain
from typing import Final

from etcdpy.operations.offline.stopped_member import MemoryBuckets
from etcdpy.operations.salvage.report import SalvageReport, quoted
from etcdpy.proto.auth_pb2 import Permission, Role, User, UserAddOptions
from etcdpy.state.auth import AuthError, AuthStore
from etcdpy.state.auth.store import ENABLED_KEY, FIRST_REVISION, REVISION_KEY, ROOT
from etcdpy.state.auth.tokens import NoTokens
from etcdpy.storage.backend import Backend, Bucket
lazy from etcdpy.operations.offline.new_member import MemberData
lazy from etcdpy.operations.salvage.log import Log
lazy from etcdpy.operations.salvage.small import SmallTable

BUCKETS: Final = (Bucket.AUTH, Bucket.AUTH_USERS, Bucket.AUTH_ROLES)
_ROOT: Final = ROOT.encode()
_ON = b"\x01"
_OFF = b"\x00"
# The switch's table has so few states that each can be compared with the digest, up to this auth revision.
_TRIED_REVISIONS: Final = 20_000
_ENABLED_IN_DOUBT: Final = "it is unknown whether authentication was enabled, so it is ENABLED now"


class Accounts:
    """What is in doubt about users and roles.

    Attributes:
        is_doubtful: whether a permission check may have another result than it had.
        is_damaged: whether one of the three tables could not be repaired.
        has_lost_changes: whether a change of users or roles in the log is lost, or may have been rejected.
        has_lost_switch: whether the log shows that authentication is on, although the state does not.
    """

    def __init__(self, report: SalvageReport) -> None:
        self._report = report
        self._suspect: set[Bucket] = set()
        self.is_damaged = False
        self.is_doubtful = False
        self.has_lost_changes = False
        self.has_lost_switch = False
        self.highest_revision = 0

    def rebuild(self, tables: Mapping[Bucket, SmallTable], log: Log, position: int) -> None:
        """Repair the damaged ones among the three tables as far as possible, before the log is replayed."""
        if all(tables[bucket].is_intact for bucket in BUCKETS):
            return
        for from_rows in (False, True):
            replayed = _replay_changes(tables if from_rows else {}, log, position)
            for bucket in BUCKETS:
                if not tables[bucket].is_intact:
                    tables[bucket].accept(dict(replayed.items(bucket)))
        switch = tables[Bucket.AUTH]
        users = tables[Bucket.AUTH_USERS]
        if not switch.is_intact and not _solve_switch(switch):
            self._guess_switch(switch, users, log, position)
        for bucket, name in ((Bucket.AUTH_USERS, "users"), (Bucket.AUTH_ROLES, "roles")):
            if not tables[bucket].is_intact:
                self._report.warn_of_loss(
                    f"the table of {name} is damaged: {name} may be lost, and the others cannot be verified"
                )
                if not tables[bucket].lacks_pages:
                    self._suspect.add(bucket)
        self.is_damaged = not all(tables[bucket].is_intact for bucket in BUCKETS)
        if switch.rows.get(ENABLED_KEY) == _ON:
            self.is_doubtful = self.is_damaged
            if not users.is_intact:
                users.rows[_ROOT] = _root_user(users.rows.get(_ROOT)).SerializeToString()

    def _guess_switch(self, switch: SmallTable, users: SmallTable, log: Log, position: int) -> None:
        is_on = switch.rows.get(ENABLED_KEY) == _ON or _ROOT in users.rows
        for kind, _, info in log.requests(position):
            is_on |= kind == "auth_enable" or bool(info.revision)
        is_on &= _ROOT in users.rows or not users.is_intact  # the switch needs the root user
        # With the lowest revision, no entry is rejected as too old.
        switch.rows = {REVISION_KEY: FIRST_REVISION.to_bytes(8)}
        if is_on:  # a stored "off" would count as a deliberate `auth disable`
            switch.rows[ENABLED_KEY] = _ON
            self._report.warn_of_loss(_ENABLED_IN_DOUBT)

    def finish(self, backend: Backend, root_hash: bytes | None, *, is_verified: bool) -> None:
        """Remove the grants that cannot be trusted, after the log has been replayed with them."""
        if self.has_lost_switch:
            backend.put(Bucket.AUTH, ENABLED_KEY, _ON)
            self._report.warn("authentication is ENABLED, because the log shows that it was")
        if self.has_lost_changes:
            self._report.warn("changes of users, passwords or roles in the log may be lost")
            self._suspect.add(Bucket.AUTH_USERS)
        if Bucket.AUTH_USERS in self._suspect:
            self._revoke_roles(backend)
        if Bucket.AUTH_ROLES in self._suspect:
            self._revoke_permissions(backend)
        if self._suspect or self.is_doubtful or root_hash:  # tokens of earlier revisions must not stay valid
            revision = int.from_bytes(backend.get(Bucket.AUTH, REVISION_KEY) or b"")
            backend.put(Bucket.AUTH, REVISION_KEY, (max(revision, self.highest_revision) + 1).to_bytes(8))
        is_on = backend.get(Bucket.AUTH, ENABLED_KEY) == _ON
        stored = backend.get(Bucket.AUTH_USERS, _ROOT)
        if not is_on and stored is not None and not is_verified:  # `auth enable` may be among the losses
            is_on = True
            self.is_doubtful = True
            backend.put(Bucket.AUTH, ENABLED_KEY, _ON)
            self._report.warn_of_loss(_ENABLED_IN_DOUBT)
        elif not is_on and self.is_damaged:
            self._report.warn_of_loss(
                "authentication is OFF, and it cannot be verified that it was off before"
            )
        if is_on or root_hash:
            self._keep_root(backend, stored, root_hash)

    def _keep_root(self, backend: Backend, stored: bytes | None, root_hash: bytes | None) -> None:
        root = _root_user(stored)
        if root_hash:
            root.password = root_hash
            root.options.no_password = False
            self._report.warn("the user root has the password from --root-password-file")
        elif not root.password and (self.is_doubtful or stored is None):
            self._report.warn(
                "the user root has no password. To set one, salvage again with --root-password-file"
            )
        if stored is None or User.FromString(stored) != root:
            backend.put(Bucket.AUTH_USERS, _ROOT, root.SerializeToString(deterministic=True))

    def _revoke_roles(self, backend: Backend) -> None:
        self._report.warn("passwords may be earlier ones: change them, also that of root")
        for name, value in list(backend.items(Bucket.AUTH_USERS)):
            user = User.FromString(value)
            if user.roles and name != _ROOT:
                roles = ", ".join(map(quoted, user.roles))
                self._report.warn(f"user {quoted(name)}: check these roles and grant them again: {roles}")
                del user.roles[:]
                backend.put(Bucket.AUTH_USERS, name, user.SerializeToString(deterministic=True))

    def _revoke_permissions(self, backend: Backend) -> None:
        for name, value in list(backend.items(Bucket.AUTH_ROLES)):
            if permissions := ", ".join(map(_describe, Role.FromString(value).keyPermission)):
                self._report.warn(
                    f"role {quoted(name)}: check these permissions and grant them again: {permissions}"
                )
                backend.put(Bucket.AUTH_ROLES, name, Role(name=name).SerializeToString())


def with_root_password(data: MemberData, root_hash: bytes) -> MemberData:
    """Give root a new password, and invalidate the tokens that were issued before."""
    users = dict(data.contents.items(Bucket.AUTH_USERS))
    root = _root_user(users.get(_ROOT))
    root.password = root_hash
    root.options.no_password = False
    users[_ROOT] = root.SerializeToString(deterministic=True)
    switch = dict(data.contents.items(Bucket.AUTH))
    switch[REVISION_KEY] = (int.from_bytes(switch.get(REVISION_KEY, b"")) + 1).to_bytes(8)
    return data.with_rows(Bucket.AUTH_USERS, users.items()).with_rows(Bucket.AUTH, switch.items())


def _describe(permission: Permission) -> str:
    kind = {Permission.READ: "read", Permission.WRITE: "write"}.get(permission.permType, "readwrite")
    end = f" to {quoted(permission.range_end)}" if permission.range_end else ""
    return f"{kind} {quoted(permission.key)}{end}"


def _root_user(stored: bytes | None) -> User:
    """Return the root user with the root role, which it has whenever authentication is on."""
    user = (
        User(name=_ROOT, options=UserAddOptions(no_password=True))
        if stored is None
        else User.FromString(stored)
    )
    if _ROOT not in user.roles:
        user.roles[:] = sorted([*user.roles, _ROOT])
    return user


def _replay_changes(tables: Mapping[Bucket, SmallTable], log: Log, position: int) -> MemoryBuckets:
    """Apply the log's changes of users and roles to these rows. Only a digest can confirm the result."""
    memory = MemoryBuckets()
    for bucket in set(BUCKETS).intersection(tables):
        for key, value in tables[bucket].rows.items():
            memory.put(bucket, key, value)
    store = AuthStore(memory, NoTokens())
    for kind, request, _ in log.requests(position):
        if kind.startswith("auth_"):
            with suppress(AuthError):
                getattr(store, kind.removeprefix("auth_"))(request)
    return memory


def _solve_switch(switch: SmallTable) -> bool:
    """Search for the switch and the auth revision that have the table's digest."""
    stored = int.from_bytes(switch.rows.get(REVISION_KEY, b""))
    return any(
        switch.accept({**enabled, REVISION_KEY: revision.to_bytes(8)})
        for enabled in ({ENABLED_KEY: _ON}, {ENABLED_KEY: _OFF}, {})
        for revision in chain((stored,), range(_TRIED_REVISIONS))
    )
