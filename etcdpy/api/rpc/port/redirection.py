"""Refuses `Unprocessed` calls over HTTP/2 in a way that lets their clients repeat them elsewhere.

etcd's Go client uses its endpoints in turn, and repeats no write after any status. Its gRPC library repeats a
call once after REFUSED_STREAM, on the next connection that is ready. Three steps keep that one retry away
from a member that has stepped aside:

1. GOAWAY takes the connection out of the client's rotation.
2. REFUSED_STREAM then triggers the retry.
3. The client reconnects at once, but the connection is not ready until the member has sent its preface.
   The member delays that by `PREFACE_DELAY_S`.

A stream reset cannot carry the cause. All other clients therefore get the status, with a trailer that allows
a retry.
"""

from typing import Final

from etcdpy.api.rpc.grpc.request_headers import percent_encode
from etcdpy.net.http2 import Engine, ErrorCode
from etcdpy.proto.unprocessed import UNPROCESSED_TRAILER
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.api.rpc.grpc.errors import Unprocessed

# Much longer than a busy client needs to start its retry, and well below the 1 s timeout of a health probe.
PREFACE_DELAY_S: Final = 0.3

# etcd's Go client repeats these calls after Unavailable, so they can have the status with the cause.
_REPEATED_PATHS: Final = frozenset(
    {"/etcdserverpb.KV/Range", "/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"}
)
_REPEATED_SERVICE: Final = "/etcdserverpb.Maintenance/"


def redirect(call: Call, stream_id: int, error: Unprocessed, engine: Engine, now: float) -> None:
    """Send the frames that refuse a call so that its client can repeat it at another member."""
    is_go = "grpc-go/" in call.metadata.get("user-agent", "")  # it appends its name to any user agent
    if is_go and error.ends_connection:
        engine.shutdown(now)
    if is_go and call.path not in _REPEATED_PATHS and not call.path.startswith(_REPEATED_SERVICE):
        engine.sender.reset_stream(stream_id, ErrorCode.REFUSED_STREAM)
        return
    fields = [
        (":status", "200"),
        ("content-type", "application/grpc"),
        ("grpc-status", str(int(error.code))),
        ("grpc-message", percent_encode(error.message)),
        UNPROCESSED_TRAILER,
    ]
    engine.sender.send_headers(stream_id, fields, end_stream=True)
