"""The driver of long reads. A long read is a generator that yields what it waits for.

`LongRead` begins each wait, and resumes the generator when the wait is over. If the RPC ends first, it closes
the generator. So a generator never runs for an RPC that has ended during a wait.

Other requests are applied during a wait. They may revoke the caller's permission or replace the store, and
damage may be found. The driver therefore checks the read before it resumes the generator:

- Until the read has called `hold`, the driver calls `check_permission`.
- After that, the read stays at one revision, and shows nothing that is written later. It no longer needs the
  permission, but it fails if the store is replaced or one of its keys is found to be damaged.
"""

from collections.abc import Generator
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.backpressure import READ_BYTES, Need
from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES
from etcdpy.api.rpc.grpc.errors import FAULTS
from etcdpy.api.rpc.services.readable import readable_store
from etcdpy.api.rpc.services.request_fetch import fetch_first
from etcdpy.api.rpc.services.shared_list import SharedList
from etcdpy.proto.wire.kv_requests import DecodedRange
from etcdpy.server.apply.lookups import lookups_of
from etcdpy.server.interfaces.errors import Stopped
from etcdpy.state.mvcc import Compacted

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.proto.wire.kv_requests import Read
    from etcdpy.proto.wire.responses import EncodedList
    from etcdpy.state.mvcc import RangeReader

# Reading pauses above this many unsent bytes, until the client has received some of them.
PENDING_BYTES_MAX: Final = 1 << 20
# Smaller step sizes, used when a client's responses must not be buffered (see `Client.may_buffer`).
LEAN_CHUNK_BYTES: Final = 16 * 1024
LEAN_ROWS: Final = 128
# Estimated memory of one index entry held by a reader, including its key.
ROW_BYTES: Final = 200
# Visiting one row of the database takes about as long as reading this many bytes of a response.
VISITED_ROW_BYTES: Final = 16
# Starting on a further range within a step takes about as long as visiting this many rows.
RANGE_ROWS: Final = 16
# Under memory pressure, only one read at a time may sort more than this many bytes.
SORTED_BYTES_MAX: Final = 128 * 1024


class Wait(Enum):
    """The waits that need no arguments. The first three come before `LongRead.hold`, the others after it."""

    # For Raft to confirm that this member's store is current. Yield TURN next, which checks the permission.
    CONFIRMATION = auto()
    # For the scheduler, which alternates between clients.
    TURN = auto()
    # For a thread to load the pages of the first step, and then for a turn. This is for a *cold* database,
    # which is larger than memory, so that reading a page could block the event loop on the disk.
    FETCH = auto()
    # For the scheduler. Then for a thread to load the step's pages, if the database is cold. Then for another
    # read to finish sorting, if both sort many keys and memory is short.
    STEP = auto()
    # For the client to receive enough of what was sent, for the memory of the next chunk, and for a STEP.
    CHUNK = auto()


class Admission:
    """A wait until backpressure allows `memory` more bytes. `need` and `size` select the queue."""

    def __init__(self, need: Need, size: int, memory: int) -> None:
        self.need = need
        self.size = size
        self.memory = memory


def admission_to_read(size: int) -> Admission:
    """Return the wait of a read of about `size` bytes. Its first step needs at most READ_BYTES."""
    return Admission(Need.READ, size, min(size, READ_BYTES))


# A read yields a `SharedList` to wait for the response to an identical request.
type Waits[T] = Generator[Wait | Admission | SharedList, None, T]


