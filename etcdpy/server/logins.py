"""Logins and new passwords: bcrypt runs in a worker thread before anything is proposed.

So a password never gets into the log, and bcrypt, which is slow on purpose, does not block the event loop.
The user may be changed or removed while a password is being checked. If the stored hash differs when the
login has been applied, the login is repeated. Other changes do not count, so they cannot starve logins.

Passwords wait in a `CallerQueue` until a thread is free. Nothing is hashed or proposed for a caller that has
gone. The queue needs no limit of its own, because the client port limits the open calls.
"""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from etcdpy.auth import AuthError, AuthFailed, passwords
from etcdpy.proto.raft_internal_pb2 import InternalAuthenticateRequest
from etcdpy.server.caller_queue import CallerQueue
from etcdpy.server.proposals import Result
from etcdpy.text_input import BOM

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

    from etcdpy.proto import rpc_pb2 as pb
    from etcdpy.server.member import Member
    from etcdpy.server.platform import Worker
    from etcdpy.server.proposals import Done


class Caller(Protocol):
    """The call that waits for a password; see `rpc.grpc.call.Call`."""

    peer: str
    on_cancel: Callable[[], None] | None

    @property
    def closed(self) -> bool: ...

    @property
    def transport(self) -> object: ...


class Logins:
    """Checks and hashes passwords for one member, with at most `threads` jobs of `worker` at once."""

    def __init__(self, member: Member, worker: Worker, threads: int) -> None:
        self._member = member
        self._worker = worker
        self._free_threads = threads
        self._queue: CallerQueue[_Job] = CallerQueue(member.clock)
        # By connection: the number of its waiting jobs, and the user name that they are queued under.
        self._waiting: Counter[Hashable] = Counter()
        self._names: dict[Hashable, str] = {}

    def authenticate(self, request: pb.AuthenticateRequest, done: Done, caller: Caller | None = None) -> None:
        """Check a password and create a token. The response is an AuthenticateResponse.

        If the call of `caller` ends first, `done` may not be called.
        """

        def confirmed(error: Exception | None) -> None:
            if error is not None:
                done(Result(error=error))
            else:
                self._log_in(request, done, caller)

        self._member.confirm_read(confirmed)

    def hash_password(
        self,
        password: str,
        done: Callable[[str | None, Exception | None], None],
        caller: Caller | None = None,
    ) -> None:
        """Hash a new password. `done` receives the `hashedPassword` to propose instead of it.

        If the call of `caller` ends first, `done` is not called.

        Raises:
            PasswordTooLong: bcrypt would ignore the end of the password.
        """
        data = passwords.encode_password(password)
        cost = self._member.state.auth.bcrypt_cost
        self._add(_Job(lambda: passwords.encode_hash(passwords.hash_password(data, cost)), done, caller), "")

    def _log_in(
        self, request: pb.AuthenticateRequest, done: Done, caller: Caller | None, prefix: str = ""
    ) -> None:
        def compared(is_right: bool | None, error: Exception | None) -> None:
            if error is not None:
                done(Result(error=error))
            elif is_right:
                self._propose(request.name, applied, done)
            elif request.name == "root" and not prefix:
                # Earlier releases stored the password of root with the byte order mark of its file.
                self._log_in(request, done, caller, BOM)
            else:
                self._member.log.warn("invalid authentication was requested", user=request.name)
                done(Result(error=AuthFailed()))

        def applied(result: Result) -> None:
            if result.error is None and not self._has_hash(request.name, hashed):
                self._log_in(request, done, caller)
            else:
                done(result)

        try:
            hashed = self._member.state.auth.password_hash_of(request.name)
        except AuthError as refusal:
            done(Result(error=refusal))
            return
        compare = partial(passwords.password_matches, prefix + request.password, hashed)
        self._add(_Job(compare, compared, caller), request.name)

    def _has_hash(self, username: str, hashed: bytes) -> bool:
        try:
            return self._member.state.auth.password_hash_of(username) == hashed
        except AuthError:
            return False

    def _propose(self, username: str, applied: Done, done: Done) -> None:
        try:
            word = self._member.state.auth.tokens.new_token_prefix()
        except AuthError as refusal:
            done(Result(error=refusal))
            return
        login = InternalAuthenticateRequest(name=username, simple_token=word)
        self._member.propose("authenticate", login.SerializeToString(), applied)

    def _add(self, job: _Job, username: str) -> None:
        """Queue a job by address, user name and connection.

        The name is only a claim. All waiting jobs of a connection count for the first one's, so that neither
        many names nor many connections alone get a client more turns.
        """
        if job.is_abandoned:
            return
        host = ""
        if job.caller is not None:
            job.caller.on_cancel = partial(self._remove, job)
            host = _host_of(job.caller.peer)
        self._waiting[job.connection] += 1
        self._queue.add(job, host, self._names.setdefault(job.connection, username), job.connection)
        self._start_next()

    def _remove(self, job: _Job) -> None:
        self._queue.discard(job)
        if job.caller is not None:
            job.caller.on_cancel = None
        self._waiting[job.connection] -= 1
        if not self._waiting[job.connection]:
            del self._waiting[job.connection], self._names[job.connection]

    def _start_next(self) -> None:
        if self._free_threads and self._queue and not self._member.is_stopped:
            job = self._queue.take()
            self._remove(job)
            self._free_threads -= 1
            self._worker.run(job.compute, partial(self._finish, job))

    def _finish(self, job: _Job, value: object, error: Exception | None) -> None:
        self._free_threads += 1
        self._start_next()
        if not job.is_abandoned:
            job.done(value, error)


class _Job:
    """One run of bcrypt."""

    __slots__ = ("caller", "compute", "connection", "done")

    def __init__(
        self,
        compute: Callable[[], object],
        done: Callable[[Any, Exception | None], None],
        caller: Caller | None,
    ) -> None:
        self.compute = compute
        self.done = done
        self.caller = caller
        self.connection = None if caller is None else caller.transport or caller.peer

    @property
    def is_abandoned(self) -> bool:
        return self.caller is not None and self.caller.closed


def _host_of(peer: str) -> str:
    """Return an address without its port, which it need not have."""
    if peer.startswith("["):
        return peer[1:].partition("]")[0]
    return peer.partition(":")[0] if peer.count(":") == 1 else peer
