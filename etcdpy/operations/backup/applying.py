"""Applies archived entries to a state outside a running member, with no raft, timers or clock.

A lease therefore expires only when a log entry revokes it, however long the replay takes. The replay uses the
same apply code as a member, so a request that the members rejected is rejected again.
"""

import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from google.protobuf.message import DecodeError

from etcdpy.api.v2.extension import V2Extension
from etcdpy.config.settings import Config
from etcdpy.raft import codec as raft_codec
from etcdpy.server.apply.requests import decode_entry
from etcdpy.server.interfaces.errors import UnreadableEntry
from etcdpy.server.interfaces.platform import DEFAULT_LIMITS, Limits
from etcdpy.server.interfaces.scheduler import Scheduler
from etcdpy.server.startup.bootstrap import build_state
from etcdpy.state.auth.tokens import NoTokens
from etcdpy.state.cluster.member import MalformedMember
from etcdpy.state.cluster.membership import MembershipError
from etcdpy.state.mvcc.bulk_compaction import remove_replaced_records
from etcdpy.storage.backend import Backend, Bucket
lazy from etcdpy.raft.messages import Entry
lazy from etcdpy.server.interfaces.extension import Extension
lazy from etcdpy.server.interfaces.proposals import Result
lazy from etcdpy.server.member.state import State
lazy from etcdpy.state.auth import AuthInfo, Tokens

# Receives an entry, and the kind, the request and the user that it contains.
type Observer = Callable[[Entry, str, Any, AuthInfo], None]

NO_LIMIT: Final = sys.maxsize
# Flush after this many operations or this many bytes of entries, to bound memory use.
BATCH_OPERATIONS_MAX: Final = 16_000
BATCH_BYTES_MAX: Final = 16 << 20
# Flush the key index only after this many changes, so that more changes share a page.
INDEX_OPERATIONS_MAX: Final = 72_000
# Remove compacted records when the store has grown by this factor since the last removal, to bound the file
# size.
POSTPONED_GROWTH_MAX: Final = 1.4
# Deleted keys stay in the index until compacted records are removed, and every range scan has to skip them.
# The removal therefore also starts once scans have visited this many rows in total. Entries that visit fewer
# than LONG_RANGE_ROWS rows do not count.
POSTPONED_ROWS_MAX: Final = 50_000
LONG_RANGE_ROWS: Final = 16
# Records read per step of the search for tombstones. A record may exceed a megabyte.
TOMBSTONE_SEARCH_ROWS: Final = 64
# Number of entries between two checks of the limits.
CHECK_ENTRIES: Final = 64


@dataclass(slots=True)
class _OfflinePlatform:
    """A `StatePlatform` that creates no tokens and runs no jobs."""

    tokens: Tokens = field(default_factory=NoTokens)
    scheduler: Scheduler = field(default_factory=lambda: Scheduler(lambda _: None))
    limits: Limits = DEFAULT_LIMITS
    extension: type[Extension] = V2Extension


def offline_state(backend: Backend, lease_ttl_min_s: int) -> State:
    """Build the state for a `Replayer`, on a backend that has no committer thread."""
    # The archive does not record the members' limits, and a quota does not change the effect of an entry. The
    # heartbeat interval and election timeout are set to the minimum lease TTL, which is derived from them.
    interval_ms = 1000 * max(lease_ttl_min_s, 1)
    config = Config(
        quota_backend_bytes=-1,
        max_learners=NO_LIMIT,
        heartbeat_interval_ms=interval_ms,
        election_timeout_ms=interval_ms,
    )
    return build_state(config, backend, _OfflinePlatform())


def apply_entries(state: State, entries: Iterable[Entry]) -> None:
    """Apply one list of entries with a `Replayer`, and finish."""
    replayer = Replayer(state)
    replayer.apply(entries)
    replayer.finish()


