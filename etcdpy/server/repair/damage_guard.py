"""Decides what the clients of a member get whose database is not healthy (see `server.interfaces.damage`).

    the member is    requests that need its data
    ---------------  --------------------------------------------------------------------------
    read-only        are served, but writes fail with `FlushStalled`
    aside            fail with `Damaged` or a subclass, so that clients use another member
    the last copy    are served, but fail with `DataLoss` if they need a damaged record or key
      and halted     all fail with `DataLoss`

An entry whose outcome depends on a damaged record halts the member. Nothing can repair the last copy, so it
reads such records before it proposes a write. Once damage is known, it also looks up the write's keys in the
index, which may have unreadable pages. A single member always checks the index entries that a write needs.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain, zip_longest

from etcdpy.foundation.advice import RECOVER_LAST_COPY, SEE_RECOVERY, fit_to_place
from etcdpy.proto.wire.key_values import key_of
from etcdpy.proto.wire.kv_requests import (
    TARGET_VALUE,
    DecodedTxn,
    KeyRange,
    KeyRead,
    Operation,
    keys_read,
    nested_txns,
    ranges_read,
)
from etcdpy.server.apply.compares import RangeCompares
from etcdpy.server.interfaces.damage import Phase
from etcdpy.server.interfaces.errors import (
    Damaged,
    DataLoss,
    FlushStalled,
    Outvoted,
    Undecided,
    UnreadableResponse,
)
from etcdpy.state.mvcc.errors import Compacted, Finding
from etcdpy.state.mvcc.index_scan import range_bound
from etcdpy.state.mvcc.key_index import BAD_ENTRY, entry_at
from etcdpy.state.mvcc.records import REVISION_BYTES, main_of
from etcdpy.storage.backend import READ_ERRORS, Backend, Bucket, DamagedRecord
from etcdpy.storage.backend.budget import StepBudget
from etcdpy.storage.backend.reader import PIECE_ROWS_MIN
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.state.mvcc import Store

type Checked = Callable[[Exception | None], None]

# A nested Txn may have 100,000 keys, and only the first ones have been prefetched from the disk. So a request
# with more keys than this is checked in steps.
KEYS_AT_ONCE = 256

HALTED = (
    "the database is damaged, and the member has halted; if it has the last copy, "
    f"{RECOVER_LAST_COPY}. {SEE_RECOVERY}"
)


class Guard:
    """The checks of `DamageGuard` where there is no database, as in a proxy. They all pass."""

    @property
    def refusal(self) -> Exception | None:
        """The error for every request that needs the data, or None if such requests are served."""
        return None

    @property
    def write_refusal(self) -> Exception | None:
        """The error for writes while reads are served, or None."""
        return None

    @property
    def is_halted(self) -> bool:
        """Whether the member applies no entries, so that nothing may wait for one."""
        return False

    @property
    def is_stalled(self) -> bool:
        """Whether a flush hangs, so that no proposal of this member gets into the log."""
        return False

    @property
    def checks_writes(self) -> bool:
        """Whether `check_request` must pass before a write is proposed."""
        return False

    def explain(self, error: Exception, *, names_key: bool = True) -> Exception:
        """If an error shows damage, report it and return the error for the caller. Else return `error`."""
        return error

    def check_serving(self) -> None:
        """Raise the `refusal`, if there is one."""
        if self.refusal is not None:
            raise self.refusal

    def check_keys(self, reads: Iterable[KeyRead]) -> None:
        """Raise the `refusal`, or DataLoss if a range has a key whose index entry is known to be damaged."""

    def check_request(self, request: Operation, is_permitted: Callable[[], bool], done: Checked) -> None:
        """Check that a put, delete or Txn can be applied. Raise, or call `done` with the error or None."""
        done(None)

    def check_write(self, values: list[KeyRange], keys: list[KeyRange], done: Checked) -> None:
        """Read what a write needs in steps. Call `done` with the error or None.

        Args:
            values: the ranges whose current values are read.
            keys: the ranges whose index entries are read. Single keys are read only if damage is known.
        """
        done(None)

    def check_revoke(self, lease_id: int, done: Checked) -> None:
        """Like `check_write`, for the index entries of a lease's keys."""
        done(None)


