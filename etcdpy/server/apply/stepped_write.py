"""Applies writes that may change many keys (range deletes, Txns, lease revocations) in steps.

One entry can delete a million keys. Applying it at once would block heartbeats and lease renewals, but
readers must not see half of it either.

A request that writes more rows than fit in one step is *staged* (`Store.begin_staging`). Its states and
transitions:

    state                              event                                            next state
    ---------------------------------  -----------------------------------------------  ----------
    reading: determines what it will   the request is rejected; nothing is written      finished
      write and how large that is      the writes fit in one step                       writing
                                       the writes need several steps                    flushing
    writing: does not pause            the writes are done and published                finished
    flushing: sets `needs_flush`       the caller has flushed the earlier entries       staged
    staged: only its own steps         a step has used up its rows                      staged
      see its writes                   the last step publishes all writes atomically    finished
    any paused state                   a snapshot from the leader replaces the store    discarded

Pausing during the reads is safe, because later entries wait. While a request is staged, readers, flushes,
hashes and snapshots see the previous revision, so after a crash the entry is applied again from the start.
"""

from collections.abc import Generator
from enum import Enum, auto
from typing import TYPE_CHECKING, Final, cast

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply import txn as txns
from etcdpy.server.apply.large_txn_response import LargeTxnResponse
from etcdpy.server.interfaces.errors import ServerError, UnreadableResponse
from etcdpy.state.lease import LeaseError
from etcdpy.state.mvcc import CorruptStore, MvccError
from etcdpy.storage.backend.budget import StepBudget
from etcdpy.storage.backend.errors import damaged

if TYPE_CHECKING:
    from collections.abc import Iterable

    from etcdpy.proto.wire.kv_requests import DecodedDelete, DecodedTxn
    from etcdpy.server.interfaces.proposals import Response
    from etcdpy.state.lease import Lessor
    from etcdpy.state.mvcc import Store, WriteTxn
    from etcdpy.state.mvcc.watch import WatchHub

# Row limit per step of a staged write. It is low because writing a row takes several times as long as reading
# one. Long steps would also delay forwarded lease renewals: a renewal needs several event loop iterations on
# two members, and each iteration runs one step while those members apply the entry.
STAGED_ROWS_MAX: Final = 256
# A step also ends once it has waited for the disk, but not before this many rows. Compactions wait while an
# entry is paused, so they would starve if each entry in a backlog of small transactions paused.
SLOW_ROWS_MIN: Final = 12
# A deleted key counts as this many rows if its value is returned, because that may be read from the disk.
PREVIOUS_VALUE_ROWS: Final = 8


class Signal(Enum):
    """A value that a write's generator can yield instead of a row count."""

    FLUSH = auto()  # pause until the caller has flushed the backend


# `Steps` that may also yield signals.
type _WriteSteps[T] = Generator[int | Signal, None, T]


class Revoked:
    """The empty response of a LeaseRevoke, and the number of keys that it has deleted."""

    def __init__(self, keys: int) -> None:
        self.keys = keys

    def SerializeToString(self) -> bytes:  # noqa: N802  # as in protobuf
        return b""


