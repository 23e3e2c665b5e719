"""Log lines about users, roles, failed logins and rejected tokens.

Messages and field names are etcd's, so that alerts written for it work. Every member logs a change when it
applies it. No line has a password, a hash or a token.
"""

from collections.abc import Callable
from typing import Any, Final

from etcdpy.foundation.addresses import host_of
from etcdpy.foundation.redaction import hide_in_user
from etcdpy.foundation.repeats import Repeats
from etcdpy.proto.auth_pb2 import Permission
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.state.auth import AuthStore

NAME_LENGTH_MAX: Final = 1024
# Within a period, each address may cause this many lines about failures, and all together ten times as many.
FAILURE_LINES_MAX: Final = 5
FAILURE_PERIOD_S: Final = 10.0

# By the kind of request: the message, and the attribute of the request for each field.
_LINES: Final[dict[str, tuple[str, dict[str, str]]]] = {
    "auth_enable": ("enabled authentication", {}),
    "auth_disable": ("disabled authentication", {}),
    "auth_user_add": ("added a user", {"user_name": "name"}),
    "auth_user_delete": ("deleted a user", {"user_name": "name"}),
    "auth_user_change_password": ("changed a password of a user", {"user_name": "name"}),
    "auth_user_grant_role": ("granted a role to a user", {"user_name": "user", "added_role_name": "role"}),
    "auth_user_revoke_role": (
        "revoked a role from a user",
        {"user_name": "name", "revoked_role_name": "role"},
    ),
    "auth_role_add": ("created a role", {"role_name": "name"}),
    "auth_role_delete": ("deleted a role", {"role_name": "role"}),
    # etcd calls the role a user here.
    "auth_role_grant_permission": ("granted/updated a permission to a user", {"user_name": "name"}),
    "auth_role_revoke_permission": (
        "revoked a permission on range",
        {"role_name": "role", "key": "key", "range_end": "range_end"},
    ),
}
ACCOUNT_KINDS: Final = frozenset(_LINES)


def version_of(auth: AuthStore) -> tuple[int, bool]:
    """Return a value that every change of the accounts changes."""
    return auth.revision, auth.is_enabled


def log_change(log: Logger, kind: str, request: Any, acting_user: str) -> None:
    """Log an applied request of `ACCOUNT_KINDS`. There is no acting user while authentication is off."""
    message, attributes = _LINES[kind]
    fields = {field: getattr(request, attribute) for field, attribute in attributes.items()}
    if kind == "auth_role_grant_permission":
        given = request.perm
        fields |= {"permission_name": permission_name(given), "key": given.key, "range_end": given.range_end}
    fields["acting_user"] = acting_user
    log.info(message, **{field: value[:NAME_LENGTH_MAX] for field, value in fields.items()})


def permission_name(permission: Permission) -> str:
    """Return READ, WRITE or READWRITE, or the number of an unknown type."""
    kind = permission.permType
    return Permission.Type.Name(kind) if kind in Permission.Type.values() else str(kind)


class FailureLog:
    """Logs failed logins and rejected tokens at a limited rate. The next line counts those left out."""

    def __init__(self, log: Logger, clock: Callable[[], float]) -> None:
        self._log = log
        self._clock = clock
        self._repeats: Repeats[tuple[str, str]] = Repeats(FAILURE_LINES_MAX, 10 * FAILURE_LINES_MAX)
        self._period_ends_at = 0.0
        self._suppressed: dict[str, int] = {}

    def failed_login(self, user: str, remote: str) -> None:
        self._warn("invalid authentication was requested", remote, user=hide_in_user(user)[:NAME_LENGTH_MAX])

    def rejected_token(self, remote: str) -> None:
        self._warn("invalid auth token", remote)

    def _warn(self, message: str, remote: str, **fields: object) -> None:
        now = self._clock()
        if now >= self._period_ends_at:
            self._period_ends_at = now + FAILURE_PERIOD_S
            self._repeats.reset()
        if not self._repeats.admits((message, host_of(remote))):
            self._suppressed[message] = self._suppressed.get(message, 0) + 1
            return
        if message in self._suppressed:
            fields["suppressed_lines"] = self._suppressed.pop(message)
        self._log.warn(message, **fields, remote=remote)