class DamageGuard(Guard):
    """The checks for one member."""

    def __init__(self, member: Member) -> None:
        self._member = member
        # The index entries of the keys in findings. A key is readable again once a write has replaced it.
        self._entries: dict[bytes, bytes | None] = {}

    @property
    def refusal(self) -> Exception | None:
        damage = self._member.state.damage
        if damage.is_undecided:
            return Undecided()
        if damage.is_aside:
            return Damaged() if damage.is_found else Outvoted()
        return DataLoss(fit_to_place(HALTED)) if damage.is_halted else None

    @property
    def write_refusal(self) -> Exception | None:
        return FlushStalled() if self._member.state.damage.phase is Phase.READ_ONLY else None

    @property
    def is_halted(self) -> bool:
        return self._member.state.damage.is_halted

    @property
    def is_stalled(self) -> bool:
        return self._member.state.damage.is_stalled

    @property
    def checks_writes(self) -> bool:
        state = self._member.state
        return state.damage.is_found or len(state.membership) == 1

    def explain(self, error: Exception, *, names_key: bool = True) -> Exception:
        member = self._member
        cause = error.cause if isinstance(error, UnreadableResponse) else error
        if not member.report_damage(cause):
            return error
        if member.state.damage.is_aside:
            return Damaged()
        reason = str(cause) if isinstance(cause, DamagedRecord) else "the database is damaged"
        if names_key and isinstance(cause, DamagedRecord):
            try:
                key = _key_of_record(member.state.backend, cause.record)
            except READ_ERRORS as other:
                member.report_damage(other)
            else:
                reason += f" (key {quoted(key)})" if key else ""
        return DataLoss(reason if cause is error else f"the request was applied, but {reason}")

    def check_keys(self, reads: Iterable[KeyRead]) -> None:
        self.check_serving()
        readable_from = self._damaged_keys()
        for start, range_end, revision in reads if readable_from else ():
            end = range_bound(start, range_end)
            for key, oldest in readable_from.items():
                if start <= key and (end is None or key < end) and (oldest is None or 0 < revision < oldest):
                    raise _damaged_entry(key)

    def _damaged_keys(self) -> dict[bytes, int | None]:
        """Return the keys with a damaged index entry. Reads notice damaged records themselves.

        Each has the oldest revision at which it can be read, or None if no write has replaced the entry.
        """
        state = self._member.state
        keys = [finding.key for finding in state.damage.findings if finding.key and not finding.is_record]
        current: dict[bytes, bytes | None] = {}
        unreadable: list[bytes] = []
        for key in keys:
            try:
                current[key] = state.backend.get(Bucket.INDEX, key)
            except READ_ERRORS as error:
                # After a failed read, LMDB refuses all reads in that transaction. `explain` starts a new one.
                state.backend.explain(error)
                unreadable.append(key)
        self._entries = {key: self._entries.get(key, entry) for key, entry in current.items()}
        return dict.fromkeys(unreadable) | {
            key: None if entry == self._entries[key] else main_of(entry or b"")
            for key, entry in current.items()
        }

    def check_request(self, request: Operation, is_permitted: Callable[[], bool], done: Checked) -> None:
        member = self._member
        damage = member.state.damage
        store = member.state.store
        # A *cold* database is too large for the page cache. Its pages are prefetched only for a permitted
        # request, so checking any other request would read from the disk.
        if store.backend.is_cold and not is_permitted():
            done(None)
            return
        values, compared, written, returned = ranges_read(request)
        read = compared + [(key, range_end) for key, range_end, _ in returned]
        is_large = len(read) + len(written) > KEYS_AT_ONCE
        bad_keys = [] if is_large else self._find_bad_keys(store, read, written)
        has_ranges = any(range_end for _, range_end in compared + written)
        # A request without permission reads nothing when it is applied, and must learn nothing here.
        if not ((values or has_ranges or is_large or damage.is_found) and is_permitted()):
            done(None)
            return
        if damage.is_found:
            self.check_keys(keys_read(request))
        if bad_keys:  # `check_keys` misses them once there are too many findings
            raise _damaged_entry(bad_keys[0])
        keys = (read if damage.is_found else []) + written

        def check_rest(error: Exception | None) -> None:
            if error is None:
                self.check_write(values, keys, done)
            else:
                done(error)

        steps = [self._check_entries(store, read, written)] if is_large else []
        if isinstance(request, DecodedTxn) and any(range_end for _, range_end in compared):
            steps.append(_compare_ranges(store, request))
        if steps:
            self._check_some(store, chain(*steps), check_rest)
        else:
            self.check_write(values, keys, done)

    def _find_bad_keys(self, store: Store, read: list[KeyRange], written: list[KeyRange]) -> list[bytes]:
        """Report and return the single keys whose index entries are damaged."""
        bad_keys = [key for key, range_end in read if key and not range_end and store.has_bad_entry(key)]
        single_keys = [key for key, range_end in written if key and not range_end]
        bad_keys += [key for key in single_keys if not store.can_write(key, may_block=True)]
        for key in bad_keys:
            self._member.note_damage(Finding(BAD_ENTRY, key))
        return bad_keys

    def _check_entries(self, store: Store, read: list[KeyRange], written: list[KeyRange]) -> Iterator[int]:
        """Check the index entries of single keys in steps. Raise DataLoss at the first damaged one."""
        for one_read, one_written in zip_longest(read, written, fillvalue=(b"", b"")):
            if bad_keys := self._find_bad_keys(store, [one_read], [one_written]):
                raise _damaged_entry(bad_keys[0])
            yield 2

    def check_write(self, values: list[KeyRange], keys: list[KeyRange], done: Checked) -> None:
        state = self._member.state
        store = state.store
        valued = list(_without_overlaps(values))
        steps = chain.from_iterable(store.check_values(*key_range) for key_range in valued)
        if not state.damage.is_found:
            keys = [(key, range_end) for key, range_end in keys if range_end]
        # A scan reads the index in pages, and checks the rows at the borders of each page. Damage that it
        # finds while the write is applied would halt the member. So read all pages now. A range that begins
        # inside another one has a border of its own, so also read the first page of each range.
        first_pages = (PIECE_ROWS_MIN + store.count_rows(key, end, 1) for key, end in keys if end)
        unread = sorted(set(_without_overlaps(keys)).difference(valued))
        all_rows = (1 for key_range in unread for _ in store.index_rows(*key_range))
        self._check_some(store, chain(steps, first_pages, all_rows), done)

    def check_revoke(self, lease_id: int, done: Checked) -> None:
        store = self._member.state.store
        steps = (1 + store.count_rows(key, b"", 1) for key in store.attached_keys(lease_id))
        self._check_some(store, steps, done)

    def _check_some(self, store: Store, steps: Iterator[int], done: Checked) -> None:
        member = self._member
        budget = StepBudget(store.rows_max)
        try:
            for visited in steps if member.state.store is store and not member.is_stopped else ():
                if budget.spend(visited):
                    member.scheduler.add(partial(self._check_some, store, steps, done))
                    return
        except READ_ERRORS as error:
            done(self.explain(error))
        except DataLoss as error:
            done(error)
        else:
            done(None)


