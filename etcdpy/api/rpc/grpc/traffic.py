"""Counts a member's requests for `etcdpyctl top`. The router and the transports report to it.

`Backpressure.traffic` is None unless somebody runs that command, and each place that reports tests it first.

A request counts when it starts, and its response when it is sent. So an overloaded member also counts the
requests that still wait, and the responses to those that have started before the count. On a stream of
requests, each message counts as one.

Looking up a flow for each watch event would slow the delivery down. So a watcher sums its own events, and
`services.top` collects these sums.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.call_metrics import UNCOUNTED
from etcdpy.api.rpc.grpc.errors import Code
from etcdpy.api.rpc.grpc.permissions import token_of
from etcdpy.proto.load import TOP
from etcdpy.state.auth import AuthError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.errors import RpcError
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.api.rpc.grpc.traffic_tables import Sums, Tables
    from etcdpy.state.auth import Account
    from etcdpy.state.mvcc.watch import Watcher

WATCH: Final = "/etcdserverpb.Watch/Watch"
KEEP_ALIVE: Final = "/etcdserverpb.Lease/LeaseKeepAlive"
# A client can send any path, so those that match no method share this name.
UNKNOWN_METHOD: Final = "(unknown)"
TOKENS_MAX: Final = 1024
NAME_LETTERS_MAX: Final = 256


class Traffic:
    """Adds what happens on the client port to the tables of all running counts."""

    def __init__(self, member: MemberView, paths: Iterable[str]) -> None:
        self._member = member
        self._paths = frozenset(paths)
        self._users: dict[str, str] = {}  # by valid token
        self.counts: list[Tables] = []

    def received(self, call: Call, data: bytes) -> None:
        """Count a request, or a message of a request stream. A Watch stream counts its own."""
        if call.path in (WATCH, TOP):
            return
        if call.path != KEEP_ALIVE:  # an idle stream must not keep its last message
            call.request = data
        for tables in self.counts:
            flow = self._flow(tables, call)
            flow.requests += 1
            flow.received_bytes += len(data)

    def sent(self, call: Call, size: int) -> None:
        """Count bytes of responses. A Watch stream counts its own."""
        if call.path not in (WATCH, TOP):
            for tables in self.counts:
                self._flow(tables, call).sent_bytes += size

    def ended(self, call: Call, error: RpcError | None, size: int) -> None:
        """Count the end of a call, whose response of `size` bytes has not been passed to `sent`."""
        has_started = call.flow is not None or call.counts is not UNCOUNTED
        if error is None or (has_started and error.code is Code.CANCELED):
            if size:
                self.sent(call, size)
            return
        # A stream of requests can be refused before its first message, and any call before the router.
        is_new = not has_started or (call.flow is None and call.path in (WATCH, KEEP_ALIVE))
        for tables in self.counts:
            flow = self._flow(tables, call)
            flow.requests += is_new
            flow.failures += 1

    def watch_requested(
        self, call: Call, account: Account | None, key: bytes, range_end: bytes, size: int, has_failed: bool
    ) -> None:
        """Count a message of a Watch stream. Only one that creates a watch has a key."""
        for tables in self.counts:
            flow = self._watch_flow(tables, call, account, key, range_end)
            flow.requests += 1
            flow.received_bytes += size
            flow.failures += has_failed

    def collect(self, call: Call, account: Account | None, watcher: Watcher, ending: Tables | None) -> None:
        """Take a watcher's sums. The count `ending` also counts the watcher itself."""
        for tables in self.counts:
            if watcher.counted_events or tables is ending:
                flow = self._watch_flow(tables, call, account, watcher.key, watcher.range_end)
                flow.events += watcher.counted_events
                flow.sent_bytes += watcher.counted_bytes
                flow.watchers += tables is ending
        watcher.counted_events = 0
        watcher.counted_bytes = 0

    def _watch_flow(
        self, tables: Tables, call: Call, account: Account | None, key: bytes, range_end: bytes
    ) -> Sums:
        # A Watch stream outlives its token.
        user = self._user(call) if account is None else account.username[:NAME_LETTERS_MAX]
        return tables.flow(user, call.peer, WATCH, tables.prefixes.of_range(key, range_end))

    def _flow(self, tables: Tables, call: Call) -> Sums:
        flow = call.flow
        if flow is None or flow.batch is not tables.batch:
            path = call.path if call.counts is not UNCOUNTED or call.path in self._paths else UNKNOWN_METHOD
            prefix = tables.prefixes.of_request(path, call.request)
            flow = tables.flow(self._user(call), call.peer, path, prefix)
            call.flow = flow
        return flow

    def _user(self, call: Call) -> str:
        """Return the user of the call's token, or without one the name in its certificate, or else ""."""
        token = token_of(call)
        if token is None:
            name = call.certificate_name
            return "" if name is None else name[:NAME_LETTERS_MAX]
        user = self._users.get(token)
        if user is None:
            auth = self._member.state.auth
            session = auth.session_of(token)  # `identify` would extend the lifetime of a simple token
            try:
                user = auth.identify(token).username if session is None else session.username
            except AuthError:
                return ""
            user = user[:NAME_LETTERS_MAX]
            if len(self._users) >= TOKENS_MAX:
                self._users.clear()
            self._users[token] = user
        return user
