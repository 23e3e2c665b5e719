"""Decodes client requests, and re-encodes them in canonical form for other members.

Protobuf allows many encodings of one message, and etcd releases interpret unusual ones differently. In 3.5
and 3.6, a present but empty `range_end` means "all following keys", and a field with the wrong wire type
crashes the member. A client's bytes are therefore not forwarded as they are. The *canonical* form of a
request is what protobuf serializes after parsing it and discarding unknown fields at every depth. All
releases interpret that form identically. Only the fast path (`proto.wire.fast_requests`) skips re-encoding,
because it accepts nothing but canonical requests.
"""

from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from etcdpy.proto.rpc_pb2 import TxnRequest
from etcdpy.proto.wire.rewriter import Rewriter
from etcdpy.server.interfaces.errors import TxnTooDeep

if TYPE_CHECKING:
    from google.protobuf.message import Message


def decode_request[M: "Message"](request_type: type[M], data: bytes) -> M:
    """Decode a request in any encoding that etcd 3.7 accepts. The result may contain unknown fields.

    Raises:
        DecodeError: the request is malformed.
        TxnTooDeep: the request is nested deeper than protobuf can decode.
    """
    try:
        return request_type.FromString(data)
    except DecodeError as error:
        reason = str(error)
    try:
        return request_type.FromString(Rewriter(data).rewrite(request_type.DESCRIPTOR))
    except DecodeError as error:
        reason = str(error)
    except ValueError, IndexError:
        pass  # Go rejects it too; keep protobuf's error text
    # Protobuf's nesting limit is just above ours. Only the error text tells deep nesting from malformed data.
    if "Depth" in reason:
        raise TxnTooDeep
    raise DecodeError(reason)


def discard_unknown_fields(request: Message) -> None:
    """Remove the unknown fields of a request at every depth."""
    if isinstance(request, TxnRequest):
        # `DiscardUnknownFields` silently stops 64 messages deep. That is 32 nested Txns, but we allow 49.
        txns = [request]
        for txn in txns:  # The list grows during the loop.
            txn.DiscardUnknownFields()
            for side in (txn.success, txn.failure):
                txns += [operation.request_txn for operation in side if operation.HasField("request_txn")]
    else:
        request.DiscardUnknownFields()


def encode_canonical(request: Message) -> bytes:
    """Remove a request's unknown fields in place, and return its canonical encoding."""
    discard_unknown_fields(request)
    return request.SerializeToString()
