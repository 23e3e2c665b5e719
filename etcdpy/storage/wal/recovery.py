"""Replay a log at startup: turn the records of its segments into entries, hard state and metadata.

Every segment but the newest was fsynced before the next one started, so any error in it is corruption. The
newest may end in a torn write (see `torn_write`). Valid records are also cross-checked, because the CRC does
not cover a record's kind and Raft must never receive a log with a gap: indexes must be consecutive, terms
must not decrease, and the commit index must not exceed the last entry.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from google.protobuf.message import DecodeError, Message

from etcdpy.proto import raft_pb2, wal_pb2
from etcdpy.proto.wire.entry_head import TAG_TYPE, read_entry_head
from etcdpy.storage.wal.entry_reader import Runs
from etcdpy.storage.wal.errors import CorruptRecord, MissingEntries, MissingSnapshotRecord
from etcdpy.storage.wal.record import BadRecord, RecordKind, RecordReader, content_end
from etcdpy.storage.wal.segment import contiguous_end, list_segments
from etcdpy.storage.wal.segment_file import SegmentFile
from etcdpy.storage.wal.torn_write import is_torn

if TYPE_CHECKING:
    from etcdpy.storage.wal.files import Files
    from etcdpy.storage.wal.segment import SegmentName


# Module constants, because looking up an enum member costs as much as comparing bytes.
_METADATA: Final = RecordKind.METADATA
_ENTRY: Final = RecordKind.ENTRY
_STATE: Final = RecordKind.STATE
_CONF_CHANGE: Final = int(raft_pb2.EntryConfChange)
_CONF_CHANGE_V2: Final = int(raft_pb2.EntryConfChangeV2)

# At one election per millisecond, reaching this term takes nine thousand years. A larger value indicates
# corruption: for example, a damaged record kind can cause a member id to be read as a term.
_TERM_MAX: Final = 1 << 48


@dataclass(slots=True, frozen=True)
class SnapshotRecord:
    """The WAL record of a snapshot that covers the entries up to `index`. Recovery can start from it.

    `conf_state` is an encoded ConfState.
    """

    index: int = 0
    term: int = 0
    conf_state: bytes | None = None

    def encode(self) -> bytes:
        message = wal_pb2.Snapshot(index=self.index, term=self.term)
        if self.conf_state is not None:
            message.conf_state.MergeFromString(self.conf_state)
            message.conf_state.SetInParent()
        return message.SerializeToString()


@dataclass(slots=True, frozen=True)
class DiscardedTail:
    """A torn write that was removed from the end of a segment. `copy` is a copy of the original segment."""

    path: Path
    offset: int
    size_bytes: int
    copy: Path


@dataclass(slots=True)
class Recovered:
    """The contents of a log after a snapshot.

    `encoded` holds the entries as they were written. If a torn write was removed, `discarded` describes it.
    `next_snapshot` is the first snapshot record after the one at which the log was opened.
    """

    metadata: bytes
    hard_state: raft_pb2.HardState | None
    encoded: list[bytes]
    discarded: DiscardedTail | None = None
    next_snapshot: SnapshotRecord | None = None

    @property
    def entries(self) -> list[raft_pb2.Entry]:
        """The decoded entries. Every access decodes them again."""
        return [raft_pb2.Entry.FromString(data) for data in self.encoded]


class SegmentScan:
    """Reads one segment with a `RecordReader`, and distinguishes a torn final write from corruption.

    Attributes:
        record: the record that `advance` has read. After the scan, its `offset` is the position for the next
            record, and its `crc` is the running CRC there.
        torn: whether a torn write must be removed at that position.
    """

    def __init__(
        self, name: SegmentName, path: Path, file: SegmentFile, crc: int | None, *, newest: bool
    ) -> None:
        self.name = name
        self.path = path
        self.file = file
        self.record = RecordReader(file, crc)
        self.torn = False
        self._newest = newest

    def advance(self) -> bool:
        """Read the next record. Return False at the end.

        Raises:
            CorruptRecord: the segment is damaged.
        """
        reader = self.record
        try:
            if reader.advance():
                return True
            if content_end(self.file) <= reader.offset:
                return False
            reason = "the log has a hole, with more data after it"
        except BadRecord as bad:
            reason = bad.reason
        if not (self._newest and is_torn(self.file, reader.offset, self.name.first_index)):
            raise CorruptRecord(self.path, reader.offset, reason)
        self.torn = True
        return False


def scan_segments(files: Files, directory: Path, names: Sequence[SegmentName]) -> Iterator[SegmentScan]:
    """Yield a scan of each segment. Finish each scan before the next, which continues its CRC chain."""
    crc: int | None = None
    for name in names:
        path = directory / str(name)
        scan = SegmentScan(name, path, SegmentFile(files, path), crc, newest=name == names[-1])
        yield scan
        crc = scan.record.crc


def read_metadata(files: Files, directory: Path) -> bytes:
    """Return the metadata of a log without opening it, or nothing if it has none. Raises WalError."""
    for scan in scan_segments(files, directory, list_segments(files, directory)[-1:]):
        while scan.advance():
            if scan.record.kind is _METADATA:
                return scan.record.body
    return b""


class Recovery:
    """Collects the entries and hard state written after a snapshot, one segment at a time.

    Attributes:
        runs: where the entries of `encoded` are in the files.
        synced_offset: an offset in the last segment that was read, up to which an fsync has succeeded.
    """

    def __init__(self, snapshot: SnapshotRecord) -> None:
        self.metadata: bytes | None = None
        self.hard_state: raft_pb2.HardState | None = None
        self.hard_state_bytes = b""
        self.encoded: list[bytes] = []
        self.runs = Runs()
        self.synced_offset = 0
        self._terms: list[int] = []
        self._snapshot = snapshot
        self._snapshot_found = False
        self._next_snapshot: SnapshotRecord | None = None
        self._term_at_snapshot = 0  # term of the entry at the snapshot's index, or 0 if there is none
        self._path: Path
        self._offset = 0

    @property
    def last_index(self) -> int:
        return self._snapshot.index + len(self.encoded)

    def read_segment(self, scan: SegmentScan) -> None:
        """Read one segment. Segments must be passed in name order."""
        self._path = scan.path
        head = [_METADATA, RecordKind.CRC]
        record = scan.record
        crc_before = 0
        self.synced_offset = 0
        entries_end = 0
        while scan.advance():
            self._offset = record.start
            kind = record.kind
            if head and (expected := head.pop()) is not kind:
                raise self._corrupt(f"a {kind.name} record where the segment must have {expected.name}")
            if kind is _ENTRY:
                if record.start != entries_end:  # a new append, so the entries before it were fsynced
                    self.synced_offset = entries_end
                entries_end = record.offset
                self._read_entry(record.body)
                if self.encoded:
                    self.runs.add(self.last_index, self.last_index, scan.name, record.start, crc_before)
            elif kind is _STATE:
                self._read_state(record.body)
            elif kind is RecordKind.SNAPSHOT:
                self._read_snapshot(record.body)
            elif kind is _METADATA:
                self._read_metadata(record.body)
            else:
                assert kind is RecordKind.CRC, f"no reader for {kind}"  # the scan has already verified it
            crc_before = record.crc or 0
        if head:
            raise CorruptRecord(scan.path, record.offset, "the header of the segment is incomplete")

    def finish(self, directory: Path) -> Recovered:
        """Validate and return the recovered contents of the log."""
        assert self.metadata is not None, f"no segment of {directory} was read"
        if not self._snapshot_found:
            raise MissingSnapshotRecord(
                directory, f"the log has no record of a snapshot at index {self._snapshot.index}"
            )
        state = self.hard_state
        if state is not None and state.commit > self.last_index:
            raise MissingEntries(
                directory,
                f"entries up to {state.commit} were committed but the log ends at {self.last_index}",
            )
        if state is not None and self._terms and state.term < self._terms[-1]:
            # The member crashed after the entries reached the disk but before their hard state did. It had
            # entered the entries' term, but never saved a vote in that term. The corrected hard state is
            # written to the log, because a lower term after these entries would look like corruption.
            state = raft_pb2.HardState(term=self._terms[-1], vote=0, commit=state.commit)
            self.hard_state_bytes = state.SerializeToString()
            self.hard_state = state
        return Recovered(self.metadata, state, self.encoded, next_snapshot=self._next_snapshot)

    def _corrupt(self, reason: str) -> CorruptRecord:
        return CorruptRecord(self._path, self._offset, reason)

    def _read_metadata(self, body: bytes) -> None:
        if self.metadata is None:
            self.metadata = body
        elif body != self.metadata:
            raise self._corrupt(
                "the metadata differs from that of an earlier segment: the segments are from different logs"
            )

    def _read_entry(self, body: bytes) -> None:
        kind, term, index, data_bytes = read_entry_head(body) or self._parse_entry(body)
        # If its kind is damaged, a hard state record parses as an entry. Its term is then read as the entry
        # type, its vote as the term, and its commit index as the index.
        if not index or not 0 < term <= _TERM_MAX:
            raise self._corrupt(f"not a raft entry: index {index}, term {term}")
        if not data_bytes and kind == _CONF_CHANGE:
            raise self._corrupt("a configuration change without data")
        if kind == _CONF_CHANGE_V2:
            raise self._corrupt(f"entry {index} is a ConfChangeV2; joint consensus is not supported")
        position = index - self._snapshot.index - 1
        terms = self._terms
        if position < 0:
            # This entry overwrites all later indexes, including those after the snapshot.
            self._drop_entries(term if position == -1 else 0)
            return
        if position > len(terms):
            raise MissingEntries(self._path, f"entry {index} follows {self.last_index}")
        term_before = terms[position - 1] if position else 0
        if term < term_before:
            raise self._corrupt(f"term {term} at index {index} follows {term_before}")
        if position < len(terms):
            # A new leader overwrote the uncommitted entries from this index on.
            del terms[position:]
            del self.encoded[position:]
        terms.append(term)
        self.encoded.append(body)

    def _parse_entry(self, body: bytes) -> tuple[int, int, int, int]:
        """Decode an entry with protobuf, as a fallback for `read_entry_head`. Return the same tuple."""
        entry = _decode(raft_pb2.Entry, self._path, self._offset, body)
        # A normal entry may omit its type. Protobuf also treats an unknown type as omitted.
        if body[:1] == bytes((TAG_TYPE,)) and not entry.HasField("Type"):
            raise self._corrupt(f"not a raft entry: index {entry.Index}, term {entry.Term}")
        return entry.Type, entry.Term, entry.Index, len(entry.Data)

    def _read_state(self, body: bytes) -> None:
        state = _decode(raft_pb2.HardState, self._path, self._offset, body)
        old_term = 0 if self.hard_state is None else self.hard_state.term
        entry_term = self._terms[-1] if self._terms else 0
        if not max(old_term, entry_term) <= state.term <= _TERM_MAX:
            raise self._corrupt(f"hard state of term {state.term} after term {max(old_term, entry_term)}")
        self.hard_state = state
        self.hard_state_bytes = body

    def _read_snapshot(self, body: bytes) -> None:
        record = _decode_snapshot(self._path, self._offset, body)
        if record.index > self._snapshot.index and self._next_snapshot is None:
            self._next_snapshot = record
        if record.index != self._snapshot.index:
            return
        if record.term != self._snapshot.term:
            raise MissingSnapshotRecord(
                self._path,
                f"the snapshot at index {record.index} is of term {record.term}, not {self._snapshot.term}",
            )
        self._snapshot_found = True
        if self._term_at_snapshot != record.term:
            # The snapshot came from the leader and replaced a conflicting log.
            self._drop_entries(record.term)

    def _drop_entries(self, term_at_snapshot: int) -> None:
        self._terms.clear()
        self.encoded.clear()
        self.runs.clear()
        self._term_at_snapshot = term_at_snapshot


def _decode[M: Message](kind: type[M], path: Path, offset: int, body: bytes) -> M:
    try:
        return kind.FromString(body)
    except DecodeError as error:
        raise CorruptRecord(path, offset, f"not a {kind.DESCRIPTOR.full_name}: {error}") from error


def _decode_snapshot(path: Path, offset: int, body: bytes) -> SnapshotRecord:
    message = _decode(wal_pb2.Snapshot, path, offset, body)
    if not message.HasField("index") or not message.HasField("term"):
        raise CorruptRecord(path, offset, "a snapshot record without index or term")
    conf_state = message.conf_state.SerializeToString() if message.HasField("conf_state") else None
    return SnapshotRecord(message.index, message.term, conf_state)


def read_snapshot_records(files: Files, directory: Path) -> list[SnapshotRecord]:
    """Return the committed snapshots at which the log may be opened, oldest first."""
    snapshots: list[SnapshotRecord] = []
    commit = 0
    for scan in scan_segments(files, directory, contiguous_end(list_segments(files, directory))):
        record = scan.record
        while scan.advance():
            if record.kind is RecordKind.SNAPSHOT:
                snapshots.append(_decode_snapshot(scan.path, record.start, record.body))
            elif record.kind is RecordKind.STATE:
                commit = _decode(raft_pb2.HardState, scan.path, record.start, record.body).commit
    return [snapshot for snapshot in snapshots if snapshot.index <= commit]
