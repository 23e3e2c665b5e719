"""Runs a Txn without writes, which bypasses the Raft log. `ReadOnlyTxn.waits` has its steps in order."""

from contextlib import closing
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.backpressure import READ_BYTES, Need
from etcdpy.api.rpc.grpc.errors import FAULTS
from etcdpy.api.rpc.services.large_response import send_large_txn
from etcdpy.api.rpc.services.long_read import RANGE_ROWS, Wait, admission_to_read
from etcdpy.api.rpc.services.read_sizes import estimate_response, estimate_txn, may_send_at_once
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.proto.wire.kv_requests import keys_read
from etcdpy.server.apply.compares import RangeCompares, key_compare_holds
from etcdpy.server.apply.large_txn_response import LargeTxnResponse
from etcdpy.server.apply.txn import read_branches, read_txn
from etcdpy.state.mvcc import Compacted, MvccError
from etcdpy.storage.backend.budget import StepBudget

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.api.rpc.services.base import Service
    from etcdpy.api.rpc.services.long_read import LongRead, Waits
    from etcdpy.proto.rpc_pb2 import TxnResponse
    from etcdpy.proto.wire.kv_requests import DecodedTxn
    from etcdpy.state.mvcc import KeyMeta, RangeReader, Store

# A step evaluates one page of a long range, or about a dozen short ranges.
STEP_ROWS: Final = 256


class ReadOnlyTxn:
    """One read-only Txn RPC. Its recorded duration excludes the waits before the first key is read."""

    def __init__(self, read: LongRead, service: Service, txn: DecodedTxn) -> None:
        self._read = read
        self._service = service
        self._txn = txn
        self._revision = 0  # of the response
        self._has_taken_steps = False

    def waits(self, is_serializable: bool) -> Waits[None]:
        """Run the Txn, and send its response."""
        read = self._read
        if not is_serializable:
            yield Wait.CONFIRMATION
        read.on_failure = self._record_failure
        yield Wait.TURN
        if read.store.backend.is_cold:
            yield Wait.FETCH
        is_admitted = read.client.admits(Need.READ, READ_BYTES)
        response: TxnResponse | LargeTxnResponse | None
        if any(compare.range_end for compare in self._txn.compares()):
            if not is_admitted:
                yield admission_to_read(estimate_txn(read.store, self._txn))
            response = yield from self._run_in_steps()
        else:
            response = self._run_at_once(is_admitted)
            if response is None:
                yield admission_to_read(read.size)
                response = self._run_at_once(True)
        assert response is not None, "an admitted read that queues again could starve"
        self._record(True)
        head = self._service.header(self._revision)
        if isinstance(response, LargeTxnResponse):
            yield from send_large_txn(read, head, response)
        else:
            read.call.reply(head + response.SerializeToString())

    def _run_at_once(self, is_admitted: bool) -> TxnResponse | LargeTxnResponse | None:
        """Run a Txn whose outermost compares have only single keys.

        Its size is unknown before it has run, and most are small. So it runs even without admission. If the
        response is too large for that, discard it, set the read's `size`, and return None.
        """
        read = self._read
        store = read.store
        reads = CountedReads(store)
        try:
            response = read_txn(reads, self._txn)
        except FAULTS:
            store.metrics.ranges += reads.count
            raise
        if is_admitted or (
            not isinstance(response, LargeTxnResponse) and may_send_at_once(read.call, response.ByteSize())
        ):
            store.metrics.ranges += reads.count
            store.metrics.count_txn(reads.count)
            self._revision = store.revision
            return response
        read.size = estimate_response(response)
        if isinstance(response, LargeTxnResponse):
            response.close()
        return None

    def _run_in_steps(self) -> Waits[TxnResponse | LargeTxnResponse]:
        """Run a Txn that compares ranges of keys, all at one revision."""
        read = self._read
        store = read.store
        txn = self._txn
        read.hold(())
        while True:
            reads = CountedReads(StoreAt(store))
            try:
                succeeded = yield from self._compare(reads)
                response = read_branches(reads, txn, [succeeded])
            except Compacted:
                if reads.revision >= store.compact_revision:
                    raise
            else:
                store.metrics.ranges += reads.count
                store.metrics.count_txn(len(txn.compares()) + len(txn.branch(succeeded)))
                self._revision = reads.revision
                return response
            # The revision was compacted between two steps. Starting again shows newer values, for which the
            # caller may have lost the permission.
            read.check_permission()

    def _compare(self, reads: CountedReads) -> Waits[bool]:
        """Return whether the outermost compares hold."""
        read = self._read
        compares = self._txn.compares()
        for compare in compares:
            if not (compare.range_end or key_compare_holds(reads, compare)):
                return False
        self._has_taken_steps = True
        ranges = RangeCompares(compares)
        steps = ranges.steps(reads)
        is_decided = False
        try:
            while not is_decided:
                yield Wait.STEP
                # `LongRead` checks only its own readers for damage, and the compares open their own.
                if not read.member.state.damage.is_healthy:
                    read.member.guard.check_keys(keys_read(self._txn, reads.revision))
                read.count_work(0, read.store.rows_max)
                is_decided = _compare_some(ranges, steps, min(read.store.rows_max, STEP_ROWS))
        finally:
            steps.close()
        return not ranges.has_failed

    def _record_failure(self, error: Exception | None) -> None:
        if self._has_taken_steps:
            self._record(False)
        elif error is not None:
            # etcd's metrics count "permission denied" as a success, and only the store's errors as failures.
            self._record(not isinstance(error, MvccError))

    def _record(self, success: bool) -> None:
        read = self._read
        read.on_failure = None
        took_s = read.member.clock() - read.checked_at
        read.member.metrics.requests.observe("readonly_txn", took_s, success=success)


