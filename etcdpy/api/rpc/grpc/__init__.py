"""gRPC on top of the HTTP/2 engine: calls, routing, metadata, permissions, errors and call metrics."""
