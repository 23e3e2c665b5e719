"""Provides tokens that the other members accept, for the users of this member's console.

Each member keeps its own table of simple tokens. It forgets a token when it restarts, and when the token
goes unused on that member for `--auth-token-ttl`. So the token of a user who works on this member is soon
valid only here. This member then logs the user in again, which creates a token on all members.

That token never leaves the members, and stands in only for a token that this member has just accepted. It
therefore cannot extend a session.
"""

import asyncio
from contextlib import suppress
from typing import Final

from etcdpy.proto.raft_internal_pb2 import InternalAuthenticateRequest
from etcdpy.proto.rpc_pb2 import AuthenticateResponse
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.server.interfaces.proposals import Result

# Beyond this, the oldest is dropped, and its user is logged in once more when needed.
TOKENS_MAX: Final = 256
# The page waits 5 s for a member's status. A login that takes longer still serves the next request.
LOGIN_S: Final = 2.0


class MemberTokens:
    """Maps the tokens of callers to those that are sent to other members. Callers must be logged in."""

    def __init__(self, member: MemberView) -> None:
        self._member = member
        self._renewed: dict[str | None, str] = {}

    def for_others(self, token: str | None) -> str | None:
        """Return the token to send in place of the caller's."""
        return self._renewed.get(token, token)

    async def renew(self, token: str | None) -> None:
        """Log the user of a simple token in again. Nothing happens for a JWT, or without a leader."""
        auth = self._member.state.auth
        session = None if token is None else auth.session_of(token)
        if session is None or not self._member.leader_id:
            return
        has_ended = asyncio.Event()

        def keep(result: Result) -> None:
            # A new password or the user's deletion may precede this login in the log. The login checks no
            # password, so it succeeds anyway, even for a new user with the same name.
            if isinstance(result.response, AuthenticateResponse) and not session.is_revoked:
                self._renewed[token] = result.response.token
                if len(self._renewed) > TOKENS_MAX:
                    del self._renewed[next(iter(self._renewed))]
            has_ended.set()

        login = InternalAuthenticateRequest(
            name=session.username, simple_token=auth.tokens.new_token_prefix()
        )
        self._member.propose("authenticate", login.SerializeToString(), keep)
        with suppress(TimeoutError):
            await asyncio.wait_for(has_ended.wait(), LOGIN_S)
