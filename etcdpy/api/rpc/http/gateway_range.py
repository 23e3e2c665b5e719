"""Converts a RangeResponse to JSON while it is read from the store, so that it is never fully in memory."""

from typing import Final

from etcdpy.api.rpc.http.gateway_json import to_json
from etcdpy.proto.rpc_pb2 import RangeResponse

_KVS_TAG: Final = 0x12
_KVS_START: Final = b'"kvs":['


class RangeJson:
    """Incrementally converts one RangeResponse to JSON.

    The input chunks are the header, then any number of runs of key-values, then the remaining fields.
    """

    def __init__(self) -> None:
        self._has_started = False
        self._is_in_kvs = False

    def convert(self, chunk: bytes) -> bytes:
        """Return the JSON fragment for the next protobuf chunk, which must not be empty."""
        fields = to_json(RangeResponse, chunk)[1:-1]
        before = b"," if self._has_started else b"{"
        was_in_kvs = self._is_in_kvs
        self._is_in_kvs = chunk[0] == _KVS_TAG
        self._has_started = True
        if self._is_in_kvs:
            fields = fields[len(_KVS_START) if was_in_kvs else 0 : -1]
        elif was_in_kvs:
            before = b"],"
        return before + fields

    def end(self) -> bytes:
        """Return the closing brackets of the JSON response."""
        return b"]}" if self._is_in_kvs else b"}"
