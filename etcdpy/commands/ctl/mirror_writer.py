"""Writes the changes of `make-mirror` to the destination, in order and with few round trips."""

from collections.abc import Sequence

from etcdpy.client import rpcs
from etcdpy.client.batch_limits import BYTES_MAX, Limits
from etcdpy.client.errors import EtcdError
from etcdpy.client.transport.retry import exceeds_limit
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.commands.ctl.client import CommandClient

# Operations that must be applied in one transaction.
type Group = Sequence[pb.RequestOp]


class MirrorWriter:
    """Merges consecutive groups of operations into transactions that the destination accepts.

    Attributes:
        written: the number of operations that the destination has applied.
    """

    def __init__(self, target: CommandClient, ops_max: int) -> None:
        self.written = 0
        self._target = target
        self._limits = Limits(ops_max, BYTES_MAX)

    def write(self, groups: Sequence[Group]) -> None:
        """Apply the groups in order. Raises EtcdError."""
        start = 0
        while start < len(groups):
            end = self._find_end(groups, start)
            request = pb.TxnRequest(success=[operation for group in groups[start:end] for operation in group])
            try:
                self._send(request)
            except EtcdError as error:
                if end - start == 1 or error.maybe_applied or not exceeds_limit(error):
                    raise
                size = sum(operation.ByteSize() for operation in request.success)
                self._limits = self._limits.reduced(error, len(request.success), size)
            else:
                self.written += len(request.success)
                start = end

    def _find_end(self, groups: Sequence[Group], start: int) -> int:
        """Return the index of the first group that does not fit into the transaction at `start`."""
        keys: set[bytes] = set()
        size = 0
        for index in range(start, len(groups)):
            group = groups[index]
            added = {operation.request_put.key or operation.request_delete_range.key for operation in group}
            size += sum(operation.ByteSize() for operation in group)
            is_full = len(keys) + len(group) > self._limits.operations or size > self._limits.size
            # A transaction cannot write a key twice.
            if index > start and (is_full or not keys.isdisjoint(added)):
                return index
            keys |= added
        return len(groups)

    def _send(self, request: pb.TxnRequest) -> None:
        first = request.success[0]
        # The largest value that fits into a put does not fit into a transaction.
        if len(request.success) == 1 and first.HasField("request_put"):
            self._target.try_call(rpcs.PUT, first.request_put, no_timeout=True)
        else:
            self._target.try_call(rpcs.TXN, request, no_timeout=True)
