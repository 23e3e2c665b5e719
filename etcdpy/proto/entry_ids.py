"""Reads the request id in the data of a log entry."""

from google.protobuf.message import DecodeError

from etcdpy.proto import raft_internal_pb2
from etcdpy.proto.wire.protobuf import decode_varint


def request_id(data: bytes) -> int:
    """Return the id that the proposing member gave a request. It includes a timestamp, so it is unique."""
    if data.startswith(b"\x08") and (number := decode_varint(data, 1)[0]):  # requests of the v2 API
        return number
    try:
        return raft_internal_pb2.InternalRaftRequest.FromString(data).header.ID
    except DecodeError:
        return 0
