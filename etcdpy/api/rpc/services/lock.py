"""The Lock service (v3lockpb.Lock): distributed locks.

Each waiter writes a key under the lock's name, with a lease attached. The owner of the oldest key holds the
lock. Waiters therefore acquire the lock in request order, and a holder that disappears loses the lock when
its lease expires.
"""

from functools import partial

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Method, RpcType
from etcdpy.api.rpc.services.internal_calls import (
    DeletionWait,
    InternalClient,
    created_at,
    key_of_lease,
    key_prefix,
    prefix_range,
)
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.lock_pb2 import LockRequest, LockResponse, UnlockRequest, UnlockResponse
lazy from etcdpy.api.rpc.grpc.call import Call

SESSION_EXPIRED = "mutex: session is expired"


class Lock:
    """Handles the Lock and Unlock RPCs."""

    def __init__(self, client: InternalClient) -> None:
        self._client = client

    def methods(self) -> list[Method]:
        service = "/v3lockpb.Lock/"
        return [
            Method(service + "Lock", RpcType.UNARY, self.lock),
            Method(service + "Unlock", RpcType.UNARY, self.unlock),
        ]

    def lock(self, call: Call, data: bytes) -> None:
        """Acquire a lock, and respond once the caller holds it."""
        request = decode_request(LockRequest, data)
        self._client.with_lease(call, request.lease, _Acquisition(self._client, call, request).start)

    def unlock(self, call: Call, data: bytes) -> None:
        """Delete the key of a holder or a waiter."""

        def deleted(response: pb.DeleteRangeResponse) -> None:
            call.reply(UnlockResponse(header=response.header).SerializeToString())

        self._client.delete(call, decode_request(UnlockRequest, data).key, deleted)


class _Acquisition:
    """One Lock RPC.

    If the caller cancels while waiting, its key is deleted. There is one exception: if the caller supplied
    the lease and cancels before the key's revision is known, the key stays until the lease ends. This is
    because the caller may already have retried, and the retry uses the same key.
    """

    def __init__(self, client: InternalClient, call: Call, request: LockRequest) -> None:
        self._client = client
        self._call = call
        self._request = request
        self._key = b""

    def start(self, lease_id: int) -> None:
        """Create the waiter's key if it does not exist, and read the lock holder's key."""
        name = self._request.name
        key = key_of_lease(name, lease_id)
        self._key = key
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, lease=lease_id))
        get = pb.RequestOp(request_range=pb.RangeRequest(key=key))
        get_owner = pb.RequestOp(request_range=prefix_range(key_prefix(name), pb.RangeRequest.ASCEND))
        txn = pb.TxnRequest(compare=[created_at(key, 0)], success=[put, get_owner], failure=[get, get_owner])
        self._client.txn(self._call, txn, self._on_key_written)

    def _on_key_written(self, response: pb.TxnResponse) -> None:
        call = self._call
        if call.closed:
            if not self._request.lease:
                self._release()
            return
        own = response.responses[0]
        owners = response.responses[1].response_range.kvs
        revision = response.header.revision
        if not response.succeeded:
            revision = own.response_range.kvs[0].create_revision
        if not owners or owners[0].create_revision == revision:
            self._reply(response.header)
            return
        deletions = DeletionWait(self._client, call, key_prefix(self._request.name), revision)
        call.on_cancel = partial(self._on_cancel, deletions)
        deletions.start(self._check_key, self._release_and_fail)

    def _check_key(self) -> None:
        """Check that the waiter's own key still exists: its lease may have expired while it waited."""
        request = pb.RangeRequest(key=self._key)
        self._client.range(self._call, request, self._on_key_read, self._release_and_fail)

    def _on_key_read(self, response: pb.RangeResponse) -> None:
        if response.kvs:
            self._reply(response.header)
        else:
            self._call.fail(RpcError(Code.UNKNOWN, SESSION_EXPIRED))

    def _reply(self, header: pb.ResponseHeader) -> None:
        self._call.reply(LockResponse(header=header, key=self._key).SerializeToString())

    def _release_and_fail(self, error: RpcError) -> None:
        if not self._call.closed:
            self._release()
            self._call.fail(error)

    def _on_cancel(self, deletions: DeletionWait) -> None:
        deletions.cancel()
        self._release()

    def _release(self) -> None:
        self._client.clean_up(self._call, "DeleteRange", pb.DeleteRangeRequest(key=self._key))
