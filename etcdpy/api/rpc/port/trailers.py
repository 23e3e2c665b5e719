"""Encodes the status of a failed gRPC call as HTTP/2 trailers."""

from typing import Final

from etcdpy.api.rpc.grpc.request_headers import percent_encode
from etcdpy.net.http2 import PreparedHeaders, prepare_headers

_PREPARED_FAILURES_MAX: Final = 512
_PREPARED_TEXT_MAX: Final = 256

_failures: Final[dict[tuple[int, str, bool], PreparedHeaders]] = {}


def failure_trailers(code: int, message: str, after_headers: bool) -> PreparedHeaders:
    """Return the trailers for an error status. The encoded trailers of common errors are cached."""
    key = (code, message, after_headers)
    prepared = _failures.get(key)
    if prepared is None:
        fields = [("grpc-status", str(int(code))), ("grpc-message", percent_encode(message))]
        if not after_headers:
            fields = [(":status", "200"), ("content-type", "application/grpc"), *fields]
        prepared = prepare_headers(fields)
        if len(message) <= _PREPARED_TEXT_MAX:
            if len(_failures) >= _PREPARED_FAILURES_MAX:
                _failures.clear()
            _failures[key] = prepared
    return prepared
