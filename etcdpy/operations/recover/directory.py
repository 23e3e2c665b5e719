"""A stopped member's data directory, intact or damaged, as the source of a recovery."""

import shutil
import sqlite3
import struct
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from functools import cached_property, partial
from typing import Final, NamedTuple
lazy from pathlib import Path

from google.protobuf.message import DecodeError

from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.paths import is_present
from etcdpy.foundation.read_errors import is_unreadable
from etcdpy.operations.backup.applying import offline_state
from etcdpy.operations.backup.archiver.notes import Place
from etcdpy.operations.backup.bases import temporary_backend
from etcdpy.operations.fencing.files import read_notes
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import Progress, file_progress
from etcdpy.operations.offline import damage_check
from etcdpy.operations.offline.lock import lock_for_reading
from etcdpy.operations.offline.new_member import inherited_backup_notes
from etcdpy.operations.offline.stopped_member import read_member_quickly, replay_membership
from etcdpy.operations.recover import member_log
from etcdpy.operations.recover.continuation import continued
from etcdpy.operations.recover.facts import Facts, Fingerprint, SourceKind
from etcdpy.operations.recover.source import Loaded, MemberSource
from etcdpy.operations.root_user import read_switch
from etcdpy.operations.salvage.log import Log
from etcdpy.operations.salvage.rebuild import LEASE_TTL_MIN_S, open_database
from etcdpy.operations.salvage.source import salvaged_data, write_report
from etcdpy.raft import codec as raft_codec
from etcdpy.server.agreement.disagreement import DISAGREEMENT_NAME
from etcdpy.server.interfaces.errors import UnreadableEntry
from etcdpy.server.member.history_id import HISTORY_ID_NAME
from etcdpy.server.member.origin import ORIGIN_NAME
from etcdpy.server.member.stored_id import decode_id
from etcdpy.server.report.backup_settings import PLACE_KEY
from etcdpy.server.snapshots import ReceivedDatabases
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM, IDENTITY_IDS, IDENTITY_KEY
from etcdpy.server.startup.fence import FENCED_NAME, read_cause
from etcdpy.state.cluster.ids import format_id
from etcdpy.state.cluster.member import MemberRecord, decode_member
from etcdpy.state.mvcc import CorruptStore
from etcdpy.state.mvcc.compaction import SCHEDULED
from etcdpy.state.mvcc.key_index import TOMBSTONE_BYTES
from etcdpy.state.mvcc.records import main_of
from etcdpy.storage import wal
from etcdpy.storage.backend import NAMES, BackendCorrupt, BackendError, Bucket
from etcdpy.storage.backend.buckets import CONSISTENT_INDEX, TAILS_NAME, TERM
from etcdpy.storage.backend.file_check import BadPages
from etcdpy.storage.backend.read_only import open_tables
from etcdpy.storage.backend.structure import TableCheck
from etcdpy.storage.wal.committed_reader import CommittedReader
from etcdpy.storage.wal.entry_reader import EntryUnavailable
lazy from etcdpy.operations.recover.old_members import OldMembers
lazy from etcdpy.operations.recover.requests import Build
lazy from etcdpy.raft.messages import Entry
lazy from etcdpy.server.member.state import State
lazy from etcdpy.server.startup.bootstrap import Layout
lazy from etcdpy.state.mvcc.key_index import Row

_SMALL_BUCKETS: Final = (Bucket.IDENTITY, Bucket.MEMBERS, Bucket.MEMBERS_REMOVED)
_DATABASE_DAMAGE: Final = (BadPages, BackendCorrupt, CorruptStore)


class _Head(NamedTuple):
    """The last entry that a database includes, its revision, and its member. None and 0 mean unknown."""

    applied: int | None
    term: int = 0
    revision: int | None = None
    identity: bytes | None = None
    small_rows: Mapping[Bucket, Sequence[Row]] = {}


