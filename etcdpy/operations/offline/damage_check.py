"""Searches the log and the database of a stopped member for damage, read-only."""

from dataclasses import dataclass, field
from typing import Final
lazy from pathlib import Path

from google.protobuf.message import DecodeError

from etcdpy.foundation.paths import is_present
from etcdpy.foundation.read_errors import is_unreadable
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.stopped_member import StoppedMember, read_member
from etcdpy.server.interfaces.scheduler import ROWS_MAX
from etcdpy.server.snapshots import ReceivedDatabases
from etcdpy.server.startup.bootstrap import HEAD_BYTES, IDENTITY_IDS, IDENTITY_KEY, Layout
from etcdpy.state.cluster.ids import parse_id
from etcdpy.state.cluster.member import decode_member
from etcdpy.state.mvcc.errors import Finding
from etcdpy.state.mvcc.scrub import CrossCheck
from etcdpy.storage import bolt, wal
from etcdpy.storage.backend import NAMES, Bucket, Reader
from etcdpy.storage.backend.buckets import CONSISTENT_INDEX, TAILS_NAME
from etcdpy.storage.backend.file_check import BadPages
from etcdpy.storage.backend.layers import Layers
from etcdpy.storage.backend.read_only import open_tables
from etcdpy.storage.backend.structure import TableCheck
from etcdpy.storage.wal.errors import WAY_OUT

# The tables that a check of the keys reads, apart from the checksums, which earlier releases do not have.
NEEDED_TABLES: Final = frozenset(
    [TAILS_NAME, *(NAMES[bucket] for bucket in (Bucket.KEY, Bucket.META, Bucket.INDEX, Bucket.LINKS))]
)


@dataclass(slots=True)
class DamageReport:
    """The result of the checks.

    Attributes:
        findings: an ordered set.
        records: the number of records that were checked, or None if the file is too damaged for that.
        applied_index: the last entry that the database includes, if known.
        identity: the ids of the member and its cluster as the database stores them, if known.
        voters: the ids of the voters that the database lists.
    """

    findings: dict[Finding, None] = field(default_factory=dict)
    records: int | None = None
    has_all_sums: bool = False
    applied_index: int | None = None
    identity: bytes | None = None
    voters: list[int] = field(default_factory=list)

    def add(self, reason: object) -> None:
        self.findings[Finding(str(reason))] = None


def is_bbolt(path: Path) -> bool:
    try:
        with path.open("rb") as file:  # not mapped, because an unreadable block would cause a bus error
            return bolt.is_database(file.read(HEAD_BYTES))
    except OSError as error:
        if isinstance(error, FileNotFoundError) or is_unreadable(error):
            return False
        raise


def check_database(path: Path, report: DamageReport) -> None:
    """Check the pages and the keys of a database, and add the findings to `report`."""
    if not is_present(path):
        report.add(f"{path} is missing")
        return
    with path.open("rb") as file:
        try:
            names = _check_pages(file.fileno(), path.stat().st_size, report)
            if names >= NEEDED_TABLES:
                with open_tables(path, file.fileno(), names, report.add) as view:
                    _check_keys(view, report)
                    if NAMES[Bucket.IDENTITY] in names:
                        report.identity = view.get(Bucket.IDENTITY, IDENTITY_KEY)
                    if NAMES[Bucket.MEMBERS] in names:
                        _read_voters(view, report)
        except BadPages as error:
            report.add(f"{path}: {error}")


def _check_pages(descriptor: int, size_bytes: int, report: DamageReport) -> set[bytes]:
    """Check the structure of the file, and return the names of the intact tables. Raises BadPages."""
    intact = set()
    with (
        Progress("Checking pages", size_bytes) as progress,
        TableCheck(descriptor, progress.advance) as check,
    ):
        for name in sorted(NEEDED_TABLES - check.tables.keys()):
            report.add(f"table {name.decode()} is missing")
        for name in check.tables:
            try:
                check.check_table(name)
                intact.add(name)
            except BadPages as error:
                report.add(error)
        try:
            check.check_rest()
        except BadPages as error:
            report.add(f"the database: {error}")
    return intact


def _check_keys(view: Reader, report: DamageReport) -> None:
    check = CrossCheck(Layers(view), lambda _error: None, ROWS_MAX)
    rows = sum(view.entries(bucket) for bucket in (Bucket.KEY, Bucket.INDEX, Bucket.LINKS))
    with Progress("Checking keys", rows, in_bytes=False) as progress:
        for findings in check.steps():
            report.findings.update(dict.fromkeys(findings))
            progress.advance_to(check.rows)
    records = view.entries(Bucket.KEY)
    report.has_all_sums = view.has_all_sums
    report.records = records
    report.applied_index = int.from_bytes(view.get(Bucket.META, CONSISTENT_INDEX) or b"", "big")


def _read_voters(view: Reader, report: DamageReport) -> None:
    rows = view.items(Bucket.MEMBERS)
    try:
        report.voters = [parse_id(key.decode()) for key, data in rows if not decode_member(data).is_learner]
    except ValueError as error:
        report.add(f"the membership cannot be decoded: {error}")


def check_log(layout: Layout, report: DamageReport) -> None:
    """Read the log as a start does, and check that it continues the database."""
    try:
        with Progress("Checking the log", in_bytes=False):
            member = read_member(layout)
    except (CommandError, wal.WalError, DecodeError) as error:
        report.add(str(error).removesuffix(f" {WAY_OUT}"))  # the command's error gives the advice
        return
    index = report.applied_index
    snapshot_index = member.snapshot_index
    if index is None:
        return
    if index >= snapshot_index:
        _check_same_member(layout, member, index, report)
    elif not is_present(ReceivedDatabases(layout.snap_dir).path(snapshot_index)):  # a start would install it
        report.add(f"the database is at index {index}, before the raft snapshot at {snapshot_index}")


def _check_same_member(
    layout: Layout, member: StoppedMember, applied_index: int, report: DamageReport
) -> None:
    """Check that the database belongs to the log, as a start does."""
    ids = (member.identity.member_id, member.identity.cluster_id)
    stored = report.identity
    last_index = member.snapshot_index + len(member.entries)
    if stored is not None and stored != IDENTITY_IDS.pack(*ids):
        other = IDENTITY_IDS.unpack(stored) if len(stored) == IDENTITY_IDS.size else (0, 0)
        report.add(
            f"{layout.backend} is the database of member {other[0]:x} of cluster {other[1]:x}, but the log "
            f"in {layout.wal_dir} is that of member {ids[0]:x} of cluster {ids[1]:x}. Check --wal-dir"
        )
    elif report.voters == [ids[0]] and applied_index > last_index:  # another voter would send the entries
        report.add(f"the database is at index {applied_index}, but the log ends at {last_index}")
