"""Limits how much users and roles may grow during a NOSPACE alarm.

etcd applies their changes regardless of the alarm, so all members must. They can be refused only before they
are proposed. Some are needed to end the alarm, such as the right to delete keys, so there is an allowance.
"""

from typing import Final

from etcdpy.server.apply.alarms import NOSPACE
from etcdpy.server.apply.requests import decode_body
from etcdpy.server.interfaces.errors import NoSpace
lazy from etcdpy.server.interfaces.proposals import Done, Result
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.state.auth import AuthInfo

ALLOWED_BYTES: Final = 1 << 20
_CHANGE_PASSWORD: Final = "auth_user_change_password"
_GROWING: Final = frozenset(
    ("auth_user_add", "auth_user_grant_role", "auth_role_add", "auth_role_grant_permission", _CHANGE_PASSWORD)
)


class AccountAllowance:
    """Measures the growth in the applied state, so that changes through other members count too."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._bytes_before_alarm = member.state.auth.size_bytes
        self._proposed_bytes = 0

    def tick(self) -> None:
        state = self._member.state
        if not state.alarms.active or not state.alarms.is_active(NOSPACE):
            self._bytes_before_alarm = state.auth.size_bytes

    def reserve(self, kind: str, data: bytes, info: AuthInfo, done: Done) -> Done:
        """Reserve room for a request. Return the callback to propose it with, which releases the room.

        Raises:
            NoSpace: the request would exceed the allowance.
        """
        state = self._member.state
        # Only an admin's request changes anything, and nobody else may use up the allowance.
        if kind not in _GROWING or not state.alarms.is_active(NOSPACE) or not state.auth.is_admin(info):
            return done
        growth = self._growth(kind, data)
        if growth <= 0:
            return done
        if state.auth.size_bytes - self._bytes_before_alarm + self._proposed_bytes + growth > ALLOWED_BYTES:
            raise NoSpace
        self._proposed_bytes += growth

        def release(result: Result) -> None:
            self._proposed_bytes -= growth
            done(result)

        return release

    def _growth(self, kind: str, data: bytes) -> int:
        """Return about how many bytes a request adds. Replacing a password usually adds none."""
        if kind != _CHANGE_PASSWORD:
            return len(data)
        request = decode_body(kind, data)
        hash_bytes = len(request.hashedPassword.rstrip("=")) * 3 // 4
        return hash_bytes - self._member.state.auth.password_bytes(request.name)
