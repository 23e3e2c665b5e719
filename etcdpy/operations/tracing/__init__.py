"""Distributed tracing with OpenTelemetry. Imported only with `--enable-distributed-tracing`.

Spans, attributes and events match etcd's. Services and transports contain no tracing code. Instead, `Tracing`
wraps each method handler and each sampled call in an object with the same interface.

    tracing     sampling, and export to the collector (read this first)
    operations  the child span of each operation, and its attributes
    calls       the wrappers that end the spans
"""
