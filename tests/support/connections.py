"""Looks into a connection of the client port."""


def open_calls(connection) -> int:
    """Return the number of running calls."""
    return 0 if connection.grpc is None else len(connection.grpc.calls)


def open_streams(connection) -> int:
    """Return the number of streams without a complete response."""
    return 0 if connection.grpc is None else connection.grpc.client.engine.open_streams
