"""The gRPC router: finds the method for an RPC's path and runs the checks that all methods share.

The checks run in etcd's order, so that an RPC with two problems gets the same status as in etcd: cluster
capabilities, learner status, damage, client version, presence of a leader. Each method does the rest.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from google.protobuf.message import DecodeError
from mypy_extensions import mypyc_attr

from etcdpy.api.rpc.grpc.backpressure import WRITE_BYTES_MAX, Backpressure, Need
from etcdpy.api.rpc.grpc.call import Call
from etcdpy.api.rpc.grpc.call_metrics import UNCOUNTED, CallMetrics
from etcdpy.api.rpc.grpc.errors import FAULTS, Unprocessed, to_rpc_error, unknown_path
from etcdpy.api.rpc.grpc.observation import Observation
from etcdpy.api.rpc.grpc.permissions import token_of
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.server.interfaces.errors import (
    Damaged,
    InvalidClientApiVersion,
    NoLeader,
    NotCapable,
    NotSupportedForLearner,
    Stopped,
)

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.errors import RpcError
    from etcdpy.api.rpc.grpc.member_view import MemberView, RoutedMember

# A stream that requires a leader is aborted after this many consecutive checks without a leader. The checks
# are one election timeout apart, so a single election does not abort the stream.
LEADERLESS_CHECKS_MAX: Final = 3
# Streams do not report their end to `TrackedStreams`, and many short ones can end between two checks. So it
# also drops its ended streams when it has grown to twice its size after the last cleanup, plus this number.
ENDED_STREAMS_MAX: Final = 256
# Looking at 100,000 streams would hold up all requests for 20 ms, so each check looks only at this many.
CHECKED_STREAMS_MAX: Final = 8192


class RpcType(Enum):
    """Whether the request and the response of a method are single messages or streams."""

    UNARY = auto()  # called with the request, responds with `reply`
    SERVER_STREAM = auto()  # called with the request, responds with `send` and `finish`
    BIDI_STREAM = auto()  # called when the headers arrive, receives requests in `on_message`

    @property
    def label(self) -> str:
        """Value of the label `grpc_type` in metrics."""
        return self.name.lower()

    @property
    def has_one_request(self) -> bool:
        """Whether the client sends exactly one message."""
        return self is not RpcType.BIDI_STREAM

    @property
    def has_one_response(self) -> bool:
        """Whether a successful call has exactly one response message."""
        return self is RpcType.UNARY


class OnLearner(Enum):
    """Whether a learner may serve a method. A read replica serves all methods."""

    NEVER = auto()
    ALWAYS = auto()
    IF_SERIALIZABLE = auto()  # if the RangeRequest is serializable


@dataclass(frozen=True, slots=True)
class Method:
    """A gRPC method. `handler` receives the call and the request, which is empty for a BIDI_STREAM.

    If `writes` is set, the RPC is delayed while its client has too many proposals in flight. Unless
    `while_damaged` is set, it is refused while the member cannot serve its data
    (`server.repair.damage_guard`).
    """

    path: str
    kind: RpcType
    handler: Callable[[Call, bytes], None]
    on_learner: OnLearner = OnLearner.NEVER
    writes: bool = False
    while_damaged: bool = False


Observe = Callable[[Method, Call, bytes], Observation | None]


class TrackedStreams:
    """The calls of streams, of which some may have ended."""

    def __init__(self) -> None:
        self.calls: list[Call] = []
        self._calls_max = ENDED_STREAMS_MAX

    def add(self, call: Call) -> None:
        self.calls.append(call)
        if len(self.calls) > self._calls_max:
            self.forget_ended()

    def forget_ended(self) -> None:
        self.calls = [call for call in self.calls if not call.closed]
        self._calls_max = 2 * len(self.calls) + ENDED_STREAMS_MAX

    def forget_some_ended(self) -> None:
        """Drop the ended streams among those that were looked at longest ago."""
        still_open = [call for call in self.calls[:CHECKED_STREAMS_MAX] if not call.closed]
        self.calls = self.calls[CHECKED_STREAMS_MAX:] + still_open
        self._calls_max = min(self._calls_max, 2 * len(self.calls) + ENDED_STREAMS_MAX)


class LeaderRequirement:
    """Ends streams with `hasleader` in their metadata when this member has had no leader for some time.

    A member that is cut off from its cluster receives no writes, so its watches would stay open and silent. A
    client sends `hasleader` to get an error instead, and can then try another member.
    """

    def __init__(self, member: RoutedMember) -> None:
        self._member = member
        self._streams = TrackedStreams()
        self._checks_without_leader = 0

    def add(self, call: Call) -> None:
        """Track a stream that requires a leader. It is dropped automatically after it ends."""
        self._streams.add(call)

    def forget_ended(self) -> None:
        self._streams.forget_ended()

    def check(self) -> None:
        """Abort the tracked streams if there is still no leader. Call this once per election timeout."""
        self._streams.forget_some_ended()
        if self._member.leader_id:
            self._checks_without_leader = 0
            return
        self._checks_without_leader += 1
        if self._checks_without_leader < LEADERLESS_CHECKS_MAX:
            return
        error = to_rpc_error(NoLeader())
        calls, self._streams.calls = self._streams.calls, []
        for call in calls:
            call.abort(error)


class DataStreams:
    """Ends the open streams of a member that can no longer serve its data, for example after damage.

    `Router.start` refuses only new calls. Without this class, a watch that began earlier would keep its
    client on this member.
    """

    def __init__(self, member: RoutedMember) -> None:
        self._member = member
        self._streams = TrackedStreams()

    def track(self, method: Method) -> Method:
        """Return the method, with a handler that registers its calls if they are streams of data."""
        if method.kind is RpcType.UNARY or method.while_damaged:
            return method
        return replace(method, handler=partial(self._start, method.handler))

    def _start(self, handler: Callable[[Call, bytes], None], call: Call, data: bytes) -> None:
        self._streams.add(call)
        handler(call, data)

    def forget_ended(self) -> None:
        self._streams.forget_ended()

    def check(self) -> None:
        """Forget the streams that have ended, and abort the others if the member refuses requests."""
        self._streams.forget_some_ended()
        refusal = self._member.guard.refusal
        if refusal is not None:
            for call in self._streams.calls:
                call.abort(to_rpc_error(refusal))


@mypyc_attr(allow_interpreted_subclasses=True)
class Router:
    """Dispatches RPCs to their methods by path.

    A transport calls `method` when the headers arrive, and `start` once the handler can be invoked.
    """

    def __init__(self, member: RoutedMember, methods: Iterable[Method]) -> None:
        self._member = member
        self.work = member.work
        self.backpressure = Backpressure(member.work, lambda: member.leader_id != 0)
        self.backpressure.guard = member.guard
        streams = DataStreams(member)
        self._streams = streams
        self._methods = {method.path: streams.track(method) for method in methods}
        self.metrics = CallMetrics(self._methods.values())
        self.clock: Callable[[], float] | None = None
        """The clock for timing RPCs. Set only for `--metrics=extensive` or the request log."""
        self.observe: Observe | None = None
        """Called with each new RPC and its request, if a log follows the RPCs."""
        self._services = frozenset(path[1:].rpartition("/")[0] for path in self._methods)
        self.leader_requirement = LeaderRequirement(member)
        self.checks: list[Callable[[], None]] = [self.leader_requirement.check, streams.check]
        """What `run_checks` calls."""

    def run_checks(self) -> None:
        """End or update the streams that depend on the member's condition. Call this per election timeout."""
        for check in self.checks:
            check()

    def forget_ended_streams(self) -> None:
        """Free the streams that have ended since the last check."""
        self._streams.forget_ended()
        self.leader_requirement.forget_ended()

    @property
    def sends_clients_away(self) -> bool:
        """Whether calls are refused in a way that ends their connections (`rpc.port.redirection`)."""
        guard = self._member.guard
        return isinstance(guard.refusal, Damaged) or guard.write_refusal is not None

    @property
    def paths(self) -> list[str]:
        return list(self._methods)

    def method(self, path: str) -> Method | None:
        """Return the method of a path, or None."""
        return self._methods.get(path)

    def unknown(self, path: str) -> RpcError:
        """Return the error for a path that matches no method."""
        return unknown_path(path, self._services)

    def start(self, method: Method, call: Call, data: bytes = b"") -> None:
        """Count the RPC, run the shared checks, and invoke its handler. Any request error fails the RPC."""
        member = self._member
        metadata = call.metadata
        counts = call.counts
        counts.started += 1
        counts.received_bytes += len(data)
        if self.clock is not None or self.observe is not None or self.backpressure.traffic is not None:
            self.follow(method, call, data)
        try:
            if not member.is_healthy_voter:
                self._check_member(method, data)
            version = metadata.get("client-api-version")
            if version is not None and not version.isascii():
                _check_utf8(version)
        except FAULTS as error:
            counts.refused += 1
            call.fail_with(error)
            return
        try:
            if metadata.get("hasleader") == "true":
                if not member.leader_id:
                    raise NoLeader
                if method.kind is not RpcType.UNARY:
                    self.leader_requirement.add(call)
            if metadata and member.state.auth.is_enabled and self._wait_for_token(method, call, data):
                return
            client = call.client
            # A write may have to wait, and `_handle_in_turn` decides that. But its access to the attribute
            # `method.writes` is slow. So it is called only if a wait is possible: other RPCs of the client
            # are waiting, its writes in flight have used up its share, or memory is short.
            if (
                client.waiting
                or client.write_bytes * client.shared.writers >= WRITE_BYTES_MAX
                or client.memory.used + client.shared.write_bytes >= client.shared.short_bytes
            ):
                self._handle_in_turn(method, call, data)
            else:
                method.handler(call, data)
        except FAULTS as error:
            _fail(method, call, data, error)

    def _check_member(self, method: Method, data: bytes) -> None:
        """Raise an error if this member does not serve the request."""
        member = self._member
        if not member.is_capable:
            raise NotCapable
        if member.is_removed:  # it runs for another second, but its peers accept nothing from it
            raise Unprocessed(Stopped(), ends_connection=True)
        if member.is_learner and not member.is_read_replica:
            _check_learner(method, data)
        if not member.state.damage.is_healthy and not method.while_damaged:
            self._check_not_aside(method)
            member.guard.check_serving()

    def follow(self, method: Method, call: Call, data: bytes) -> None:
        """Start to time, to observe and to count a call, as far as that is enabled."""
        if self.clock is not None:
            call.started_at = self.clock()
            call.request = data
        if self.observe is not None and call.observation is None:
            call.observation = self.observe(method, call, data)
        traffic = self.backpressure.traffic
        if traffic is not None and call.flow is None and method.kind is not RpcType.BIDI_STREAM:
            traffic.received(call, data)

    def _check_not_aside(self, method: Method) -> None:
        """Raise Unprocessed if this member has stepped aside, so that the client retries on another member.

        A member *steps aside* if its data is damaged or wrong, and a healthy member can serve instead. That
        can happen while a call waits, so this check is repeated after each wait.
        """
        member = self._member
        refusal = None if member.state.damage.is_healthy else member.guard.refusal
        if isinstance(refusal, Damaged) and not method.while_damaged:
            raise Unprocessed(refusal, ends_connection=True)

    def _handle_in_turn(self, method: Method, call: Call, data: bytes) -> None:
        if not method.writes or call.client.admits(Need.WRITE):
            method.handler(call, data)
        else:
            call.client.wait(call, Need.WRITE, len(data), partial(self._resume_write, method, call, data))

    def _resume_write(self, method: Method, call: Call, data: bytes) -> None:
        if call.metadata.get("hasleader") == "true" and not self._member.leader_id:
            raise NoLeader
        self._check_not_aside(method)
        method.handler(call, data)

    def _wait_for_token(self, method: Method, call: Call, data: bytes) -> bool:
        """Delay the RPC if this member may not have applied its token's login yet. Return True if delayed.

        The client may have logged in on a member that is further ahead. The login was committed before the
        client received the token, so this member will have applied it once a linearizable read is confirmed.
        Waiting for that confirmation also limits how long an invalid token can delay the RPC.
        """
        token = token_of(call)
        index = 0 if token is None else self._member.state.auth.required_index(token)
        if index <= self._member.applied_index:
            return False

        def start_call(failure: Exception | None) -> None:
            # If the confirmation failed, for example without a quorum, check the token against local state.
            if call.closed:
                return
            try:
                self._check_not_aside(method)
                self._handle_in_turn(method, call, data)
            except FAULTS as error:
                call.fail_with(error)
            call.resume_reading()

        if not method.kind.has_one_request:
            # The method has not set `on_message` yet, so a message that is delivered now would be lost.
            call.pause_reading()
        self._member.confirm_read(start_call)
        return True


