"""Logins and new passwords: bcrypt runs in a worker thread before anything is proposed.

So a password never gets into the log, and bcrypt, which is slow on purpose, does not block the event loop.
The user may be changed or removed while a password is being checked. If the auth revision has changed when
the login has been applied, the login is repeated.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

from etcdpy.auth import AuthError, AuthFailed, passwords
from etcdpy.proto.raft_internal_pb2 import InternalAuthenticateRequest
from etcdpy.server.errors import TooManyRequests
from etcdpy.server.proposals import Result
from etcdpy.text_input import BOM

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.proto import rpc_pb2 as pb
    from etcdpy.server.member import Member
    from etcdpy.server.platform import Worker
    from etcdpy.server.proposals import Done

T = TypeVar("T")

# Each password takes 50 ms of a processor, so clients time out long before this many have been checked.
WAITING_MAX = 1000


class Logins:
    """Checks and hashes passwords for one member."""

    def __init__(self, member: Member, worker: Worker) -> None:
        self._member = member
        self._worker = worker
        self._waiting = 0

    def authenticate(self, request: pb.AuthenticateRequest, done: Done) -> None:
        """Check a password and create a token. The response is an AuthenticateResponse."""

        def confirmed(error: Exception | None) -> None:
            if error is not None:
                done(Result(error=error))
            else:
                self._log_in(request.name, request.password, done)

        self._member.confirm_read(confirmed)

    def hash_password(self, password: str, done: Callable[[str | None, Exception | None], None]) -> None:
        """Hash a new password. `done` receives the `hashedPassword` to propose instead of it.

        Raises:
            PasswordTooLong: bcrypt would ignore the end of the password.
            TooManyRequests: too many passwords are waiting.
        """
        data = passwords.encode_password(password)
        cost = self._member.state.auth.bcrypt_cost
        self._run(lambda: passwords.encode_hash(passwords.hash_password(data, cost)), done)

    def _log_in(self, username: str, password: str, done: Done) -> None:
        auth = self._member.state.auth
        checked_revision = auth.revision

        def compared(is_right: bool | None, error: Exception | None) -> None:
            if error is None and not is_right:
                error = AuthFailed()
                self._member.log.warn("invalid authentication was requested", user=username)
            if error is not None:
                done(Result(error=error))
                return
            self._propose(username, applied, done)

        def applied(result: Result) -> None:
            if result.error is None and self._member.state.auth.revision != checked_revision:
                self._log_in(username, password, done)
                return
            done(result)

        try:
            hashed = auth.password_hash_of(username)
            self._run(lambda: _is_password(username, password, hashed), compared)
        except (AuthError, TooManyRequests) as refusal:
            done(Result(error=refusal))

    def _propose(self, username: str, applied: Done, done: Done) -> None:
        try:
            word = self._member.state.auth.tokens.new_token_prefix()
        except AuthError as refusal:
            done(Result(error=refusal))
            return
        login = InternalAuthenticateRequest(name=username, simple_token=word)
        self._member.propose("authenticate", login.SerializeToString(), applied)

    def _run(self, job: Callable[[], T], done: Callable[[T | None, Exception | None], None]) -> None:
        if self._waiting >= WAITING_MAX:
            raise TooManyRequests

        def finished(value: T | None, error: Exception | None) -> None:
            self._waiting -= 1
            done(value, error)

        self._waiting += 1
        self._worker.run(job, finished)


def _is_password(username: str, password: str, hashed: bytes) -> bool:
    """Compare a password. Earlier releases stored that of root with the byte order mark of its file."""
    if passwords.password_matches(password, hashed):
        return True
    return username == "root" and passwords.password_matches(BOM + password, hashed)
