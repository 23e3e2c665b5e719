"""Ties a stream, or a Lock or Campaign that waits, to the login with which it began.

A client can send a token only at the start of an RPC. So such a call outlives its token, and ends with
UNAVAILABLE when its user is deleted or gets another password. The client then logs in again.

A Watch stream has to stop before the very next event, and has its own checks (`watch_rights`). A keep-alive
does nothing between its renewals, so each of those checks the login (`check_renewal`).
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Final

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.grpc.permissions import GATEWAY_MARK, LOGIN_ENDED, token_of
from etcdpy.api.rpc.grpc.router import CHECKED_STREAMS_MAX, ENDED_STREAMS_MAX, Method, RpcType
from etcdpy.state.auth import Login
from etcdpy.state.auth.errors import InvalidAuthToken
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.api.rpc.grpc.member_view import MemberView

STEP_CALLS_MAX: Final = 256
_WAITING: Final = ("/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign")
_UNTRACKED: Final = ("/etcdserverpb.Watch/", "/etcdserverpb.Lease/", "/grpc.health.")


class LongCalls:
    """The long calls of one member, with their logins."""

    def __init__(self, member: MemberView) -> None:
        self._member = member
        self._logins: dict[Call, Login] = {}
        self._calls_max = ENDED_STREAMS_MAX
        self._unchecked: list[tuple[Call, Login]] = []
        self._needs_pass = False
        self._is_running = False
        member.state.auth.on_withdrawal.append(self._start_pass)

    def track(self, method: Method) -> Method:
        """Return the method, with a handler that registers its calls if they can be long."""
        if method.path.startswith(_UNTRACKED) or (
            method.kind is RpcType.UNARY and method.path not in _WAITING
        ):
            return method
        return replace(method, handler=partial(self._start, method.handler))

    def _start(self, handler: Callable[[Call, bytes], None], call: Call, data: bytes) -> None:
        if self._member.state.auth.is_enabled and (login := self._identify(call)).username:
            self._logins[call] = login
            if len(self._logins) > self._calls_max:
                self.forget_ended(len(self._logins))
        handler(call, data)

    def _identify(self, call: Call) -> Login:
        """Return the caller's login. It is empty for bad credentials, which the method itself refuses."""
        auth = self._member.state.auth
        token = token_of(call)
        if token is None:
            uses_name = self._member.config.client_cert_auth and GATEWAY_MARK not in call.metadata
            name = call.certificate_name or ""
            return Login(name) if uses_name and auth.has_user(name) else Login()
        try:
            info = auth.identify(token)
        except InvalidAuthToken:
            return Login()
        login = auth.login_of(info.username)
        # `call.login` keeps identifying the caller after its token has expired. A JWT from an older auth
        # revision may have been issued before a password change, so it must not get the current login.
        if info.revision == auth.revision:
            call.login = login
        return login

    def forget_ended(self, count: int = CHECKED_STREAMS_MAX) -> None:
        """Free the ended calls among those that were looked at longest ago. They do not report their end."""
        for call in list(islice(self._logins, count)):
            login = self._logins.pop(call)
            if not call.closed:
                self._logins[call] = login
        self._calls_max = 2 * len(self._logins) + ENDED_STREAMS_MAX

    def _start_pass(self) -> None:
        self._needs_pass = True
        if self._logins and not self._is_running:
            self._is_running = True
            self._member.work.add(self._step)

    def _step(self) -> None:
        if not self._unchecked:
            self._needs_pass = False
            self._unchecked = list(self._logins.items())
        for _ in range(min(len(self._unchecked), STEP_CALLS_MAX)):
            call, login = self._unchecked.pop()
            if not self._member.state.auth.accepts(login):
                call.abort(RpcError(Code.UNAVAILABLE, LOGIN_ENDED))
        self._is_running = bool(self._unchecked) or self._needs_pass
        if self._is_running:
            self._member.work.add(self._step)
