"""Starts the spans of a member and exports them to an OpenTelemetry collector."""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from random import Random
from threading import Thread
from typing import Any
from urllib.parse import urlsplit

from opentelemetry.context import Context
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.sampling import ALWAYS_ON
from opentelemetry.trace import SpanKind, get_current_span, set_span_in_context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
lazy from opentelemetry.trace import Span

from etcdpy.api.rpc.grpc.errors import FAULTS, to_rpc_error
from etcdpy.api.rpc.grpc.router import Method, Router
from etcdpy.api.rpc.services.internal_calls import InternalCall
from etcdpy.config.validation import SAMPLING_RATE_MAX
from etcdpy.operations.tracing.calls import KeepAliveCall, ServerCall, TracedCall, WatchCall
from etcdpy.operations.tracing.operations import OPERATIONS
from etcdpy.proto.rpc_pb2 import LeaseGrantRequest
from etcdpy.server.interfaces.errors import (
    CallerCanceled,
    CallerDeadline,
    RequestTooLarge,
    Stopped,
    Timeout,
    TooManyRequests,
)
from etcdpy.state.auth import AuthError
from etcdpy.state.cluster.urls import is_loopback
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.config.settings import Config
lazy from etcdpy.server.interfaces.proposals import Done, Result
lazy from etcdpy.server.requests.member_api import MemberApi

# The instrumentation scopes that etcd 3.7 reports. Its RPC spans come from the otelgrpc library.
CALL_SCOPE = ("go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc", "0.68.0")
SCOPE = "go.etcd.io/etcd"
# How long shutdown waits for an unresponsive collector.
FLUSH_SECONDS_MAX = 2.0
# Errors that mean that this member did not apply the proposal.
NOT_APPLIED = (RequestTooLarge, TooManyRequests, Stopped, Timeout, CallerDeadline, CallerCanceled)
# Methods for which etcd authenticates the user while it creates the proposal.
IDENTIFIED_BY_PROPOSAL = ("/etcdserverpb.KV/", "/etcdserverpb.Auth/", "/etcdserverpb.Maintenance/Alarm")
COMPACT = "/etcdserverpb.KV/Compact"
NO_CONTEXT = Context()


