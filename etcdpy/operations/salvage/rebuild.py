"""Rebuilds the last state of a damaged member in a temporary database.

The intact parts of the old database are the base, and the later log entries are applied to it. If that base
has any doubt and the log still begins with the cluster's first entry, the whole log is replayed instead.
"""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import chain
from typing import Final
lazy from pathlib import Path
lazy from sqlite3 import Connection

from google_crc32c import value as crc_of

from etcdpy.foundation.paths import is_present
from etcdpy.operations.backup.applying import offline_state
from etcdpy.operations.backup.bases import temporary_backend
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.new_member import inherited_backup_notes
from etcdpy.operations.salvage.accounts import Accounts
from etcdpy.operations.salvage.catalog import Catalog, choose_catalog
from etcdpy.operations.salvage.keys import Keys
from etcdpy.operations.salvage.leases import rebuild_leases
from etcdpy.operations.salvage.log import Log
from etcdpy.operations.salvage.pages import Pages
from etcdpy.operations.salvage.replay import Doubts, Replay, replay_exactly
from etcdpy.operations.salvage.report import Fate, SalvageReport
from etcdpy.operations.salvage.small import SmallTable, read_small_table
from etcdpy.operations.salvage.tables import Tables
from etcdpy.operations.salvage.unnamed import restore_unnamed
from etcdpy.operations.salvage.v2 import rebuild_v2
from etcdpy.server.member.origin import ORIGIN_NAME
from etcdpy.server.snapshots import ReceivedDatabases
from etcdpy.server.startup.bootstrap import IDENTITY_IDS, IDENTITY_KEY, Layout
from etcdpy.state.mvcc.compaction import FINISHED, SCHEDULED
from etcdpy.state.mvcc.record_import import import_records
from etcdpy.state.mvcc.records import encode_revision, main_of
from etcdpy.storage import bolt
from etcdpy.storage.backend import Backend, Bucket
from etcdpy.storage.backend.buckets import DIGESTED
lazy from etcdpy.server.member.state import State

_SMALL: Final = tuple(bucket for bucket in DIGESTED if bucket not in (Bucket.ATTACHMENTS, Bucket.COUNTS))
# The new member raises each TTL to its own minimum.
LEASE_TTL_MIN_S: Final = 1
_HEAD_BYTES: Final = 64


@dataclass(frozen=True, slots=True)
class Rebuilt:
    """The salvaged state.

    Attributes:
        highest_revision: the highest revision that the old member is known to have reached.
        has_lost_bump: whether a restore may have raised the revision by an amount that is now unknown.
        identity_rows: the backup settings, which a member remembers so that it can warn if a flag is lost.
    """

    state: State
    report: SalvageReport
    highest_revision: int
    has_lost_bump: bool
    identity_rows: list[tuple[bytes, bytes]]


@contextmanager
def rebuilt(
    source: Layout, scratch: Connection, directory: Path, root_hash: bytes | None
) -> Iterator[Rebuilt]:
    """Yield the salvaged state, whose temporary database is in `directory`. Raises CommandError."""
    with Progress("Reading the log", in_bytes=False):
        log = Log(scratch, source)
    with ExitStack() as stack:
        pages, catalog = open_database(source, log, stack)
        with Progress("Reading the pages", pages.size_bytes) as progress:
            tables = Tables(scratch, pages, catalog, progress.advance)
        rebuilder = _Rebuilder(scratch, tables, log)
        rebuilder.check_sources(source)
        with Progress("Rebuilding the keys", in_bytes=False):
            state = rebuilder.rebuild(directory, stack, root_hash)
        rebuilder.report_sources(source)
        identity = rebuilder.small[Bucket.IDENTITY]
        settings = inherited_backup_notes(identity.rows) if identity.is_intact else []
        # The origin outlasts the segment that has the record of the restore.
        is_restored = bool(log.restored_index) or is_present(source.wal_dir / ORIGIN_NAME)
        has_lost_bump = is_restored and tables.is_mixed
        yield Rebuilt(state, rebuilder.report, rebuilder.highest_revision(), has_lost_bump, settings)


