"""Applies a write that may change any number of keys, in steps: a range delete, a Txn, the end of a lease.

Such a request first reads, to decide what it does and how large that is. It may be interrupted there, because
later entries wait. Then it writes. A small request writes without interruption. A large one is *staged*
(`Store.begin_staging`): its writes are visible only during its own steps, until the last one publishes them
together. So readers, flushes, hashes and snapshots see the revision before it, and after a crash the entry is
applied again from its start.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, cast

from etcdpy.backend.errors import damaged
from etcdpy.lease import LeaseError
from etcdpy.mvcc import CorruptStore, MvccError
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply import txn as txns
from etcdpy.server.errors import ServerError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from etcdpy.lease import Lessor
    from etcdpy.mvcc import Store, WriteTxn
    from etcdpy.mvcc.watch import WatchHub
    from etcdpy.server.apply.steps import Steps
    from etcdpy.server.proposals import Response

# Yielded instead of a number of rows: the next step has to wait until the backend has been flushed.
_FLUSH: Final = -1
# Writing a row takes several times as long as reading one. A forwarded renewal waits for a step in each of
# its turns at two members, which are both applying the entry.
STAGED_ROWS_MAX: Final = 256


class SteppedWrite:
    """One request while it is applied. Call `delete_range`, `txn` or `revoke`, then `resume` until it ends.

    Attributes:
        needs_flush: whether the backend has to be flushed before the next `resume`.
        rows: the number of rows that the last `resume` has visited.
    """

    def __init__(self, store: Store, hub: WatchHub, lessor: Lessor) -> None:
        self._store = store
        self._hub = hub
        self._lessor = lessor
        self._txn: WriteTxn = store.begin()
        self._steps: Steps[Response] | None = None
        self._may_pause = True
        self._is_staged = False
        self.needs_flush = False
        self.rows = 0

    def delete_range(self, request: pb.DeleteRangeRequest, *, needs_response: bool) -> None:
        """Prepare a DeleteRange."""
        self._steps = self._delete_range(request, needs_response)

    def txn(self, request: pb.TxnRequest, *, needs_response: bool) -> None:
        """Prepare a Txn."""
        self._steps = self._run_txn(request, needs_response)

    def revoke(self, request: pb.LeaseRevokeRequest) -> None:
        """Prepare the end of a lease."""
        self._steps = self._revoke(request.ID)

    def resume(self, rows_max: int) -> Response | None:
        """Continue for about `rows_max` rows. Return the response at the end, None before.

        Raises:
            ServerError, MvccError, LeaseError: the request is refused. Nothing has been written.
            BackendCorrupt: a record is missing.
        """
        steps = self._steps
        assert steps is not None, "no request was prepared"
        self.rows, self.needs_flush = 0, False
        if self._is_staged:
            self._store.switch_view()
            rows_max = min(rows_max, STAGED_ROWS_MAX)
        try:
            while not (self.needs_flush or (self._may_pause and self.rows >= rows_max)):
                rows = next(steps)
                if rows == _FLUSH:
                    self.needs_flush = True
                else:
                    self.rows += rows
        except StopIteration as end:
            self._publish()
            return cast("Response", end.value)
        except CorruptStore as error:
            # As a refusal it would publish the writes so far. This error ends the member without a flush.
            raise damaged(self._store.backend.path, str(error)) from error
        except (ServerError, MvccError, LeaseError):
            self._publish()
            raise
        finally:
            if self._is_staged:
                self._store.switch_view()
        return None

    def _publish(self) -> None:
        store, txn = self._store, self._txn
        if self._is_staged:
            self._is_staged = False
            store.end_staging()
        events = txn.end()
        if txn.has_dropped_events:
            self._hub.put_off(store.revision, txn.key_spans())
        elif events:
            self._hub.collect(store.revision, events)

    def _delete_range(self, request: pb.DeleteRangeRequest, needs_response: bool) -> Steps[Response]:
        yield from self._begin_writing(1, [request])
        response = pb.DeleteRangeResponse()
        yield from txns.delete_steps(self._txn, self._lessor, request, response, needs_response)
        return response

    def _run_txn(self, request: pb.TxnRequest, needs_response: bool) -> Steps[Response]:
        plan = yield from txns.plan_steps(self._txn, self._lessor, request)
        self._txn.finish_checks()
        yield from self._begin_writing(plan.operations, plan.deletes)
        return (yield from txns.write_steps(self._txn, self._lessor, plan, needs_response))

    def _revoke(self, lease_id: int) -> Steps[Response]:
        lessor = self._lessor
        yield from self._begin_writing(lessor.count_keys(lease_id), [])
        # Sorting many keys would take too long. The store has them in order, but more slowly.
        keys: Iterable[bytes] = (
            self._store.attached_keys(lease_id) if self._is_staged else lessor.keys(lease_id)
        )
        for key in keys:
            self._txn.delete_range(key)
            lessor.detach(lease_id, key)
            yield 1
        left = lessor.revoke(lease_id)
        assert not left, f"{len(left)} keys of the lease {lease_id:x} are not attached in the store"
        return pb.LeaseRevokeResponse()

    def _begin_writing(self, rows: int, deletes: list[pb.DeleteRangeRequest]) -> Steps[None]:
        """Stage the writes, if these rows and those in the ranges are too many for one step."""
        store = self._store
        for delete in deletes:
            if delete.range_end and rows <= store.rows_max:
                found = store.count_rows(delete.key, delete.range_end, store.rows_max + 1 - rows)
                rows += found
                yield found + 1
        if rows <= store.rows_max:
            self._may_pause = False
            return
        yield _FLUSH
        store.begin_staging()
        self._is_staged = True
