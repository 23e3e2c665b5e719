"""Serialized transactions that are nested deeper than protobuf can encode them."""

from etcdpy.proto.rpc_pb2 import PutRequest
from etcdpy.proto.wire.protobuf import encode_varint


def nested_put(levels: int, key: bytes = b"deep", value: bytes = b"v") -> bytes:
    """Return a serialized TxnRequest with `levels` nested transactions. The innermost one puts a key.

    It is encoded from the inside to the outside, in linear time.
    """
    put = PutRequest(key=key, value=value).SerializeToString()
    parts = [put]
    size = len(put)
    for level in range(levels):
        # RequestOp.request_put = 2 or request_txn = 4, then TxnRequest.success = 2.
        for tag in (b"\x22" if level else b"\x12", b"\x12"):
            head = tag + encode_varint(size)
            parts.append(head)
            size += len(head)
    return b"".join(reversed(parts))
