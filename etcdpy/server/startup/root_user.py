"""Creates the root user of a new cluster, with the password given at startup, and enables auth.

This happens before the client port opens, so the cluster is never reachable without authentication. Every
founding member does it, and steps that another member has already done are not errors. An interrupted setup
is completed at the next startup. Nothing happens if the users were changed later or auth was disabled.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.errors import ServerError

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from etcdpy.server.member import Member
    from etcdpy.server.proposals import Result

    Hashed = Callable[[str | None, Exception | None], None]

ROOT = "root"
# The auth revision once the root user exists and has its role. Disabling auth raises the revision further.
REVISION_CREATED = 3


class RootUserSetup:
    """Creates the root user and enables auth."""

    def __init__(self, member: Member, hash_password: Callable[[str, Hashed], None], password: str) -> None:
        self._member = member
        self._hash_password = hash_password
        self._password = password
        self._done: Callable[[Exception | None], None] = lambda error: None

    def run(self, done: Callable[[Exception | None], None]) -> None:
        """Create the user if necessary. `done(None)` is called when nothing is left to do."""
        self._done = done
        if not self._is_needed():
            done(None)
            return
        try:
            self._hash_password(self._password, self._hashed)
        except ServerError as error:
            done(error)

    def _is_needed(self) -> bool:
        auth = self._member.state.auth
        return not auth.is_enabled and auth.revision <= REVISION_CREATED

    def _hashed(self, password_hash: str | None, error: Exception | None) -> None:
        if password_hash is None:
            self._done(error)
            return
        steps: list[tuple[str, Message]] = [
            ("auth_user_add", pb.AuthUserAddRequest(name=ROOT, hashedPassword=password_hash)),
            ("auth_user_grant_role", pb.AuthUserGrantRoleRequest(user=ROOT, role=ROOT)),
            ("auth_enable", pb.AuthEnableRequest()),
        ]
        self._propose(steps)

    def _propose(self, steps: list[tuple[str, Message]]) -> None:
        kind, request = steps[0]

        def applied(result: Result) -> None:
            if self._member.state.auth.is_enabled:
                self._member.log.info("authentication is enabled", user=ROOT)
                self._done(None)
            elif len(steps) > 1:
                # Ignore errors until the last step, because another founding member may have done this step
                # first.
                self._propose(steps[1:])
            else:
                self._done(result.error)

        self._member.propose_internal(kind, request, applied)
