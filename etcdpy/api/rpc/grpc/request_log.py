"""etcd's `request stats` line: for slow unary RPCs, and at the level `debug` for all of them.

Timing every RPC costs CPU time. Unlike etcd, a member therefore logs slow ones only if a threshold is set.
"""

import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from math import inf
from typing import Any, Final

from google.protobuf import text_encoding
from google.protobuf.message import Message

from etcdpy.api.rpc.grpc.errors import FAULTS
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.config.logs.logger import Level, Logger
from etcdpy.foundation.durations import duration_text
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.api.rpc.grpc.router import Router
lazy from etcdpy.config.settings import Config

# The default of --warning-unary-request-duration.
UNARY_WARNING_S: Final = 0.3
CONTENT_LENGTH_MAX: Final = 1024
UNKNOWN: Final = -1
# The RPCs whose requests are shown. Others may have passwords.
_KV: Final = "/etcdserverpb.KV/"
_SHOWN: Final[dict[str, tuple[type[Message], type[Message]]]] = {
    _KV + "Range": (pb.RangeRequest, pb.RangeResponse),
    _KV + "Put": (pb.PutRequest, pb.PutResponse),
    _KV + "DeleteRange": (pb.DeleteRangeRequest, pb.DeleteRangeResponse),
    _KV + "Txn": (pb.TxnRequest, pb.TxnResponse),
}


def log_requests(router: Router, config: Config, log: Logger, *, is_always_timed: bool = False) -> None:
    """Log slow RPCs if a threshold is set, and all RPCs at `debug`. Call this again if the level changes.

    Args:
        is_always_timed: whether the metrics need the duration of RPCs that are not logged.
    """
    threshold_s = config.warning_unary_request_duration_s
    if log.is_enabled_for(Level.DEBUG):
        logged_above_s = -inf
    elif threshold_s != UNARY_WARNING_S or config.is_set("warning-unary-request-duration"):
        logged_above_s = threshold_s
    else:
        logged_above_s = inf

    def write(call: Call, seconds: float) -> None:
        fields = _fields(call, seconds, router.backpressure.busiest_user([call]))
        if seconds > threshold_s:
            log.warn("request stats", **fields)
        else:
            log.debug("request stats", **fields)

    # Not the event loop's clock, which may stand still while a large response is built.
    router.clock = time.perf_counter if is_always_timed or logged_above_s < inf else None
    router.metrics.set_slow_call_warning(logged_above_s, write)


def _fields(call: Call, seconds: float, user: str) -> dict[str, object]:
    request_type, response_type = _SHOWN.get(call.path, (None, None))
    request = _decode(request_type, call.request)
    response = _decode(response_type, call.response)
    return {
        "start time": f"{datetime.now(UTC) - timedelta(seconds=seconds):%Y-%m-%dT%H:%M:%S.%fZ}",
        "time spent": duration_text(seconds),
        "remote": call.peer,
        "response type": call.path,
        "request count": _request_count(request, response),
        "request size": len(call.request),
        "response count": _response_count(response),
        "response size": call.response_bytes,
        "request content": "" if request is None else describe(request),
        **({"user": user[:CONTENT_LENGTH_MAX]} if user else {}),
    }


def _decode(message_type: type[Message] | None, data: bytes | None) -> Any:
    if message_type is None or data is None:
        return None
    try:
        return decode_request(message_type, data)
    except FAULTS:
        return None


def _request_count(request: Any, response: Any) -> int:
    if isinstance(response, pb.TxnResponse):
        return len(response.responses)
    return UNKNOWN if request is None else int(isinstance(request, pb.PutRequest))


def _response_count(response: Any) -> int:
    if isinstance(response, pb.RangeResponse):
        return response.count
    if isinstance(response, pb.DeleteRangeResponse):
        return response.deleted
    return UNKNOWN if response is None else 0


def describe(request: Message) -> str:
    """Return the start of a request in protobuf's text format, with the size of each value in its place."""
    text = ""
    for piece in _pieces(request):
        text += piece
        if len(text) > CONTENT_LENGTH_MAX:
            return text[:CONTENT_LENGTH_MAX] + "..."
    return text


def _pieces(message: Message) -> Iterator[str]:
    for field, value in message.ListFields():
        if field.name == "value":
            yield f"value_size:{len(value)} "
        elif isinstance(value, bytes):
            yield f'{field.name}:"{text_encoding.CEscape(value[:CONTENT_LENGTH_MAX], as_utf8=False)}" '
        elif field.message_type is not None:
            for part in [value] if isinstance(value, Message) else value:
                yield f"{field.name}:<"
                yield from _pieces(part)
                yield "> "
        else:
            named = None if field.enum_type is None else field.enum_type.values_by_number.get(value)
            yield f"{field.name}:{str(value).lower() if named is None else named.name} "
