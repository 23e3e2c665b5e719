"""etcd's `request stats` line: for slow unary RPCs, and at the level `debug` for all of them."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

from google.protobuf import text_encoding
from google.protobuf.message import Message

from etcdpy.api.rpc.grpc.errors import FAULTS
from etcdpy.api.rpc.grpc.observation import Observation
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.config.logs.logger import Level, timestamp
from etcdpy.foundation.durations import duration_text
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.errors import RpcError
    from etcdpy.api.rpc.grpc.router import Method, Observe
    from etcdpy.config.logs.logger import Logger
    from etcdpy.config.settings import Config
    from etcdpy.server.proposals import Done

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


def with_request_log(config: Config, log: Logger, observe: Observe | None) -> Observe | None:
    """Add the log to an observer. It is off unless it is asked for, because it must time every RPC."""
    threshold_s = config.warning_unary_request_duration_s
    is_set = threshold_s != UNARY_WARNING_S or config.is_set("warning-unary-request-duration")
    if not is_set and not log.is_enabled_for(Level.DEBUG):
        return observe

    def observe_and_time(method: Method, call: Call, data: bytes) -> Observation | None:
        other = None if observe is None else observe(method, call, data)
        if not method.kind.has_one_response:
            return other
        return _TimedCall(log, threshold_s, call, data, other or Observation())

    return observe_and_time


class _TimedCall(Observation):
    """Passes everything on to `other`, and logs the call when it ends."""

    def __init__(self, log: Logger, threshold_s: float, call: Call, data: bytes, other: Observation) -> None:
        self._log = log
        self._threshold_s = threshold_s
        self._path, self._remote = call.path, call.peer
        self._data = data
        self._other = other
        self._user = ""
        self._response: bytes | None = None
        self._response_bytes = 0
        self._start_time = timestamp()
        # Not the event loop's clock, which may stand still while a large response is built.
        self._started_at = time.perf_counter()

    def identified(self, user: str) -> None:
        self._user = user
        self._other.identified(user)

    def proposing(self, kind: str, data: bytes) -> Done | None:
        return self._other.proposing(kind, data)

    def watching(self, request: pb.WatchCreateRequest, refusal: RpcError | None) -> None:
        self._other.watching(request, refusal)

    def replying(self, size: int, message: bytes | None) -> None:
        self._response_bytes, self._response = size, message

    def ended(self, error: RpcError | None) -> None:
        self._other.ended(error)
        seconds = time.perf_counter() - self._started_at
        if seconds > self._threshold_s:
            self._log.warn("request stats", **self._fields(seconds))
        elif self._log.is_enabled_for(Level.DEBUG):
            self._log.debug("request stats", **self._fields(seconds))

    def _fields(self, seconds: float) -> dict[str, object]:
        request_type, response_type = _SHOWN.get(self._path, (None, None))
        request, response = _decode(request_type, self._data), _decode(response_type, self._response)
        return {
            "start time": self._start_time,
            "time spent": duration_text(seconds),
            "remote": self._remote,
            "response type": self._path,
            "request count": _request_count(request, response),
            "request size": len(self._data),
            "response count": _response_count(response),
            "response size": self._response_bytes,
            "request content": "" if request is None else describe(request),
            **({"user": self._user[:CONTENT_LENGTH_MAX]} if self._user else {}),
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
            for one in [value] if isinstance(value, Message) else value:
                yield f"{field.name}:<"
                yield from _pieces(one)
                yield "> "
        else:
            named = None if field.enum_type is None else field.enum_type.values_by_number.get(value)
            yield f"{field.name}:{str(value).lower() if named is None else named.name} "
