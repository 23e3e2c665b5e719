"""Checks login passwords and hashes new passwords with bcrypt, in a worker thread, before proposing.

This keeps plaintext passwords out of the Raft log, and keeps the deliberately slow bcrypt off the event loop.

The user may be changed or removed while a password is being checked. If the stored hash has changed by the
time the login is applied, the login is retried. Other auth changes cause no retry, so they cannot starve
logins.

Passwords wait in a `CallerQueue` until a thread is free. Nothing is hashed or proposed for an RPC that has
already ended. The queue needs no size limit, because the client port limits the number of open RPCs.
"""

from collections import Counter
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

from etcdpy.foundation.addresses import host_of
from etcdpy.foundation.text_input import BOM
from etcdpy.proto.raft_internal_pb2 import InternalAuthenticateRequest
from etcdpy.server.interfaces.proposals import Done, Result, on_success
from etcdpy.server.requests.caller_queue import CallerQueue
from etcdpy.state.auth import AuthError, passwords
from etcdpy.state.auth.errors import AuthFailed
lazy from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.server.interfaces.platform import Worker
lazy from etcdpy.server.member.member import Member

type Hashed = Callable[[str | None, Exception | None], None]


class Caller(Protocol):
    """The RPC that waits for a bcrypt result; see `rpc.grpc.call.Call`."""

    peer: str
    on_cancel: Callable[[], None] | None

    @property
    def closed(self) -> bool: ...

    @property
    def transport(self) -> object: ...


class Logins:
    """Checks and hashes passwords for one member, running at most `threads` jobs on `worker` at once."""

    def __init__(self, member: Member, worker: Worker, threads: int) -> None:
        self._member = member
        self._worker = worker
        self._free_threads = threads
        self._queue: CallerQueue[_Job] = CallerQueue(member.clock)
        # Per connection: the number of queued jobs, and the user name that they are queued under.
        self._waiting: Counter[Hashable] = Counter()
        self._names: dict[Hashable, str] = {}

    def authenticate(self, request: pb.AuthenticateRequest, done: Done, caller: Caller | None = None) -> None:
        """Check a password and create a token. The response is an AuthenticateResponse.

        If the caller's RPC ends first, `done` might not be called.
        """
        self._member.confirm_read(on_success(partial(self._log_in, request, done, caller), done))

    def hash_password(
        self, password: str, done: Hashed, caller: Caller | None = None, find_old: Callable[[], bytes] = bytes
    ) -> None:
        """Hash a new password. `done` receives the `hashedPassword` to propose in its place.

        If the hash that `find_old` returns matches, the new one shows that, and ends no streams.
        If the caller's RPC ends first, `done` is not called.

        Raises:
            PasswordTooLong: bcrypt would ignore the end of the password.
        """
        data = passwords.encode_password(password)

        def add() -> None:
            compute = partial(passwords.hash_password, data, self._member.state.auth.bcrypt_cost, find_old())
            self._add(_Job(lambda: passwords.encode_hash(compute()), done, caller), "")

        self._member.confirm_read(lambda error: add() if error is None else done(None, error))

    def _log_in(
        self, request: pb.AuthenticateRequest, done: Done, caller: Caller | None, prefix: str = ""
    ) -> None:
        def refuse(error: AuthError) -> None:
            # Clients with a password also log in while authentication is off.
            if self._member.state.auth.is_enabled:
                self._member.failure_log.failed_login(request.name, "" if caller is None else caller.peer)
            done(Result(error=error))

        def compared(is_right: bool | None, error: Exception | None) -> None:
            if error is not None:
                done(Result(error=error))
            elif is_right:
                self._propose(request.name, applied, done)
            elif request.name == "root" and not prefix:
                # Earlier releases kept the password file's byte order mark in the root password.
                self._log_in(request, done, caller, BOM)
            else:
                refuse(AuthFailed())

        def applied(result: Result) -> None:
            if result.error is None and not self._has_hash(request.name, hashed):
                self._log_in(request, done, caller)
            else:
                done(result)

        try:
            hashed = self._member.state.auth.password_hash_of(request.name)
        except AuthError as refusal:
            refuse(refusal)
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

        The user name is unverified. All queued jobs of a connection are filed under the first job's name, so
        a client cannot get more turns just by using many names or many connections.
        """
        if job.is_abandoned:
            return
        host = ""
        if job.caller is not None:
            job.caller.on_cancel = partial(self._remove, job)
            host = host_of(job.caller.peer)
            job.connection = job.caller.transport or job.caller.peer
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


@dataclass(slots=True, eq=False)
class _Job:
    """One run of bcrypt."""

    compute: Callable[[], object]
    done: Callable[[Any, Exception | None], None]
    caller: Caller | None
    connection: Hashable = None

    @property
    def is_abandoned(self) -> bool:
        return self.caller is not None and self.caller.closed