class Replayer:
    """Applies a log that arrives in parts. Call `apply` for each part, then `finish`.

    A compaction takes effect at once, but its records are removed later, together with those of later
    compactions. The records are scattered over the file, so a single compaction of a large store would write
    one page per record. Reads of the store are always correct, but `Backend.view` is consistent only after
    `finish`.

    All methods raise BackendError or OSError if a file cannot be written. The state is then unusable.

    Attributes:
        on_applied: called after each request that was not rejected, before a compaction can follow it.
    """

    def __init__(self, state: State) -> None:
        self.state = state
        self.on_applied: Observer | None = None
        self._unflushed_bytes = 0
        self._index_operations = 0  # index changes that the last flush left pending
        self._rows = 0  # rows visited by long ranges since compacted records were last removed
        self._live_bytes = state.backend.live_bytes  # size after the last removal of compacted records

    def apply(self, entries: Iterable[Entry], *, revision_max: int = NO_LIMIT) -> None:
        """Apply the entries after `state.backend.consistent_index`, and advance that index.

        Args:
            entries: consecutive entries. Entries that the state already contains are skipped.
            revision_max: stop as soon as the store has this revision.

        Raises:
            UnreadableEntry: this release cannot decode an entry.
        """
        backend = self.state.backend
        store = self.state.store
        index = backend.consistent_index
        term = backend.consistent_term
        for entry in entries:
            if entry.index <= index:
                continue
            if store.revision >= revision_max:
                break
            assert entry.index == index + 1, f"applying {entry.index} after {index}"
            if entry.type:  # NORMAL is 0
                with suppress(MembershipError, MalformedMember):  # the members rejected it too
                    self.state.membership.apply(raft_codec.decode_conf_change(entry.data))
            elif entry.data:
                self._apply_request(entry)
            index = entry.index
            term = entry.term
            if not index % CHECK_ENTRIES or self._unflushed_bytes > BATCH_BYTES_MAX:
                self._keep_limits()
        backend.set_consistent(index, term)

    def finish(self) -> None:
        """Remove the compacted records, and write all changes to the database."""
        self._flush()
        finish_compactions(self.state)
        self._flush()
        self._rows = 0
        self._live_bytes = self.state.backend.live_bytes

    def _apply_request(self, entry: Entry) -> None:
        data = entry.data
        applier = self.state.applier
        try:
            decoded = decode_entry(data)
        except DecodeError as error:
            raise UnreadableEntry(entry.index, entry.term, error) from error
        if decoded is None:
            return
        kind, request, info = decoded
        result = applier.apply(kind, request, info, entry.index, False, NO_LIMIT)
        while result is None and not applier.needs_flush:  # the entry has paused after waiting for the disk
            self._rows += applier.rows
            result = applier.resume(NO_LIMIT)
        if result is None:
            result = self._finish_large_entry()
        if self.on_applied is not None and result.error is None:
            self.on_applied(entry, kind, request, info)
        if applier.rows >= LONG_RANGE_ROWS:
            self._rows += applier.rows
        self._unflushed_bytes += len(data)
        if kind == "compaction":
            self.state.store.compactor.restart()  # keep at most one compaction pending

    def _finish_large_entry(self) -> Result:
        """Apply the staged writes of a large entry, such as the deletion of all keys.

        A member keeps staged writes in memory, because a crash must not leave an entry half applied. A
        replay's database is discarded after a crash, so here they are flushed in batches like other writes.
        """
        applier = self.state.applier
        backend = self.state.backend
        self._flush()
        self._rows += applier.rows
        while (result := applier.resume(self.state.store.rows_max)) is None:
            self._rows += applier.rows
            backend.switch_view()
            if backend.open_operations > BATCH_OPERATIONS_MAX:
                self._flush()
            backend.switch_view()
        return result

    def _keep_limits(self) -> None:
        """Flush the batch if it is full, and remove compacted records if a `POSTPONED_*` limit is reached."""
        backend = self.state.backend
        if backend.open_operations > self._index_operations + BATCH_OPERATIONS_MAX:
            backend.flush_in_parts(kept=Bucket.INDEX)
            self._index_operations = backend.open_operations
        if self._index_operations > INDEX_OPERATIONS_MAX or self._unflushed_bytes > BATCH_BYTES_MAX:
            self._flush()
        has_grown = backend.live_bytes > POSTPONED_GROWTH_MAX * self._live_bytes
        if self.state.store.compactor.is_pending and (has_grown or self._rows > POSTPONED_ROWS_MAX):
            self.finish()

    def _flush(self) -> None:
        self.state.backend.flush_in_parts()
        self._unflushed_bytes = 0
        self._index_operations = 0


def finish_compactions(state: State) -> None:
    """Remove the records of compacted revisions. The caller must flush the last batch."""
    backend = state.backend
    compactor = state.store.compactor

    def flush_if_full() -> None:
        if backend.open_operations > BATCH_OPERATIONS_MAX:
            backend.flush_in_parts()

    if compactor.is_pending:
        compactor.restart()
        remove_replaced_records(backend, compactor.revision, flush_if_full)
        while compactor.step(TOMBSTONE_SEARCH_ROWS):
            flush_if_full()
