"""Takes a RangeStream or a read-only Txn through the waits that may come before its read.

    stage            it waits for                                           only if
    confirmation     Raft to confirm that this member's store is current    the read is linearizable
    turn             the scheduler, which alternates between clients        (always)
    fetch            a thread to load its pages, and then another turn      the database is cold
    admission        its place in the queue for its estimated size          memory or CPU time is short

A *cold* database is larger than memory, so reading a page could block the event loop on the disk.

Every stage that follows a turn or an admission checks the request again (see `readable`), and no stage keeps
anything that it has read.
"""

from functools import partial
from typing import TYPE_CHECKING

from etcdpy.api.rpc.grpc.backpressure import READ_BYTES, Need
from etcdpy.api.rpc.grpc.errors import FAULTS
from etcdpy.api.rpc.services.base import run_read
from etcdpy.api.rpc.services.large_response import send_txn_response
from etcdpy.api.rpc.services.range_call import is_small
from etcdpy.api.rpc.services.range_stream import RangeStream
from etcdpy.api.rpc.services.read_only_txn import CountedReads, RangeCompareTxn
from etcdpy.api.rpc.services.read_sizes import (
    estimate_range,
    estimate_response,
    estimate_txn,
    may_continue,
    wait_to_read,
)
from etcdpy.api.rpc.services.readable import readable_store
from etcdpy.api.rpc.services.request_fetch import fetch_first
from etcdpy.proto.wire.kv_requests import DecodedRange
from etcdpy.server.apply.large_txn_response import LargeTxnResponse
from etcdpy.server.apply.lookups import lookups_of
from etcdpy.server.apply.txn import read_txn
from etcdpy.state.mvcc import MvccError

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.api.rpc.services.base import Service
    from etcdpy.proto.rpc_pb2 import RangeRequest, TxnResponse
    from etcdpy.proto.wire.kv_requests import MessageTxn, Read
    from etcdpy.state.mvcc import Store


class StagedRead:
    """The stages of one read, in their order. A subclass supplies `_read`."""

    def __init__(self, service: Service, member: MemberView, call: Call, operation: Read) -> None:
        self._service = service
        self._member = member
        self._call = call
        self._operation = operation
        self._has_waited = False  # whether it has been admitted from a queue, so that it must not wait again
        self._size = 0  # the estimate with which it has joined that queue

    def start(self, *, is_serializable: bool) -> None:
        """Begin the first stage."""
        if is_serializable:
            self._wait_for_turn()
        else:
            self._member.confirm_read(partial(run_read, self._call, self._wait_for_turn))

    def _wait_for_turn(self) -> None:
        self._run_in_turn(self._on_turn)

    def _on_turn(self) -> None:
        store = self._check()  # first, so that a caller without permission cannot keep the disk busy
        is_cold = store.backend.is_cold
        if is_cold and fetch_first(self._member, self._call, lookups_of(self._operation), self._on_fetched):
            return
        self._read(store)

    def _on_fetched(self) -> None:
        self._run_in_turn(self._check_and_read)

    def _wait_for_admission(self, size: int) -> None:
        assert not self._has_waited, "an admitted read that queues again could starve"
        self._size = size
        wait_to_read(self._call, size, self._on_admitted)

    def _on_admitted(self) -> None:
        self._has_waited = True
        self._check_and_read()

    def _check_and_read(self) -> None:
        self._read(self._check())

    def _run_in_turn(self, stage: Callable[[], None]) -> None:
        self._member.work.run(partial(run_read, self._call, stage), self._call.client)

    def _is_admitted(self) -> bool:
        """Return whether a response of any size may be read now."""
        return self._has_waited or self._call.client.admits(Need.READ, READ_BYTES)

    def _check(self) -> Store:
        return readable_store(self._member, self._call, self._operation)

    def _read(self, store: Store) -> None:
        """Begin the response, or call `_wait_for_admission`."""
        raise NotImplementedError


class RangeStreamStart(StagedRead):
    """A RangeStream until its first chunk."""

    def __init__(self, service: Service, member: MemberView, call: Call, request: RangeRequest) -> None:
        self._range = DecodedRange(request.key, request.range_end, request)
        super().__init__(service, member, call, self._range)

    def _read(self, store: Store) -> None:
        if self._is_admitted():
            RangeStream(self._member, store, self._service.header, self._call, self._range, self._size)
        else:
            self._wait_for_admission(estimate_range(store, self._range.message))


class ReadOnlyTxn(StagedRead):
    """A Txn without writes, which bypasses the Raft log."""

    def __init__(self, service: Service, member: MemberView, call: Call, txn: MessageTxn) -> None:
        super().__init__(service, member, call, txn)
        self._txn = txn
        self._began = 0.0  # when the last check began; the recorded duration leaves out earlier waits

    def _check(self) -> Store:
        self._began = self._member.clock()
        try:
            return super()._check()
        except FAULTS as fault:
            self._record_fault(fault)
            raise

    def _read(self, store: Store) -> None:
        if not any(compare.range_end for compare in self._txn.compares()):
            self._read_branch(store)
        elif self._is_admitted():
            self._compare_ranges(store)
        else:
            self._wait_for_admission(estimate_txn(store, self._txn))

    def _read_branch(self, store: Store) -> None:
        """Run a Txn whose outermost compares have only single keys.

        Its size is unknown before it has run, and most are small. So it runs even without admission, and only
        a response that is too large is discarded.
        """
        is_admitted = self._is_admitted()
        reads = CountedReads(store)
        try:
            response = read_txn(reads, self._txn)
        except FAULTS as fault:
            store.metrics.ranges += reads.count
            self._record_fault(fault)
            raise
        if is_admitted or _may_pass(self._call, response):
            store.metrics.ranges += reads.count
            store.metrics.count_txn(reads.count)
            self._record(True)
            header = self._service.header(store.revision)
            send_txn_response(self._member, header, self._call, response, size=self._size)
            return
        size = estimate_response(response)
        if isinstance(response, LargeTxnResponse):
            response.close()
        self._wait_for_admission(size)

    def _compare_ranges(self, store: Store) -> None:
        """Start a Txn that compares a range of keys, which can take many steps."""
        header = self._service.header
        try:
            RangeCompareTxn(self._member, store, header, self._call, self._txn, self._record, self._size)
        except FAULTS as fault:
            self._record_fault(fault)
            raise

    def _record_fault(self, fault: Exception) -> None:
        # etcd's metrics count "permission denied" as a success, and only the store's errors as failures.
        self._record(not isinstance(fault, MvccError))

    def _record(self, success: bool) -> None:
        member = self._member
        member.metrics.requests.observe("readonly_txn", member.clock() - self._began, success=success)


def _may_pass(call: Call, response: TxnResponse | LargeTxnResponse) -> bool:
    """Return whether a finished response may be sent although the read was not admitted."""
    if isinstance(response, LargeTxnResponse):
        return False
    size = response.ByteSize()
    return is_small(call, size) or may_continue(call, size)