class LongRead:
    """Runs the generator of one RPC, and owns its range readers.

    A Txn may have thousands of readers, so no step visits them all. Only the *active* reader may be read. It
    is the first one, until `activate` selects another.

    Args:
        operation: what the caller needs the permission for. None if the generator begins with `hold`.

    Attributes:
        checked_at: when the last check of the permission began.
        size: the expected bytes of the response, or 0. Steps of reads of a similar size share a queue.
        may_wait: whether a step may wait for memory or for the disk.
        on_failure: called if the RPC ends before the generator does, with the error or None for a cancel.
        send_error: if set, it is called instead of `Call.fail_with` to fail the RPC.
    """

    def __init__(self, member: MemberView, call: Call, operation: Read | None) -> None:
        self.member = member
        self.call = call
        self.client = call.client
        self.store = member.state.store
        self.checked_at = 0.0
        self.size = 0
        self.may_wait = True
        self.on_failure: Callable[[Exception | None], None] | None = None
        self.send_error: Callable[[Exception], None] | None = None
        self._operation = operation
        self._waits: Waits[None] | None = None  # the generator, while it is suspended
        self._is_holding = False
        self._is_closed = False
        self._steps_done = 0
        self._visited_bytes = 0
        self._readers: Sequence[RangeReader] = ()
        self._active: RangeReader | None = None
        self._reader_bytes = 0
        self._sorted_bytes = 0
        self._is_sorting = False
        # The memory of all readers but the active one.
        self._idle_sorted_bytes = 0
        self._idle_rows = 0

    def start(self, waits: Waits[None]) -> None:
        """Run the generator until its first wait. The RPC must not have ended."""
        self.call.on_cancel = self.close
        self._waits = waits
        self._resume(False)

    # For the generator.

    def check_permission(self) -> None:
        """Update `store`, or raise if the caller may not read the keys or they are known to be damaged."""
        assert self._operation is not None, "the permission of a read without an operation is checked"
        self.store = readable_store(self.member, self.call, self._operation)

    def hold(self, readers: Sequence[RangeReader]) -> None:
        """Note that the read now stays at one revision, and take over its readers until the RPC ends."""
        self._is_holding = True
        self._visited_bytes = 0
        self._readers = readers
        for reader in readers:
            reader.may_put_off = self.may_wait
            reader.serve(self)
            self._idle_sorted_bytes += reader.sorted_bytes
            self._idle_rows += reader.rows_in_memory
        if readers:
            self.activate(readers[0])

    def activate(self, reader: RangeReader) -> None:
        """Select the reader that is read next. If it needs pages from the disk, the next STEP loads them."""
        previous = self._active
        if reader is previous or self._is_closed:
            return
        if previous is not None:
            self._idle_sorted_bytes += previous.sorted_bytes
            self._idle_rows += previous.rows_in_memory
        self._idle_sorted_bytes -= reader.sorted_bytes
        self._idle_rows -= reader.rows_in_memory
        self._active = reader

    def count_work(self, size: int, rows: int) -> None:
        """Count a step's bytes and rows, and raise the expected size if they exceed it."""
        self._visited_bytes += size + rows * VISITED_ROW_BYTES
        self.size = max(self.size, self._visited_bytes)

    def close(self, error: Exception | None = None) -> None:
        """Close the generator and the readers, and release their memory. This does not end the RPC."""
        if self._is_closed:
            return
        self._is_closed = True
        self.call.on_cancel = None
        self.call.on_writable = None
        self.send_error = None
        for reader in self._readers:
            reader.close()
        self._readers = ()
        self._active = None
        self._idle_sorted_bytes = 0
        self._idle_rows = 0
        shared = self.client.shared
        if shared.sorter is self:
            shared.sorter = None
            shared.wake()
        self._reserve_readers()
        waits, self._waits = self._waits, None
        if waits is not None:
            waits.close()
        on_failure, self.on_failure = self.on_failure, None
        if on_failure is not None:
            on_failure(error)

    # Called by a compaction, which cannot discard a revision while a reader is open at it.

    def progress(self) -> object:
        """Return a value that changes when the client reads, or None if the client has nothing to read."""
        pending = self.call.pending_bytes
        return (self._steps_done, pending) if pending else None

    def give_up(self) -> tuple[str, str, str]:
        """Fail this read, because a compaction has waited too long for it.

        Return the client's address, its user name and the RPC's method.
        """
        call = self.call
        user = self.client.shared.busiest_user([call])
        self._fail(Compacted("a response has delayed a compaction for too long"))
        return call.peer, user, call.path

    # Running the generator.

    def _resume(self, needs_check: bool = True) -> None:
        """Check the read, run the generator until its next wait, and begin that wait."""
        waits = self._waits
        if waits is None or self.call.closed:
            self.close()
            return
        try:
            if needs_check:
                self._check()
            self._waits = None  # sending can cancel the RPC, and a running generator cannot be closed
            wait = next(waits, None)
            if wait is None:
                self.on_failure = None
                self.close()
            elif self._is_closed or self.call.closed:
                waits.close()
                self.close()
            else:
                self._waits = waits
                self._begin(wait)
        except FAULTS as error:
            self._fail(error)

    def _check(self) -> None:
        member = self.member
        if self._is_holding:
            if member.state.store is not self.store:
                raise Stopped  # a snapshot from the leader has replaced the store
            if not member.state.damage.is_healthy:
                member.guard.check_keys([reader.key_read for reader in self._readers])
        else:
            self.checked_at = member.clock()
            self.check_permission()

    def _fail(self, error: Exception) -> None:
        send_error = self.send_error or self.call.fail_with
        self.close(error)
        send_error(error)

    # The waits.

    def _begin(self, wait: Wait | Admission | SharedList) -> None:
        if isinstance(wait, Admission):
            if not self._is_holding:
                self.size = wait.size
            self._wait_for_admission(wait)
        elif isinstance(wait, SharedList):
            self.client.running_reads += 1
            wait.followers.append(self._on_shared)
        elif wait is Wait.CONFIRMATION:
            self.member.confirm_read(self._on_confirmed)
        elif wait is Wait.TURN:
            self.member.work.run(self._resume, self.client)
        elif wait is Wait.FETCH:
            if not fetch_first(self.member, self.call, lookups_of(self._operation), self._on_fetched):
                self._resume(False)
        elif wait is Wait.STEP:
            self._wait_for_step()
        else:
            self._wait_for_client()

    def _on_confirmed(self, error: Exception | None) -> None:
        if error is None:
            self._resume(False)
        else:
            self._fail(error)

    def _on_fetched(self) -> None:
        operation = self._operation
        if isinstance(operation, DecodedRange) and operation.message is None:
            self._resume()  # a plain get is too short to need a turn
        else:
            self._begin(Wait.TURN)

    def _on_shared(self, response: EncodedList | None) -> None:
        # Thousands of reads can wait for one response, so each continues in a step of its own.
        self.client.add_step(
            self.member.work, self._run_step, self.size if response is None else response.size
        )

    def _wait_for_admission(self, wait: Admission) -> None:
        assert self.may_wait, "a compaction could discard the response of a write that has been applied"
        if wait.need is Need.READ:
            self.client.wait_to_read(self.call, wait.size, wait.memory, self._on_admitted)
        else:
            self.client.wait(self.call, wait.need, wait.size, self._on_admitted)

    def _on_admitted(self) -> None:
        if self._is_holding:
            self.client.running_reads += 1
            self._run_step()
        else:
            self._resume()

    def _wait_for_client(self) -> None:
        call = self.call
        if call.pending_bytes > (PENDING_BYTES_MAX if self.client.may_buffer else WRITABLE_BYTES):
            call.on_writable = self._wait_for_client
            return
        call.on_writable = None
        if not self.may_wait or self.client.admits(Need.CHUNK):
            self._wait_for_step()
        else:
            self._wait_for_admission(Admission(Need.CHUNK, 0, 0))

    def _wait_for_step(self) -> None:
        self.client.running_reads += 1
        self._queue_step()

    def _queue_step(self) -> None:
        self.client.add_step(self.member.work, self._run_step, self.size)

    def _run_step(self) -> None:
        """Resume the generator, unless it has to wait for pages or for another read's sort."""
        client = self.client
        assert client.running_reads > 0, "a running read is not counted"
        reader = self._active
        if reader is not None and reader.fetch(self._queue_step):
            return
        client.running_reads -= 1
        shared = client.shared
        shared.wake()
        if self._is_sorting and self.may_wait and shared.is_short and shared.sorter is not self:
            if shared.sorter is not None:
                self._wait_for_admission(Admission(Need.SORT, self.size, self.size))
                return
            shared.sorter = self
        self._steps_done += 1
        self._resume()
        self._reserve_readers()

    def _reserve_readers(self) -> None:
        """Charge the client for the readers' memory, and note whether a large sort is still growing."""
        sorted_bytes = self._idle_sorted_bytes
        rows = self._idle_rows
        reader = self._active
        if reader is not None:
            sorted_bytes += reader.sorted_bytes
            rows += reader.rows_in_memory
        self._is_sorting = sorted_bytes > max(self._sorted_bytes, SORTED_BYTES_MAX)
        self._sorted_bytes = sorted_bytes
        size = sorted_bytes + ROW_BYTES * rows
        self.client.reserve(size - self._reader_bytes)
        self._reader_bytes = size