def open_database(source: Layout, log: Log, stack: ExitStack) -> tuple[Pages, Catalog]:
    """Open the database, or the received one that the next start would have installed."""
    path = source.backend if is_present(source.backend) else os.devnull
    pages = Pages(stack.enter_context(open(path, "rb")).fileno())  # noqa: SIM115  # the stack closes it
    if bolt.is_database(pages.read(0, _HEAD_BYTES)):
        raise CommandError(f"{source.data_dir} is a data directory of etcd, which salvage cannot read")
    catalog = choose_catalog(pages, log)
    received = ReceivedDatabases(source.snap_dir).path(log.snapshot_index)
    if (catalog.position or 0) < log.snapshot_index and is_present(received):
        pages = Pages(stack.enter_context(received.open("rb")).fileno())
        catalog = choose_catalog(pages, log)
    if catalog.position is not None and catalog.position < log.restored_index:
        catalog = Catalog({}, is_outdated=True)  # a start has created it in place of a missing one
    return pages, catalog


class _Rebuilder:
    """The steps from the damaged files to the salvaged state."""

    def __init__(self, scratch: Connection, tables: Tables, log: Log) -> None:
        self._scratch = scratch
        self._tables = tables
        self._log = log
        self.report = SalvageReport(scratch)
        self._keys = Keys(scratch, tables, self.report)
        self.small: dict[Bucket, SmallTable] = {
            bucket: read_small_table(tables, bucket, self.report) for bucket in _SMALL
        }
        self._position = tables.catalog.position
        self._is_from_log = False
        self._replayed_revision = 0

    def check_sources(self, source: Layout) -> None:
        """Refuse a log and a database that do not belong together."""
        identity = self.small[Bucket.IDENTITY]
        metadata = self._log.metadata
        stored = identity.rows.get(IDENTITY_KEY)
        if metadata is None or stored is None or identity.digest is None or not identity.is_intact:
            return
        if stored != IDENTITY_IDS.pack(metadata.NodeID, metadata.ClusterID):
            raise CommandError(
                f"{source.backend} and the log in {source.wal_dir} belong to different members: check "
                "--from-wal-dir, or move one of them away"
            )

    def rebuild(self, directory: Path, stack: ExitStack, root_hash: bytes | None) -> State:
        self._keys.choose(self._log)
        if not (self._keys.revision or self._log.last_index or self._tables.catalog.rows):
            raise CommandError("nothing can be salvaged: no record and no log entry is readable")
        accounts = Accounts(self.report)
        state = None
        if self._has_doubts() and self._log.starts_empty and self._log.covers(0, self._needed_index()):
            with ExitStack() as attempt:
                state = self._replay_whole_log(attempt.enter_context(temporary_backend(directory / "log.db")))
                if state is not None:
                    stack.enter_context(attempt.pop_all())
        if state is None:
            state = self._continue(stack.enter_context(temporary_backend(directory / "base.db")), accounts)
        else:
            self._is_from_log = True
            self.report.clear()
            self._scratch.execute("DELETE FROM placeholders")
            replay = Replay(state, self._scratch, self.report, accounts, Doubts())
            self._replayed_revision = replay.run(self._log, self._needed_index())
        for key in self._keys.keys_after(encode_revision(self._replayed_revision + 1)):
            self.report.add(key, Fate.UNCERTAIN, "a page has a later change of it, which the log lacks")
        log = self._log
        self.report.is_end_unknown = not log.exists or log.has_bad_end or self._is_ahead_of_log()
        is_verified = self.report.is_complete and (self._is_from_log or self._tables.catalog.seal is not None)
        accounts.finish(state.backend, root_hash, is_verified=is_verified)
        return state

    def _is_ahead_of_log(self) -> bool:
        return max(self._log.last_index, self._log.snapshot_index) < (self._position or 0)

    def _has_doubts(self) -> bool:
        has_placeholders = self._scratch.execute("SELECT 1 FROM placeholders").fetchone() is not None
        return (
            has_placeholders
            or self._position is None
            or self._tables.catalog.seal is None
            or bool(self._keys.unverified or self.report.listed_keys or self.report.unnamed)
            or not all(table.is_intact for table in self.small.values())
        )

    def _needed_index(self) -> int:
        """Return the index that a replay must reach without a hole, to replace the database."""
        if self._position is None or self._tables.is_mixed:
            return self._log.last_index if self._keys.revision else 0
        return self._position

    def _replay_whole_log(self, backend: Backend) -> State | None:
        """Return the state at `_needed_index`, or None if it lacks an intact record of the database."""
        state = offline_state(backend, LEASE_TTL_MIN_S)
        log = self._log
        last = self._needed_index()
        if any(index <= last for index in log.unchecked | log.doubtful) or not replay_exactly(
            state, log, last
        ):
            return None
        for record, crc in self._keys.verified_records():
            data = backend.get(Bucket.KEY, record)
            is_compacted = data is None and main_of(record) <= state.store.compact_revision
            if not is_compacted and (data is None or crc_of(data) != crc):
                return None
        return state

    def _continue(self, backend: Backend, accounts: Accounts) -> State:
        """Load the intact parts of the database, and apply the log to them."""
        log = self._log
        small = self.small
        report = self.report
        position = self._position
        if position is None:
            # The database includes at least the entries up to the raft snapshot, unless its pages are lost.
            is_whole = bool(self._tables.catalog.rows) and not self._tables.is_mixed
            position = log.snapshot_index if is_whole else max(log.first_index - 1, 0)
            if log.exists:
                report.warn(
                    f"the database's place in the log is unknown; entries after {position} were applied"
                )
        if not small[Bucket.LEASE].is_intact:
            rebuild_leases(small[Bucket.LEASE], self._keys, log, position, report)
        accounts.rebuild(small, log, position)
        v2_position = rebuild_v2(small, log, position, report)
        self._load(backend)
        state = offline_state(backend, LEASE_TTL_MIN_S)
        loaded_revision = state.store.revision
        if report.unnamed:
            restore_unnamed(state, self._scratch, self._keys, log.requests(position), report)
        added_revisions = state.store.revision - loaded_revision  # the old member did not have these
        doubts = Doubts(
            all_writes=self._position is None or self._tables.is_mixed or not small[Bucket.ALARM].is_intact,
            compares=bool(report.unnamed),
            leases=not small[Bucket.LEASE].is_intact,
            auth_revision=self._tables.catalog.seal is None,
        )
        replay = Replay(state, self._scratch, report, accounts, doubts)
        self._replayed_revision = replay.run(log, position, v2_position) - added_revisions
        return state

    def _load(self, backend: Backend) -> None:
        for bucket, table in self.small.items():
            if bucket not in (Bucket.META, Bucket.IDENTITY):
                for key, value in table.rows.items():
                    backend.put(bucket, key, value)
        meta = self.small[Bucket.META]
        compacted = main_of(meta.rows.get(SCHEDULED, b"")) if meta.is_intact else 0
        if meta.digest is None:
            compacted = min(compacted, self._keys.revision)
        if compacted:
            backend.put(Bucket.META, SCHEDULED, encode_revision(compacted))
            backend.put(Bucket.META, FINISHED, encode_revision(compacted))
        leases = {int.from_bytes(key, signed=True) for key in self.small[Bucket.LEASE].rows}
        import_records(backend, self._keys.records(), leases)
        last = backend.last(Bucket.KEY)
        if self._keys.revision > (0 if last is None else main_of(last[0])):
            backend.put(Bucket.KEY, encode_revision(self._keys.revision), b"")
        backend.flush_sync()

    def highest_revision(self) -> int:
        highest = max(self._replayed_revision, self._keys.revision)
        if self.report.is_complete:
            return highest
        # A restore may have raised the revision by billions. Clients reveal that in their compactions.
        compactions = (request.revision for kind, request, _ in self._log.requests() if kind == "compaction")
        return max(chain((highest,), (revision for revision in compactions if revision < 1 << 60)))

    def report_sources(self, source: Layout) -> None:
        """Add the warnings about the files as a whole."""
        report = self.report
        log = self._log
        keys = self._keys
        report.warnings += log.warnings
        if not log.exists:
            report.warn(
                f"{source.wal_dir} has no log, so the latest writes may be lost. If the log is elsewhere, "
                "salvage again with --from-wal-dir"
            )
        elif log.has_bad_end:
            report.warn("the log ends in an unreadable record; unless a crash has torn it, writes are lost")
        elif self._is_ahead_of_log():
            report.warn("the log ends before the database, so the latest writes may be lost")
        if self._is_from_log:
            report.warn("the database is damaged or cannot be verified, so it was rebuilt from the log")
            return
        if self._tables.is_mixed:
            report.warn_of_loss(
                f"{source.backend} is missing, or has lost its list of tables. Its last revision is unknown: "
                "if clients have seen a higher one than the new member's, raise --bump-revision"
            )
        elif self._tables.catalog.seal is None:
            report.warn("the database has no usable digests, so leases, users and v2 keys cannot be verified")
        if report.unverified:
            report.warn(
                f"{report.unverified} records have no checksum, so a changed value would go unnoticed"
            )
        if keys.rebuilt:
            report.warn(f"{keys.rebuilt} damaged records were rebuilt, and match their checksums")
