"""An OTLP receiver: collects the spans that servers export, and shows them as text that can be compared."""

from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as service
from opentelemetry.proto.collector.trace.v1.trace_service_pb2_grpc import (
    TraceServiceServicer,
    add_TraceServiceServicer_to_server,
)
from opentelemetry.proto.trace.v1.trace_pb2 import ResourceSpans, ScopeSpans, Span, Status

if TYPE_CHECKING:
    from collections.abc import Iterable
    from types import TracebackType

    from opentelemetry.proto.common.v1.common_pb2 import KeyValue

SECONDS_MAX = 60.0


class SpanReceiver(TraceServiceServicer):  # type: ignore[misc]  # the generated class has no types
    """Listens on 127.0.0.1. A context manager."""

    def __init__(self) -> None:
        self._spans: list[tuple[Span, str]] = []
        """All spans, each with a text about its resource and its scope."""
        self._server = grpc.server(ThreadPoolExecutor(1))
        add_TraceServiceServicer_to_server(self, self._server)  # type: ignore[no-untyped-call]
        self.address = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"

    def Export(  # as in the generated class
        self, request: service.ExportTraceServiceRequest, context: grpc.ServicerContext
    ) -> service.ExportTraceServiceResponse:
        for resource in request.resource_spans:
            for scope in resource.scope_spans:
                self._spans += [(span, _origin(resource, scope)) for span in scope.spans]
        return service.ExportTraceServiceResponse()

    def traces(self) -> dict[int, str]:
        """Return the tree of spans of each trace, by trace id."""
        spans = sorted(self._spans, key=lambda each: each[0].start_time_unix_nano)
        ids = {span.span_id for span, _ in spans}
        texts: dict[int, str] = {}
        for span, origin in spans:
            if span.parent_span_id not in ids:
                trace = int.from_bytes(span.trace_id, "big")
                parent = f"remote parent {span.parent_span_id.hex()}" if span.parent_span_id else "no parent"
                texts[trace] = f"{texts.get(trace, '')}{parent}\n{_tree(span, origin, spans, '  ')}"
        return texts

    def __enter__(self) -> SpanReceiver:
        self._server.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._server.stop(None).wait(SECONDS_MAX)


def _origin(resource: ResourceSpans, scope: ScopeSpans) -> str:
    library = f"{scope.scope.name} {scope.scope.version}".rstrip()
    return f"scope {library}, resource {_attributes(resource.resource.attributes)}"


def _tree(span: Span, origin: str, spans: list[tuple[Span, str]], indent: str) -> str:
    """Return a span and its descendants, with one line for each fact."""
    lines = [f"{span.name} ({Span.SpanKind.Name(span.kind)})", f"  {origin}"]
    if span.trace_state:
        lines.append(f"  trace state {span.trace_state}")
    if span.status.code or span.status.message:
        lines.append(f"  status {Status.StatusCode.Name(span.status.code)}: {span.status.message}")
    lines += [f"  {line}" for line in _attributes(span.attributes).splitlines()]
    lines += [f"  event {event.name}: {_attributes(event.attributes)}" for event in span.events]
    text = "".join(f"{indent}{line}\n" for line in lines)
    children = [child for child in spans if child[0].parent_span_id == span.span_id]
    return text + "".join(_tree(*child, spans, indent + "    ") for child in children)


def _attributes(attributes: Iterable[KeyValue]) -> str:
    return ", ".join(sorted(f"{one.key}={_value(one)!r}" for one in attributes))


def _value(attribute: KeyValue) -> Any:
    return getattr(attribute.value, attribute.value.WhichOneof("value") or "string_value")