def _compare_ranges(store: Store, request: DecodedTxn) -> Iterator[int]:
    """Evaluate the range compares of numbers as the apply will, so that the same rows are page borders."""
    compares = [compare for txn in nested_txns(request) for compare in txn.compares()]
    with suppress(Compacted):  # a read that delays a compaction for too long is ended
        yield from RangeCompares(compare for compare in compares if compare.target != TARGET_VALUE).steps(
            store
        )


def _without_overlaps(ranges: list[KeyRange]) -> Iterator[KeyRange]:
    """Yield ranges that have each key of `ranges` once. All compares of a Txn may cover the same keys."""
    covered = b""
    for key, range_end in sorted(ranges):
        start = max(key, covered)
        end = range_bound(key, range_end)
        if end is None or start < end:
            yield start, range_end
            if end is None:
                return
            covered = end


def _damaged_entry(key: bytes) -> DataLoss:
    return DataLoss(f"the index entry of the key {quoted(key)} is damaged")


def quoted(key: bytes) -> str:
    """Return the start of a key for a message."""
    return repr(key[:200])[1:]


def _key_of_record(backend: Backend, record: bytes) -> bytes:
    """Return the key that a damaged record contains if the index confirms it, otherwise b""."""
    data = backend.unchecked_record(record) or b""
    key = key_of(data) if min(data[1:5], default=128) < 128 else b""  # else its length is damaged
    newest = backend.get(Bucket.INDEX, key) if key else None
    entry = None if newest is None else entry_at(backend, newest, main_of(record))
    return key if entry is not None and entry[:REVISION_BYTES] == record[:REVISION_BYTES] else b""