class SteppedWrite:
    """A request in progress. Call `delete_range`, `txn` or `revoke`, then `resume` until it finishes.

    Attributes:
        needs_flush: whether the backend has to be flushed before the next `resume`.
        rows: the number of rows that the last `resume` visited.
    """

    def __init__(self, store: Store, hub: WatchHub, lessor: Lessor) -> None:
        self._store = store
        self._hub = hub
        self._lessor = lessor
        self._txn: WriteTxn = store.begin()
        self._steps: _WriteSteps[Response] | None = None
        self._may_pause = True
        """False once an unstaged write begins. Readers would see its partial writes during a pause."""
        self._is_staged = False
        """Whether the store has a staged view. That view is active only inside `resume`."""
        self.needs_flush = False
        self.rows = 0

    def delete_range(self, request: DecodedDelete, *, needs_response: bool) -> None:
        """Prepare a DeleteRange."""
        self._steps = self._delete_range(request, needs_response)

    def txn(self, request: DecodedTxn, *, needs_response: bool) -> None:
        """Prepare a Txn."""
        self._steps = self._run_txn(request, needs_response)

    def revoke(self, request: pb.LeaseRevokeRequest) -> None:
        """Prepare a LeaseRevoke."""
        self._steps = self._revoke(request.ID)

    def resume(self, rows_max: int) -> Response | None:
        """Process about `rows_max` more rows. Return the response when finished, and None until then.

        Raises:
            ServerError, MvccError, LeaseError: the request is rejected. Nothing has been written.
            UnreadableResponse: the request is applied, but its response needs a damaged record.
            BackendCorrupt: the outcome depends on damaged data.
        """
        steps = self._steps
        assert steps is not None, "no request was prepared"
        self.rows = 0
        self.needs_flush = False
        if self._is_staged:
            self._store.switch_view()
            rows_max = min(rows_max, STAGED_ROWS_MAX)
        budget = StepBudget(rows_max)
        rows_min = min(rows_max, SLOW_ROWS_MIN)
        try:
            while not (self.needs_flush or (self._may_pause and budget.spend() and self.rows >= rows_min)):
                step = next(steps)
                if isinstance(step, int):
                    self.rows += step
                    budget.rows_left -= step
                else:
                    self.needs_flush = step is Signal.FLUSH
        except StopIteration as end:
            self._publish()
            response = cast("Response", end.value)
        except CorruptStore as error:
            # The request may be partly written, and rejecting it would publish that part. So raise an error
            # after which the member flushes nothing more.
            raise damaged(self._store.backend.path, str(error)) from error
        except ServerError, MvccError, LeaseError:
            self._publish()
            raise
        else:
            return None
        finally:
            if self._is_staged:
                self._store.switch_view()
        if self._txn.read_error is not None:
            if isinstance(response, LargeTxnResponse):
                response.close()
            raise UnreadableResponse(self._txn.read_error)
        return response

    def _publish(self) -> None:
        store = self._store
        txn = self._txn
        if self._is_staged:
            self._is_staged = False
            store.end_staging()
        events = txn.end()
        if txn.has_dropped_events:
            self._hub.put_off(store.revision, txn.key_spans())
        elif events:
            self._hub.collect(store.revision, events)

    def _delete_range(self, request: DecodedDelete, needs_response: bool) -> _WriteSteps[Response]:
        yield from self._begin_writing(1, [request])
        response = pb.DeleteRangeResponse()
        yield from txns.delete_steps(self._txn, self._lessor, request, response, needs_response)
        return response

    def _run_txn(self, request: DecodedTxn, needs_response: bool) -> _WriteSteps[Response]:
        plan = yield from txns.plan_steps(self._txn, self._lessor, request)
        self._txn.finish_checks()
        yield from self._begin_writing(plan.operations, plan.deletes)
        return (yield from txns.write_steps(self._txn, self._lessor, plan, needs_response))

    def _revoke(self, lease_id: int) -> _WriteSteps[Response]:
        lessor = self._lessor
        count = lessor.count_keys(lease_id)
        yield from self._begin_writing(count, [])
        # Sorting many keys would block for too long, so a staged revoke reads them in order from the store,
        # although that is slower overall.
        keys: Iterable[bytes] = (
            self._store.attached_keys(lease_id) if self._is_staged else lessor.keys(lease_id)
        )
        for key in keys:
            self._txn.delete_range(key)
            lessor.detach(lease_id, key)
            yield 1
        left = lessor.revoke(lease_id)
        assert not left, f"{len(left)} keys of the lease {lease_id:x} are not attached in the store"
        return Revoked(count)

    def _begin_writing(self, rows: int, deletes: list[DecodedDelete]) -> _WriteSteps[None]:
        """Start staging if `rows` plus the rows in the deleted ranges are too many for one step."""
        store = self._store
        for delete in deletes:
            if delete.range_end and rows <= store.rows_max:
                found = store.count_rows(delete.key, delete.range_end, store.rows_max + 1 - rows)
                rows += found * PREVIOUS_VALUE_ROWS if delete.prev_kv else found
                yield found + 1
        if rows <= store.rows_max:
            self._may_pause = False
            return
        yield Signal.FLUSH
        store.begin_staging()
        self._is_staged = True