class DirectorySource(MemberSource):
    """A data directory, which stays locked until `stack` is closed.

    Attributes:
        members: the members of its cluster, as far as the log shows them.
        own_record: the membership record of its own member, if the log or the database has it.
        needs_salvage: whether a salvage has to read it, because it is damaged, torn or not verified.
    """

    def __init__(self, name: str, layout: Layout, lock_timeout_s: float, stack: ExitStack) -> None:
        self.layout = layout
        self.in_use = not is_copy(layout)
        self._stack = stack
        self.needs_salvage = True
        self._database = layout.backend
        self._log_damage = ""
        self._database_damage = ""
        stack.enter_context(lock_for_reading(layout, lock_timeout_s))
        with Progress(f"Reading {name}", in_bytes=False):
            tail = self._read_tail()
            head = self._read_head(tail.snapshot_index)
        member_id = tail.identity.member_id
        cluster_id = tail.identity.cluster_id
        if member_id and head.identity not in (None, IDENTITY_IDS.pack(member_id, cluster_id)):
            raise CommandError(
                f"{layout.backend} and the log in {layout.wal_dir} belong to different members: check "
                "--from-wal-dir and --wal-dir, or move one of them away"
            )
        self.members = tail.members
        self._snapshot_index = tail.snapshot_index
        gave_way = bool(read_cause(wal.RealFiles(), layout.wal_dir).gave_way_to)
        self.is_fenced = is_present(layout.wal_dir / FENCED_NAME) and not gave_way
        notes = read_notes(layout.wal_dir, cluster_id)
        self.record = None if notes is None else notes.record
        if self.record is not None and not tail.snapshot_index:
            # A joining member receives the recovery's record before the snapshot with the data. Until that
            # arrives, the member lacks the writes of the logs that the record lists.
            self.record = replace(self.record, logs=())
        self.is_restored = is_present(layout.wal_dir / ORIGIN_NAME)
        self.own_record = next((member for member in tail.members if member.id == member_id), None)
        self.own_record = self.own_record or _stored_record(head)
        self._identity_rows = dict(head.small_rows.get(Bucket.IDENTITY, ()))
        self.place = Place.decode(self._identity_rows.get(PLACE_KEY, b""))
        self._old_members = tail.old_members
        self._old_members.add_members(tail.members)
        self._old_members.add_buckets(lambda bucket: head.small_rows.get(bucket, ()))
        self._old_members.ids |= {member_id} - {0}
        # Whether the log is readable and reaches the database's last entry. `_merge` compares that entry.
        self._is_log_complete = not self._log_damage and max(tail.entries, default=0) >= (head.applied or 0)
        entries = self._merge(tail, head)
        facts = Facts(
            name,
            SourceKind.DIRECTORY,
            head.revision,
            cluster_id=cluster_id,
            history_id=_read_history_id(layout, tail.snapshot_index),
            member_id=member_id,
            members=frozenset(member.id for member in tail.members),
            entries=entries,
            committed=max(tail.committed, head.applied or 0),
            damage=self._log_damage or self._database_damage,
            is_end_unknown=bool(self._log_damage) and head.applied is None,
            has_disagreement=is_present(layout.snap_dir / DISAGREEMENT_NAME),
            has_login=tail.auth_enable_index > (head.applied or 0) or _has_stored_login(self._database),
        )
        if _may_hide_force(tail, head):
            damage = facts.damage or "the log has lost its end, which may have removed members"
            facts = replace(facts, damage=damage, is_end_unknown=True)
        # An entry without content stands for a Raft snapshot. A restore creates one in the bootstrap term.
        # One in a later term may include writes that the log no longer has.
        self.has_written = any(
            entry.write_id or (not entry.content and entry.term > BOOTSTRAP_TERM)
            for entry in entries.values()
        )
        has_data = facts.has_data or facts.history_id
        self.facts = replace(
            facts, pending_writes=facts.writes_after(head.applied or 0), is_unused=not has_data
        )

    def read_entries(self, windows: Sequence[range]) -> Mapping[int, Fingerprint]:
        end = self._snapshot_index + 1
        wanted = {index for window in windows for index in range(window.start, min(window.stop, end))}
        if not self._log_damage:
            with suppress(wal.WalError, DecodeError):  # an old segment is damaged, which `verified` reports
                return member_log.read_committed(self.layout, wanted) if wanted else {}
        log = self._salvaged_log
        return member_log.fingerprints(
            entry for window in windows for entry in log.entries(window.start - 1, window.stop - 1)
        )

    def verified(self) -> Facts:
        if self.facts.is_verified:
            return self.facts
        report = damage_check.DamageReport()
        if self.facts.damage:
            report.add(self.facts.damage)
        # What looks like a torn write may be damage. Only a salvage reads past it, and reports it.
        is_torn = True
        try:
            if not self._log_damage:
                with Progress("Checking the log", in_bytes=False):
                    is_torn = member_log.has_torn_end(self.layout)
            if not report.findings:
                damage_check.check_database(self._database, report)
        except (wal.WalError, *_DATABASE_DAMAGE) as error:
            report.add(_without_advice(error))
        damage = next((finding.reason for finding in report.findings), "")
        self.needs_salvage = bool(damage) or is_torn or not (report.has_all_sums and self._is_log_complete)
        unbroken_from = 0
        if damage and self._is_log_complete:
            unbroken_from = self._snapshot_index + 1
            with suppress(wal.WalError, DecodeError):
                unbroken_from = member_log.find_unbroken_start(self.layout)
        return replace(self.facts, damage=damage, unbroken_from=unbroken_from, is_verified=True)

    def read_terms(self) -> list[tuple[int, int]]:
        """Return the first index and the number of each term in the log, or nothing if they are uncertain."""
        if self._is_log_complete:
            with suppress(wal.WalError, DecodeError):
                return member_log.read_terms(self.layout)
        return []

    def read_members(self, scratch_dir: Path | None) -> OldMembers:
        return self._old_members

    @contextmanager
    def load(self, scratch_dir: Path, request: Build) -> Iterator[Loaded]:
        with ExitStack() as stack:
            loaded = None
            if not self.needs_salvage:
                with suppress(UnreadableEntry, EntryUnavailable, *_DATABASE_DAMAGE):
                    loaded = stack.enter_context(continued(self, self, scratch_dir, request))
            if loaded is None:
                cluster = request.cluster
                salvaging = salvaged_data(self.layout, scratch_dir, cluster.root_password_file, cluster.bump)
                salvaged, data = stack.enter_context(salvaging)
                losses = salvaged.report.summarize_losses()
                # A last record that a crash has torn is no loss, because a normal start drops it too. A
                # missing log gets here only if the operator has accepted it with `--allow-missing-log`.
                is_accepted = self._is_log_complete or not wal.exists(self.layout.wal_dir)
                if salvaged.report.is_end_unknown and not is_accepted:
                    losses.append("any writes that the log has lost at its end")
                data_dir = request.member.layout.data_dir
                describe = partial(write_report, salvaged, data_dir, is_json=request.caller.is_json)
                loaded = Loaded(data, salvaged.highest_revision, describe, losses)
            yield loaded

    @contextmanager
    def open_base(self, scratch_dir: Path) -> Iterator[State]:
        copy = scratch_dir / "copy.db"
        with file_progress("Copying the database", copy):
            try:
                shutil.copyfile(self._database, copy)
            except OSError as error:
                raise CommandError(f"cannot copy {self._database} to {copy}: {error.strerror}") from error
        with temporary_backend(copy) as backend:
            yield offline_state(backend, LEASE_TTL_MIN_S)

    def entries_after(self, index: int) -> Iterator[Entry]:
        last_index = self.facts.last_index
        if index < last_index:
            reader = CommittedReader(wal.RealFiles(), self.layout.wal_dir)
            for encoded in reader.read(index + 1, last_index, (last_index, self.facts.last_term)):
                yield from raft_codec.decode_entries([encoded])

    def backup_notes(self) -> list[Row]:
        return inherited_backup_notes(self._identity_rows)

    def v2_rows(self) -> list[Row]:
        _, rows = replay_membership(read_member_quickly(self.layout), self.facts.last_index)
        return list(rows)

    @property
    def has_v2_in_log(self) -> bool:
        """Whether `v2_rows` is complete. The raft snapshot of a restore lacks the v2 keys."""
        return not self._snapshot_index or self.facts.entries[self._snapshot_index].term > BOOTSTRAP_TERM

    @cached_property
    def _salvaged_log(self) -> Log:
        # SQLite keeps a database without a name in an unlinked temporary file.
        return Log(self._stack.enter_context(closing(sqlite3.connect(""))), self.layout)

    def _read_tail(self) -> member_log.Tail:
        try:
            return member_log.read_intact_tail(self.layout)
        except (CommandError, wal.WalError, DecodeError) as error:
            self._log_damage = _without_advice(error)
        return member_log.read_damaged_tail(self._salvaged_log)

    def _read_head(self, snapshot_index: int) -> _Head:
        received = ReceivedDatabases(self.layout.snap_dir).path(snapshot_index)
        try:
            head = _read_intact_head(self._database)
            if (head.applied or 0) < snapshot_index and is_present(received):  # a start would install it
                self._database = received
                head = _read_intact_head(received)._replace(identity=head.identity)
        except FileNotFoundError:
            self._database_damage = f"{self._database} is missing"
        except _DATABASE_DAMAGE as error:
            self._database_damage = f"{self._database}: {error}"
        else:
            if (head.applied or 0) >= snapshot_index:
                return head
            self._database_damage = f"{self._database} is older than the raft snapshot"
        with ExitStack() as stack:
            _, catalog = open_database(self.layout, self._salvaged_log, stack)
        return _Head(None if catalog.is_outdated else catalog.position)

    def _merge(self, tail: member_log.Tail, head: _Head) -> dict[int, Fingerprint]:
        """Return the entries of the log, and the database's last one if the log lacks it."""
        if not head.applied or not head.term:
            return tail.entries
        if (logged := tail.entries.get(head.applied)) is not None:
            if logged.term != head.term:
                self._database_damage = f"the database and the log differ at index {head.applied}"
                self._is_log_complete = False
            return tail.entries
        # The lost part of the log may have replaced the uncommitted entries of an earlier term.
        kept = {
            index: fingerprint
            for index, fingerprint in tail.entries.items()
            if index <= tail.committed or fingerprint.term >= head.term
        }
        return kept | {head.applied: Fingerprint(head.term)}