def _fail(method: Method, call: Call, data: bytes, error: Exception) -> None:
    if isinstance(error, DecodeError) and method.kind is RpcType.UNARY:
        # As in etcd, a unary RPC whose request cannot be decoded is not counted in the metrics.
        call.counts.started -= 1
        call.counts.received_bytes -= len(data)
        call.counts = UNCOUNTED
    explained = call.client.shared.guard.explain(error)
    call.fail(to_rpc_error(explained, in_stream=method.kind is not RpcType.UNARY))


def _check_learner(method: Method, data: bytes) -> None:
    match method.on_learner:
        case OnLearner.ALWAYS:
            return
        case OnLearner.IF_SERIALIZABLE:
            if decode_request(RangeRequest, data).serializable:
                return
        case OnLearner.NEVER:
            pass
    raise NotSupportedForLearner


def _check_utf8(version: str) -> None:
    try:
        version.encode()
    except UnicodeEncodeError:
        raise InvalidClientApiVersion from None


class CallTracing(Protocol):
    """Wraps the client port's calls in spans. `etcdpy.operations.tracing` implements it."""

    def trace_method(self, method: Method) -> Method:
        """Return the method with a handler that records spans."""

    def make_router(self, member: MemberView, methods: Iterable[Method]) -> Router:
        """Return a router that starts a span for each sampled call."""
