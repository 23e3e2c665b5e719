"""Decides who may use `/v2/keys`.

Roles grant ranges of v3 keys only. So while authentication is enabled, v2 keys are for users with the role
root. A v2 client has no token: it sends its password with every request. Checking that takes about 50 ms of
a thread, so a password that has passed is remembered for as long as the user's stored hash stays the same.
"""

import hmac
import os
from base64 import b64decode
from collections.abc import Callable
from functools import partial

from etcdpy.api.callbacks import result_of
from etcdpy.api.rpc.grpc.errors import to_rpc_error
from etcdpy.api.rpc.http.gateway_call import GatewayCall
from etcdpy.api.v2.store.errors import V2Code, V2Error
from etcdpy.proto.rpc_pb2 import AuthenticateRequest
from etcdpy.state.auth import AuthError, Login
from etcdpy.state.auth.store import FIRST_REVISION, ROOT
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.net.http1.messages import Request
lazy from etcdpy.server.interfaces.proposals import Result


class KeyAccess:
    """Checks the Basic logins of v2 requests.

    Attributes:
        watches: the login of each open watch, by the function that ends it.
    """

    def __init__(self, member: MemberView) -> None:
        self._member = member
        self._is_open = member.config.v2_allow_anonymous
        self.watches: dict[Callable[[], None], Login] = {}
        # The last good login of each user, with a keyed digest in place of the password.
        self._known: dict[str, tuple[bytes, Login]] = {}
        self._digest_key = os.urandom(32)
        member.state.auth.on_withdrawal.append(self._end_withdrawn)

    def allows(self, login: Login) -> bool:
        """Return whether a login may use the keys now. The empty login is an anonymous client."""
        auth = self._member.state.auth
        if self._is_open or not auth.is_enabled:
            return True
        return auth.has_role(login.username, ROOT) and auth.accepts(login)

    async def log_in(self, request: Request, *, is_write: bool) -> Login:
        """Return the request's login, which is empty if its password is wrong, missing or not needed.

        Raises:
            V2Error: the cluster cannot be reached.
        """
        if self._is_open:
            return Login()
        # A v2 entry names no user, so nothing checks it when it is applied. A member that lags must therefore
        # catch up first, or it would accept a write after the right has gone.
        if is_write and self._member.state.auth.revision > FIRST_REVISION:
            _check_reached(await result_of(self._member.confirm_read))
        given = _parse_basic(request.headers.get("authorization", ""))
        if given is None or not self._member.state.auth.is_enabled:
            return Login()
        digest = hmac.digest(self._digest_key, given.password.encode(), "sha256")
        known_digest, login = self._known.get(given.name, (b"", Login()))
        if not (hmac.compare_digest(digest, known_digest) and self.allows(login)):
            login = await self._check_password(request, given)
            if login.username:
                self._known[given.name] = (digest, login)
        return login

    async def _check_password(self, request: Request, given: AuthenticateRequest) -> Login:
        """Log in as a v3 client does, so that both share the threads and the log of failed logins."""
        call = GatewayCall(request.path, {}, request.peer, None)
        call.connection = request.transport

        def start(done: Callable[[tuple[Login, Exception | None]], None]) -> None:
            self._member.authenticate(given, partial(finish, done), call)

        def finish(done: Callable[[tuple[Login, Exception | None]], None], result: Result) -> None:
            # Read the hash at once. By the time that this request resumes, the password may have changed.
            login = self._member.state.auth.login_of(given.name) if result.error is None else Login()
            done((login, result.error))

        try:
            login, error = await result_of(start)
        finally:
            call.cancel()  # takes the password out of the queue if the client has disconnected
        _check_reached(None if isinstance(error, AuthError) else error)
        return login

    def _end_withdrawn(self) -> None:
        self._known = {name: known for name, known in self._known.items() if self.allows(known[1])}
        withdrawn = {login for login in set(self.watches.values()) if not self.allows(login)}
        if withdrawn:
            for end, login in self.watches.items():
                if login in withdrawn:
                    end()


def _check_reached(error: Exception | None) -> None:
    if error is not None:
        raise V2Error(V2Code.RAFT_INTERNAL, to_rpc_error(error).message)


def _parse_basic(header: str) -> AuthenticateRequest | None:
    """Return the name and the password of an Authorization header, or None if it has no Basic login."""
    scheme, _, encoded = header.partition(" ")
    try:
        name, colon, password = b64decode(encoded).decode().partition(":")
    except ValueError:
        return None
    return AuthenticateRequest(name=name, password=password) if colon and scheme.lower() == "basic" else None