def is_copy(layout: Layout) -> bool:
    """Return whether this is data that a recovery has set aside."""
    return ".before" in layout.data_dir.name


def count_keys(database: Path) -> int | None:
    """Return the number of keys in a stopped member's database, or None if it cannot be read."""
    names = [TAILS_NAME, NAMES[Bucket.INDEX]]
    with suppress(OSError, BackendError, *_DATABASE_DAMAGE), database.open("rb") as file:
        with TableCheck(file.fileno(), lambda _size: None) as check:
            _check_tables(check, names)
        with open_tables(database, file.fileno(), names, _refuse) as view:
            return sum(len(entry) != TOMBSTONE_BYTES for _, entry in view.items(Bucket.INDEX))
    return None


def _may_hide_force(tail: member_log.Tail, head: _Head) -> bool:
    """Return whether the lost end of a log may have removed members, as `--force-new-cluster` does.

    The database's last entry could then have the term and index of a different entry in another source.
    """
    if max(tail.entries, default=0) >= (head.applied or 0):
        return False
    stored = dict(head.small_rows.get(Bucket.MEMBERS, ()))
    others = {member.id for member in tail.members} - {tail.identity.member_id}
    return any(format_id(member_id).encode() not in stored for member_id in others)


def _stored_record(head: _Head) -> MemberRecord | None:
    with suppress(KeyError, ValueError, struct.error):
        member_id, _ = IDENTITY_IDS.unpack(head.identity or b"")
        return decode_member(dict(head.small_rows[Bucket.MEMBERS])[format_id(member_id).encode()])
    return None


