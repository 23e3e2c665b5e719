"""The response of a Txn whose ranges are too large to be read while it is applied."""

from collections.abc import Iterator
from dataclasses import dataclass

from etcdpy.proto.rpc_pb2 import ResponseOp, TxnResponse
from etcdpy.state.mvcc import RangeReader


@dataclass(frozen=True, slots=True)
class OpenRange:
    """A range that has only been partly read.

    Attributes:
        revision: the revision for the response header. In a Txn, this is the store revision at the point
            where the range operation runs.
        kvs: the key-values that the reader has returned so far.
    """

    revision: int
    reader: RangeReader
    kvs: list[bytes]


class LargeTxnResponse:
    """A TxnResponse whose largest ranges are read after the Txn was applied. Close it after use.

    Attributes:
        response: the response, with empty placeholder operations for the unread ranges.
        ranges: the unread ranges, in the order of their placeholders.
    """

    def __init__(self, response: TxnResponse, ranges: list[OpenRange]) -> None:
        self.response = response
        self.ranges = ranges

    def close(self) -> None:
        """Close the range readers, so that compactions can continue."""
        for open_range in self.ranges:
            open_range.reader.close()

    def SerializeToString(self) -> bytes:  # noqa: N802  # as in protobuf
        """Read all ranges at once, for callers that cannot read them in steps."""
        response = TxnResponse()
        response.CopyFrom(self.response)
        for operation, open_range in zip(_empty_operations(response), self.ranges, strict=True):
            answer = operation.response_range
            answer.header.revision = open_range.revision
            kvs = list(open_range.kvs)
            while not open_range.reader.at_end:
                kvs += open_range.reader.read()
            for kv in kvs:
                answer.kvs.add().MergeFromString(kv)
            answer.count = open_range.reader.count
            answer.more = open_range.reader.has_more
        self.close()
        return response.SerializeToString()


def _empty_operations(response: TxnResponse) -> Iterator[ResponseOp]:
    for operation in response.responses:
        if operation.HasField("response_txn"):
            yield from _empty_operations(operation.response_txn)
        elif not operation.WhichOneof("response"):
            yield operation
