"""Ties the writes and waits of a client's copy to one term of a leader's task."""

from typing import Any, Final
from weakref import WeakSet

from etcdpy.client import compare, rpcs
from etcdpy.client.errors import Closed, NotHeld
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.transport.caller import Caller

_WRITES: Final = {rpcs.PUT: "put", rpcs.DELETE_RANGE: "delete_range", rpcs.TXN: "txn"}


class Term:
    """Stands between a `Caller` and its transport. `claim` is the leader's `Claim`, once it leads."""

    def __init__(self, caller: Caller) -> None:
        self.claim: Any = None
        self.is_stopped = False
        self._caller = caller
        self._parts: WeakSet[Any] = WeakSet()

    def adopt(self, *parts: object) -> None:
        """Make `stop` call `_end(error)` of these watches, views or tasks. Raises Closed after `stop`."""
        self._parts.update(parts)
        if self.is_stopped:
            raise Closed("the leader's task must stop")

    def stop(self, stop_task: Any) -> None:
        """End all waits. Writes remain possible until the leadership ends, so that a task can clean up."""
        self.is_stopped = True
        if stop_task is not None:  # first, or the task would take the end of its waits for a failure
            stop_task()
        for part in self._parts.copy():
            part._end(Closed("the leader's task must stop"))

    async def send(self, endpoint: object, rpc: Any, request: Any, *options: object) -> Any:
        """Send a request as the transport does. A write gets the condition that the leader's key exists."""
        sender: Any = self._caller.term or self._caller.transport
        if (claim := self.claim) is None or rpc not in _WRITES:
            return await sender.send(endpoint, rpc, request, *options)
        if claim.lease.is_held:
            fence = compare.create_revision(self._caller.cluster_key(claim.key), "==", claim.revision)
            # A nested transaction can have only 127 operations, which would halve the batches of `put_many`.
            is_flat = rpc is rpcs.TXN and not request.compare
            writes = request.success if is_flat else [{f"request_{_WRITES[rpc]}": request}]
            txn = pb.TxnRequest(compare=[fence.message], success=writes)
            done = await sender.send(endpoint, rpcs.TXN, txn, *options)
            if done.succeeded:
                response = done if is_flat else getattr(done.responses[0], f"response_{_WRITES[rpc]}")
                response.header.CopyFrom(done.header)
                return response
        raise NotHeld(f"the leadership with the key {claim.key!r} has ended")