def _has_stored_login(database: Path) -> bool:
    with suppress(ConfigError):  # `_read_head` has reported the damage
        return bool(read_switch(database))
    return False


def _without_advice(error: Exception) -> str:
    return str(error).partition(". ")[0]


def _read_intact_head(path: Path) -> _Head:
    """Read the head of a database, after checking the pages that this needs."""
    with path.open("rb") as file:
        with TableCheck(file.fileno(), lambda _size: None) as check:
            names = [TAILS_NAME, NAMES[Bucket.META], NAMES[Bucket.KEY]]
            names += check.tables.keys() & {NAMES[bucket] for bucket in (Bucket.SUMS, *_SMALL_BUCKETS)}
            _check_tables(check, names)
        with open_tables(path, file.fileno(), names, _refuse) as view:
            meta = dict(view.items(Bucket.META))
            last = view.last(Bucket.KEY)
            return _Head(
                int.from_bytes(meta.get(CONSISTENT_INDEX, b"")),
                int.from_bytes(meta.get(TERM, b"")),
                max(1, main_of(meta.get(SCHEDULED, b"")), 0 if last is None else main_of(last[0])),
                view.get(Bucket.IDENTITY, IDENTITY_KEY) if NAMES[Bucket.IDENTITY] in names else None,
                {bucket: list(view.items(bucket)) for bucket in _SMALL_BUCKETS if NAMES[bucket] in names},
            )


def _check_tables(check: TableCheck, names: Sequence[bytes]) -> None:
    for name in names:
        if name not in check.tables:
            _refuse(f"table {name.decode()} is missing")
        check.check_table(name)


def _refuse(reason: str) -> None:
    raise BadPages(reason)


def _read_history_id(layout: Layout, snapshot_index: int) -> int:
    try:
        value, required_index = decode_id((layout.wal_dir / HISTORY_ID_NAME).read_bytes())
    except FileNotFoundError, NotADirectoryError, ValueError:
        return 0
    except OSError as error:
        if is_unreadable(error):  # as if its checksum were wrong
            return 0
        raise
    return value if required_index in (0, snapshot_index) else 0
