"""A state for the tests of writes that are applied in steps."""

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.kv_requests import MessageTxn, convert_delete
from etcdpy.server.apply.stepped_write import SteppedWrite
from etcdpy.state.lease import Lessor
from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.watch import WatchHub
from etcdpy.storage.backend import Backend

# Long keys are stored differently.
KEYS = [b"%02d" % number + b"x" * 600 * (number % 9 == 0) for number in range(40)]


class State:
    def __init__(self, path, rows_max):
        self.backend = Backend.open(path, sync=False)
        self.store = Store(self.backend, segment_keys_max=8, rows_max=rows_max)
        self.hub = WatchHub(self.store)
        self.lessor = Lessor(self.backend, 2)
        self.lessor.load(self.store.attached_leases())
        self.lessor.load_some()

    def begin(self, request):
        write = SteppedWrite(self.store, self.hub, self.lessor)
        if isinstance(request, pb.LeaseRevokeRequest):
            write.revoke(request)
        elif isinstance(request, pb.TxnRequest):
            write.txn(MessageTxn(request), needs_response=True)
        else:
            write.delete_range(convert_delete(request), needs_response=True)
        return write

    def apply(self, request, between_steps=lambda: None):
        write = self.begin(request)
        while (response := write.resume(self.store.rows_max)) is None:
            if write.needs_flush:
                self.backend.flush_sync()
            between_steps()
        return response.SerializeToString()

    def contents(self):
        store = self.store
        counts = [store.range(KEYS[start], KEYS[start + 15], count_only=True).count for start in (0, 11, 24)]
        return (
            store.revision,
            store.range(b"\0", b"\0").kvs,
            counts,
            store.hash_kv(),
            list(store.attached_leases()),
        )
