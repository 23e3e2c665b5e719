"""The Top service (etcdpy.Top), an etcdpy extension that counts a member's traffic for a while."""

import asyncio
from collections.abc import Callable, Iterator
from heapq import nlargest
from itertools import islice
from typing import Final

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.grpc.permissions import auth_info, check_admin
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.request_keys import Prefixes
from etcdpy.api.rpc.grpc.router import Method, OnLearner, RpcType
from etcdpy.api.rpc.grpc.traffic import Traffic
from etcdpy.api.rpc.grpc.traffic_tables import Tables
from etcdpy.proto.load import REPORTED_ROWS_MAX, SUMS, TABLES, TOP, check_request
from etcdpy.proto.top_pb2 import TopRequest, TopResponse
from etcdpy.server.interfaces.scheduler import Lane
from etcdpy.state.auth import NO_USER
from etcdpy.state.auth.errors import PermissionDenied
from etcdpy.state.mvcc.watch.watcher import WatcherState
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.api.rpc.services.watch_rights import StreamRights

# Maximum concurrent Count RPCs. Each has its own tables, and slows all requests down a little.
COUNTS_MAX: Final = 8
# Streams and watchers that one step visits. That takes about a millisecond.
STEP_WATCHERS_MAX: Final = 1024


class Top:
    """Handles the Count RPC. It works without a quorum, and writes nothing to the log.

    Attributes:
        streams: the open Watch streams.
        paths: those of all methods of the port.
        running: the counts that have not ended.
    """

    def __init__(self, member: MemberView, streams: dict[StreamRights, None]) -> None:
        self.member = member
        self.streams = streams
        self.paths: list[str] = []
        self.running = 0

    def methods(self) -> list[Method]:
        return [Method(TOP, RpcType.UNARY, self.count, OnLearner.ALWAYS, while_damaged=True)]

    def count(self, call: Call, data: bytes) -> None:
        """Count for the requested time, and respond with the heaviest rows."""
        request = decode_request(TopRequest, data)
        check_admin(self.member, call)
        try:
            check_request(request)
        except ValueError as error:
            raise RpcError(Code.INVALID_ARGUMENT, f"etcdserver: {error}") from None
        if self.running >= COUNTS_MAX:
            raise RpcError(Code.FAILED_PRECONDITION, f"etcdserver: top is already running {COUNTS_MAX} times")
        _Count(self, call, request).start()


class _Count:
    """One Count RPC. It visits all watchers before and after it waits, to get their events in between."""

    def __init__(self, service: Top, call: Call, request: TopRequest) -> None:
        member = service.member
        self._service = service
        self._member = member
        self._call = call
        self._user = auth_info(member, call) if member.state.auth.is_enabled else NO_USER
        self._duration_s = request.duration_ms / 1000
        self._tables = Tables(Prefixes(request.separator, request.depth))
        self._traffic = call.client.shared.traffic or Traffic(member, service.paths)
        # The caller's user may be the one who floods the member, and our steps would queue behind that work.
        # So they get a scheduler lane of their own.
        self._lane = Lane()
        self._timer: asyncio.TimerHandle | None = None
        self._began_at = 0.0

    def start(self) -> None:
        self._service.running += 1
        self._call.client.shared.traffic = self._traffic
        self._call.on_cancel = self._stop
        self._run(self._visit_watchers(None), self._begin)

    def _run(self, visits: Iterator[None], done: Callable[[], None]) -> None:
        if self._call.closed:
            return
        if len(list(islice(visits, STEP_WATCHERS_MAX))) < STEP_WATCHERS_MAX:
            done()
        else:
            self._member.work.add(lambda: self._run(visits, done), self._lane)

    def _visit_watchers(self, ending: Tables | None) -> Iterator[None]:
        for stream in list(self._service.streams):
            yield
            for watcher in list(stream.watchers.values()):
                is_open = watcher.state is not WatcherState.CLOSED
                self._traffic.collect(stream.call, stream.account, watcher, ending if is_open else None)
                yield

    def _begin(self) -> None:
        self._traffic.counts.append(self._tables)
        self._began_at = self._member.clock()
        self._timer = asyncio.get_running_loop().call_later(
            self._duration_s, self._run, self._visit_watchers(self._tables), self._respond
        )

    def _respond(self) -> None:
        seconds = self._member.clock() - self._began_at
        self._stop()
        if self._member.state.auth.is_admin(self._user):  # the user may have lost the role in the meantime
            self._call.reply(_response(self._member.member_id, seconds, self._tables).SerializeToString())
        else:
            self._call.fail_with(PermissionDenied())

    def _stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._traffic.counts.remove(self._tables)
        self._service.running -= 1
        if not self._service.running:
            self._call.client.shared.traffic = None


def _response(member_id: int, seconds: float, tables: Tables) -> TopResponse:
    tables.add_flows()
    response = TopResponse(member_id=member_id, seconds=seconds)
    for name, fields in TABLES.items():
        rows = tables.by_name[name].rows.items()
        for names, sums in nlargest(REPORTED_ROWS_MAX, rows, key=lambda row: row[1].load):
            values = dict(zip(fields, map(_as_valid, names), strict=True))
            getattr(response, name).add(**values, **{field: getattr(sums, field) for field in SUMS})
    return response


def _as_valid(name: str | bytes) -> str | bytes:
    """Escape a text for protobuf, because a name in a certificate or a token need not be valid UTF-8."""
    return name.encode("utf-8", "backslashreplace").decode() if isinstance(name, str) else name
