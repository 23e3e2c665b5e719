"""Checks the permissions of a Watch stream: for each new watch, and again after a right was withdrawn.

A watch outlives its token, so its user's account and password are checked. If one fails, its whole stream
ends with UNAVAILABLE. A client then logs in again, resumes the permitted watches, and gets the reason for the
other one. Cancelling only that watch would not do: Go's client drops the reason of a cancellation, and a
client that has watched since before `auth enable` needs a new stream to send a token.

Checking 100,000 watches takes too long for one step, and the next entry may already write a secret. So a
withdrawal only increments a counter. `RightsChecks` then visits the streams in steps. Until it has finished a
stream, that stream checks each watcher before it sends it an event.
"""

import asyncio
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.errors import Code, RpcError, to_rpc_error
from etcdpy.api.rpc.grpc.permissions import auth_info, token_of
from etcdpy.server.interfaces.scheduler import Lane
from etcdpy.state.auth import AuthError
from etcdpy.state.auth.errors import AuthOldRevision, InvalidAuthToken, PermissionDenied, UserEmpty
from etcdpy.state.mvcc.watch.watcher import WatcherState

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.state.auth import Account, Login
    from etcdpy.state.auth.tokens import Session
    from etcdpy.state.mvcc.watch.watcher import Watcher

# The watchers that one step checks or cancels. That takes 1 to 2 ms.
STEP_WATCHERS_MAX: Final = 256
# `auth apply` can withdraw one right after the other. A pass for each would take quadratic time, so many
# streams get a rest between two passes, which is about 20 times as long as a pass.
RESTING_STREAMS_MIN: Final = 64
REST_S_PER_STREAM: Final = 0.000_3
REST_S_MAX: Final = 1.0
# The text must not name a token's error. A client without a password would treat that as permanent.
WITHDRAWN: Final = "etcdserver: the permission for a watch has been withdrawn"
_NEVER: Final = -1


class RightsChecks:
    """Checks all open streams of one Watch service after each withdrawal of a right.

    Attributes:
        withdrawals: the number of changes to the accounts that may have taken a right away.
        streams: the open streams, as an ordered set.
        lane: the scheduler's queue for the steps that check or cancel watchers.
    """

    def __init__(self, member: MemberView) -> None:
        self._work = member.work
        self.withdrawals = 0
        self.streams: dict[StreamRights, None] = {}
        self.lane = Lane()
        self._unvisited: list[StreamRights] = []
        self._pass_began_at = 0
        self._is_running = False
        member.state.auth.on_withdrawal.append(self._count_withdrawal)

    def _count_withdrawal(self) -> None:
        self.withdrawals += 1
        if not self._is_running:
            self._is_running = True
            self._work.add(self._step, self.lane)

    def _step(self) -> None:
        # A withdrawal does not restart a pass, or a series of them could keep it from the last streams.
        if not self._unvisited:
            self._pass_began_at = self.withdrawals
            self._unvisited = list(self.streams)
        if self._unvisited and not self._unvisited[-1].check_step():
            self._unvisited.pop()
        if self._unvisited or len(self.streams) < RESTING_STREAMS_MIN:
            self._go_on()
        else:
            rest_s = min(len(self.streams) * REST_S_PER_STREAM, REST_S_MAX)
            asyncio.get_running_loop().call_later(rest_s, self._go_on)

    def _go_on(self) -> None:
        self._is_running = bool(self._unvisited) or self._pass_began_at != self.withdrawals
        if self._is_running:
            self._work.add(self._step, self.lane)


class StreamRights:
    """The user of one Watch stream, and whether that user may still read what the stream watches.

    Args:
        watchers: the stream's own table of its watchers.

    Attributes:
        checked_at: the count of withdrawals at which all watchers were permitted. While it is not the current
            count, the stream must call `allows` before each delivery.
        account: the user, or None if no watch has been checked with authentication enabled.
    """

    def __init__(
        self, member: MemberView, call: Call, checks: RightsChecks, watchers: dict[int, Watcher]
    ) -> None:
        self._member = member
        self.call = call
        self._checks = checks
        self.watchers = watchers
        self.checked_at = checks.withdrawals
        self.account: Account | None = None
        self._session: Session | None = None
        self._login: Login | None = None  # None if the stream has no token
        self._has_ended = False
        self._unchecked: list[Watcher] = []
        self._check_began_at = 0
        self._find_session()
        checks.streams[self] = None

    def _find_session(self) -> None:
        """Find the session of the stream's simple token, which does not expire with the token.

        A simple token expires after its TTL, but a client can send a token only when it opens a stream.
        Without the session, a long-lived stream could no longer create watches.
        """
        token = token_of(self.call)
        if self._session is None and token is not None:
            self._session = self._member.state.auth.session_of(token)

    def admit(self, key: bytes, range_end: bytes) -> RpcError | None:
        """Check a new watch with the stream's token or certificate. Return etcd's error if it is refused."""
        auth = self._member.state.auth
        if not auth.is_enabled:
            return None
        # Without a quorum, a stream can start before this member has applied its login. It has then found no
        # session, so look again.
        self._find_session()
        try:
            info = auth_info(self._member, self.call, self._session)
            # An empty key means the smallest key. Pass `range_end` exactly as the client sent it: an
            # open-ended range must not be checked as a single key (CVE-2026-73499).
            auth.check_read(info, key or b"\0", range_end)
        except (InvalidAuthToken, AuthOldRevision, UserEmpty) as error:
            return to_rpc_error(error)
        except AuthError:
            return to_rpc_error(PermissionDenied())
        # A certificate also fits a later user of the same name, who must not inherit the open watches.
        if self.account is None or not self.watchers:
            self.account = auth.account_of(info.username)
            self._login = None if token_of(self.call) is None else auth.login_of(info.username)
        return None

    def allows(self, watcher: Watcher) -> bool:
        """Return whether an open watcher may get events. After one refusal, none may, and the stream ends."""
        if not self._has_ended:
            if self.account is None:
                self._has_ended = self.admit(watcher.key, watcher.range_end) is not None
            else:
                auth = self._member.state.auth
                is_logged_in = self._login is None or auth.accepts(self._login)
                self._has_ended = not (
                    is_logged_in and auth.may_read(self.account, watcher.key, watcher.range_end)
                )
        return not self._has_ended

    def check_step(self) -> bool:
        """Check some watchers, and end the stream if one is not permitted. Return whether more are left."""
        unchecked = self._unchecked
        if not unchecked:
            self._check_began_at = self._checks.withdrawals
            unchecked.extend(self.watchers.values())
        for _ in range(min(len(unchecked), STEP_WATCHERS_MAX)):
            watcher = unchecked.pop()
            if watcher.state is not WatcherState.CLOSED and not self.allows(watcher):
                break
        if self._has_ended:
            unchecked.clear()
            self.call.abort(RpcError(Code.UNAVAILABLE, WITHDRAWN))
        elif not unchecked:
            self.checked_at = self._check_began_at
        return bool(unchecked)

    def close(self) -> None:
        """Allow no more events, because the stream has ended."""
        self._has_ended = True
        self.checked_at = _NEVER
        self._checks.streams.pop(self, None)