def _compare_some(ranges: RangeCompares, steps: Iterator[int], rows_max: int) -> bool:
    """Evaluate compares for one step. Return whether the outcome is decided."""
    budget = StepBudget(rows_max)
    for rows in steps:
        if ranges.has_failed:
            return True
        if budget.spend(rows + RANGE_ROWS):
            return False
    return True


class CountedReads:
    """Counts the reads of a read-only Txn. An attempt that is discarded must not show in the metrics."""

    def __init__(self, source: Store | StoreAt) -> None:
        self._source = source
        self.revision = source.revision
        self.compact_revision = source.compact_revision
        self.count = 0

    def current(self, key: bytes) -> KeyMeta | None:
        self.count += 1
        return self._source.current(key)

    def get(self, key: bytes) -> bytes | None:
        self.count += 1
        return self._source.get(key)

    def get_at(self, key: bytes, revision: int) -> bytes | None:
        self.count += 1
        return self._source.get_at(key, revision)

    def open_range(self, request: RangeRequest) -> RangeReader:
        self.count += 1
        return self._source.open_range(request)

    def short_range(self, start: bytes, end: bytes | None) -> list[tuple[bytes, KeyMeta]] | None:
        metas = self._source.short_range(start, end)
        if metas is not None:
            self.count += 1
        return metas


class StoreAt:
    """A view of the store at the revision at which this object was created.

    Reads fail with `Compacted` once the revision has been compacted.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self.revision = store.revision
        self.compact_revision = store.compact_revision

    def current(self, key: bytes) -> KeyMeta | None:
        with closing(self.open_range(RangeRequest(key=key, keys_only=True))) as reader:
            metas = reader.read_metas()
        return metas[0][1] if metas else None

    def get(self, key: bytes) -> bytes | None:
        kvs = self.open_range(RangeRequest(key=key)).read_all()
        return kvs[0] if kvs else None

    def get_at(self, key: bytes, revision: int) -> bytes | None:
        self._store.check_revision(revision)
        return self._store.get_at(key, revision)

    def open_range(self, request: RangeRequest) -> RangeReader:
        """Open a range reader at this view's revision, like `Store.open_range`."""
        return self._store.open_range(request, self.revision)

    def short_range(self, start: bytes, end: bytes | None) -> list[tuple[bytes, KeyMeta]] | None:
        """Like `Store.read_short_range`, as long as this view shows the current state."""
        store = self._store
        is_current = store.revision == self.revision
        return store.read_short_range(start, end) if is_current else None