class Tracing:
    """Traces the client RPCs of one member."""

    def __init__(self, config: Config) -> None:
        """Set up the exporter."""
        self._rate = config.distributed_tracing_sampling_rate / SAMPLING_RATE_MAX
        self._random = Random()
        attributes = {"service.name": config.distributed_tracing_service_name}
        if config.distributed_tracing_instance_id:
            attributes["service.instance.id"] = config.distributed_tracing_instance_id
        self._provider = TracerProvider(
            sampler=ALWAYS_ON,  # `start_call` does the sampling
            resource=OTELResourceDetector().detect().merge(Resource(attributes)),
            shutdown_on_exit=False,
        )
        self._exporter = _open_exporter(config.distributed_tracing_address)
        self._provider.add_span_processor(BatchSpanProcessor(self._exporter))
        self._call_tracer = self._provider.get_tracer(*CALL_SCOPE)
        self._tracer = self._provider.get_tracer(SCOPE)
        self._propagator = TraceContextTextMapPropagator()
        self._current: Span | None = None
        """The span of the operation that is currently being handled."""

    def attach(self, api: MemberApi) -> None:
        """Start tracing the proposals of `api`."""
        api.propose = partial(self._propose, api.propose)
        api.hash_password = partial(self._hash_password, api.hash_password)

    async def close(self) -> None:
        """Export the remaining spans, waiting at most `FLUSH_SECONDS_MAX`."""
        flush = Thread(target=self._provider.shutdown, daemon=True)
        flush.start()
        await asyncio.get_running_loop().run_in_executor(None, flush.join, FLUSH_SECONDS_MAX)
        if flush.is_alive():
            Thread(target=self._exporter.shutdown, daemon=True).start()  # may block on a running export

    def start_call(self, call: Call) -> Call:
        """Return the call to pass to the router, wrapped in a `ServerCall` if it is sampled.

        If the client sent a parent span, the parent's sampling decision applies. OpenTelemetry's samplers are
        not used, because running one takes as much CPU time as a Put.
        """
        context = NO_CONTEXT
        if "traceparent" in call.metadata:
            context = self._propagator.extract(call.metadata, context)
        parent = get_current_span(context).get_span_context()
        if not (parent.trace_flags.sampled if parent.is_valid else self._random.random() < self._rate):
            return call
        name = call.path[1:]
        attributes = {"rpc.method": name, "rpc.system.name": "grpc", **_server_address(call)}
        span = self._call_tracer.start_span(name, context, SpanKind.SERVER, attributes)
        return ServerCall(call, span)

    def start_span(self, parent: Span, name: str, attributes: dict[str, str | int | bool]) -> Span:
        return self._tracer.start_span(name, set_span_in_context(parent, NO_CONTEXT), attributes=attributes)

    # Method handlers.

    def make_router(self, member: MemberView, methods: Iterable[Method]) -> Router:
        """Return a router that traces its calls."""
        return TracedRouter(member, methods, self)

    def trace_method(self, method: Method) -> Method:
        """Wrap a method's handler so that it starts an operation span for sampled RPCs."""

        def handle(call: Call, data: bytes) -> None:
            caller = call
            while isinstance(caller, InternalCall):
                caller = caller.caller
            if isinstance(caller, TracedCall):
                self._handle(method, call, caller.span, data)
            else:
                method.handler(call, data)

        return replace(method, handler=handle)

    def _handle(self, method: Method, call: Call, span: Span, data: bytes) -> None:
        traced = self._trace_operation(call, span, data)
        if traced is not None:
            call = traced
            span = traced.span
        try:
            self._run(span, method.handler, call, data)
        except AuthError as error:
            # Only auth errors are traced here: etcd detects the other errors before it starts the operation.
            if method.path != COMPACT:
                if method.path.startswith(IDENTIFIED_BY_PROPOSAL):
                    _record_error(span, error)
                if traced is not None:
                    span.end()
            raise

    def _trace_operation(self, call: Call, parent: Span, data: bytes) -> TracedCall | None:
        """Wrap the call with an operation span. Return None if the method has no such span."""
        start_span = partial(self.start_span, parent)
        if call.path == "/etcdserverpb.Lease/LeaseKeepAlive":
            return KeepAliveCall(call, parent, start_span)
        if call.path == "/etcdserverpb.Watch/Watch":
            return WatchCall(call, parent, start_span)
        if call.path not in OPERATIONS:
            return None
        name, attributes_of = OPERATIONS[call.path]
        try:
            attributes = attributes_of(data)
        except FAULTS:
            return None  # the service will raise the same error
        return TracedCall(call, start_span(name, attributes))

    def _run(self, span: Span, function: Callable[..., None], *arguments: Any) -> None:
        """Call a function with `span` as the current span, so that proposals are attributed to `span`."""
        previous, self._current = self._current, span
        try:
            function(*arguments)
        finally:
            self._current = previous

    # Wrappers for `MemberApi` methods.

    def _propose(self, propose: Callable[..., None], kind: str, data: bytes, done: Done, *info: Any) -> None:
        span = self._current
        if span is None:
            propose(kind, data, done, *info)
            return
        has_failed = False

        def received(result: Result) -> None:
            nonlocal has_failed
            if not isinstance(result.error, NOT_APPLIED):
                span.add_event("Receive raft result")
            else:
                has_failed = True
                if kind != "compaction":  # as in etcd
                    _record_error(span, result.error)
            done(result)

        if kind == "lease_grant":  # the lease ID has been assigned by now
            span.set_attribute("id", LeaseGrantRequest.FromString(data).ID)
        propose(kind, data, received, *info)
        if not has_failed:  # a rejected request was never proposed
            span.add_event("Send raft proposal")

    def _hash_password(
        self, hash_password: Callable[..., None], password: str, done: Callable[..., None], *caller: object
    ) -> None:
        span = self._current
        hash_password(password, done if span is None else partial(self._run, span, done), *caller)


class TracedRouter(Router):
    """A router that starts a span for each sampled RPC, including rejected ones."""

    def __init__(self, member: MemberView, methods: Iterable[Method], tracing: Tracing) -> None:
        super().__init__(member, methods)
        self._tracing = tracing

    def start(self, method: Method, call: Call, data: bytes = b"") -> None:
        """Trace the call and pass it to its method."""
        self.follow(method, call, data)  # the original call ends, not the wrapper
        super().start(method, self._tracing.start_call(call), data)


def _record_error(span: Span, error: Exception) -> None:
    """Add an exception event to the span, with the same error type and message as in etcd."""
    kind = "context.deadlineExceededError" if isinstance(error, CallerDeadline) else "*errors.errorString"
    message = to_rpc_error(error).message
    if isinstance(error, AuthError):
        message = message.replace("etcdserver: ", "auth: ")
    span.add_event("exception", {"exception.type": kind, "exception.message": message})


def _server_address(call: Call) -> dict[str, str | int]:
    address = None if call.transport is None else call.transport.get_extra_info("sockname")
    if isinstance(address, tuple):
        return {"server.address": address[0], "server.port": address[1]}
    return {"server.address": str(address or "")}


def _open_exporter(address: str) -> OTLPSpanExporter:
    """Create the exporter. As in Go, `http_proxy` and `https_proxy` are ignored for loopback addresses."""
    try:
        host = urlsplit(address if "://" in address else f"//{address}").hostname or "localhost"
    except ValueError:
        host = ""
    options: Any = (("grpc.enable_http_proxy", int(not is_loopback(host))),)
    return OTLPSpanExporter(address, insecure=True, channel_options=options)
