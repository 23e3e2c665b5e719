"""Reads every intact entry of a log, also after a hole, and the intact raft snapshots.

Each record stores the running CRC, so the chain can be picked up again after damage. The first record after
a hole cannot be checked, because the CRC before it is lost.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple
lazy from pathlib import Path
lazy from sqlite3 import Connection

from google.protobuf.message import DecodeError
from google_crc32c import extend

from etcdpy.foundation.paths import is_directory, list_directory
from etcdpy.operations.salvage.pages import read_blocks
from etcdpy.operations.salvage.shapes import parse
from etcdpy.proto import raft_pb2, wal_pb2
from etcdpy.proto.etcdserver_pb2 import Metadata
from etcdpy.proto.wire.kv_requests import DecodedDelete, DecodedPut, DecodedTxn, Operation, nested_txns
from etcdpy.server.apply.requests import decode_entry
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM, Layout
from etcdpy.storage import wal
from etcdpy.storage.wal.record import FIELD_BYTES, BadRecord, RecordKind, read_head, read_length, read_sizes
from etcdpy.storage.wal.replacements import Replacements
from etcdpy.storage.wal.segment import list_segments
lazy from etcdpy.state.auth import AuthInfo

LAST: Final = (1 << 62) - 1
# A hard state also parses as an entry, but has a member id in place of the term.
_TERM_MAX: Final = 1 << 48
# The upper half of a length field, and the tags that follow it.
_FRAME: Final = re.compile(rb"\x00\x00\x00[\x00\x81-\x87]\x08[\x01-\x05]\x10")
_FRAME_OFFSET: Final = 4


class _Frame(NamedTuple):
    kind: RecordKind
    crc: int
    body: bytes
    end: int


class Log:
    """The entries of a damaged log, copied into the scratch database.

    Attributes:
        snapshots: the intact raft snapshots, newest first.
        snapshot_index: the index of the newest raft snapshot that the log or a file's name mentions.
        restored_index: the index of the raft snapshot that a restore has written, or 0.
        warnings: the damage that was found.
        unchecked: the indexes of the entries that follow a hole.
        doubtful: the indexes of the entries that a new leader may have overwritten inside a hole.
        has_bad_end: whether the log ends in an unreadable record.
    """

    def __init__(self, scratch: Connection, layout: Layout) -> None:
        self._scratch = scratch
        scratch.execute("CREATE TABLE log (number INTEGER PRIMARY KEY, term, body)")
        self.metadata: Metadata | None = None
        self.last_index = 0
        self.commit = 0
        self.snapshot_index = 0
        self._last_term = 0
        self.snapshots: list[raft_pb2.Snapshot] = []
        self.warnings: list[str] = []
        self.unchecked: set[int] = set()
        self.doubtful: set[int] = set()
        self.restored_index = 0
        self._commit_before_hole: int | None = None
        self._end_chains: tuple[int, ...] = ()
        self.has_bad_end = False
        self._may_be_restored = False
        self._follows_damage = False
        self._replacements = Replacements(self._discard_from)
        names = list_segments(wal.RealFiles(), layout.wal_dir) if is_directory(layout.wal_dir) else []
        self.exists = bool(names)
        for name in names:
            self._read_segment(layout.wal_dir / str(name))
        self._replacements.finish()
        for path in reversed(list_directory(layout.snap_dir, "*-*.snap")):
            self._read_snapshot(path)

    @property
    def first_index(self) -> int:
        return int(self._scratch.execute("SELECT min(number) FROM log").fetchone()[0] or 0)

    @property
    def starts_empty(self) -> bool:
        """Whether the log begins with the cluster's first entry, and not with a restore or an import."""
        return self.first_index == 1 and not self._may_be_restored

    def term_at(self, index: int) -> int | None:
        row = self._scratch.execute("SELECT term FROM log WHERE number = ?", (min(index, LAST),)).fetchone()
        return None if row is None else int(row[0])

    def covers(self, after: int, last: int) -> bool:
        """Return whether the log has all entries after one index, up to another."""
        query = "SELECT count(*) FROM log WHERE number > ? AND number <= ?"
        return bool(self._scratch.execute(query, (after, last)).fetchone()[0] == last - after)

    def entries(self, after: int = 0, last: int = LAST) -> Iterator[raft_pb2.Entry]:
        query = "SELECT body FROM log WHERE number > ? AND number <= ? ORDER BY number"
        return (raft_pb2.Entry.FromString(row[0]) for row in self._scratch.execute(query, (after, last)))

    def requests(self, last: int = LAST) -> Iterator[tuple[str, Any, AuthInfo]]:
        """Yield the kind, the request and the user of each entry up to an index."""
        for entry in self.entries(0, last):
            with suppress(DecodeError):
                if decoded := request_of(entry):
                    yield decoded

    def _read_segment(self, path: Path) -> None:
        data, is_read = _read_file(path)
        if not is_read:
            self.warnings.append(f"{path} has unreadable blocks")
        end = len(data.rstrip(b"\0"))
        offset = 0
        chains: tuple[int, ...] = ()  # the values that the running CRC may have
        while offset < end:
            frame = _frame_at(data, offset)
            if frame is None:
                self._note_damage(path, offset)
                offset = _next_frame(data, offset)
                chains = ()
                continue
            computed = tuple(extend(crc, frame.body) for crc in chains)
            following = None if frame.crc in computed else _frame_at(data, frame.end)
            if frame.kind is RecordKind.CRC and not frame.body:
                if not offset and frame.crc not in self._end_chains:  # a segment, or its end, is missing
                    self._note_hole()
                chains = (frame.crc,)
                if following is not None and extend(frame.crc, following.body) != following.crc:
                    chains = (*computed, frame.crc)
            elif frame.crc in computed or not chains:
                self._read_record(frame, is_checked=bool(chains))
                chains = (frame.crc,)
            elif following is not None and extend(computed[0], following.body) == following.crc:
                self._read_record(frame, is_checked=True)  # only its CRC is damaged
                chains = computed[:1]
            else:
                self._note_damage(path, offset)
                chains = (frame.crc,)
            offset = frame.end
        self._end_chains = chains
        self.has_bad_end |= not is_read and self._is_unreadable_after(path, offset)
        if not end:
            self._note_damage(path, 0)

    @staticmethod
    def _is_unreadable_after(path: Path, offset: int) -> bool:
        with path.open("rb") as file:
            return not read_blocks(file.fileno(), 2 * FIELD_BYTES, offset)[1]

    def _note_hole(self) -> None:
        if self._commit_before_hole is None:
            self._commit_before_hole = self.commit

    def _note_damage(self, path: Path, offset: int) -> None:
        self._note_hole()
        if not self._follows_damage:
            self.warnings.append(f"{path} has a torn or damaged record at offset {offset}")
        self._follows_damage = True
        self.has_bad_end = True
        # The record of a restore's snapshot precedes the first election.
        self._may_be_restored |= self._last_term <= BOOTSTRAP_TERM

    def _read_record(self, frame: _Frame, *, is_checked: bool) -> None:
        # The CRC does not cover the kind, so an entry is recognised by its content.
        entry = parse(raft_pb2.Entry, frame.body)
        if entry is not None and 0 < entry.Index <= LAST and 0 < entry.Term <= _TERM_MAX:
            self._read_entry(entry, frame.body, is_checked)
        elif not is_checked:
            return
        elif frame.kind is RecordKind.METADATA:
            self.metadata = self.metadata or parse(Metadata, frame.body)
        elif frame.kind is RecordKind.STATE and (state := parse(raft_pb2.HardState, frame.body)):
            self.commit = max(self.commit, min(state.commit, LAST))
        elif (mark := parse(wal_pb2.Snapshot, frame.body)) and mark.term <= _TERM_MAX and mark.index <= LAST:
            self._read_mark(mark.index, mark.term)

    def _read_entry(self, entry: raft_pb2.Entry, body: bytes, is_checked: bool) -> None:
        if self._follows_damage and (entry.Term, entry.Index) <= (self._last_term, self.last_index):
            return  # a part of a value that looks like a log
        self._replacements.add_entry(entry.Index, entry.Term)
        if self._commit_before_hole is not None and entry.Term > self._last_term:
            query = "SELECT number FROM log WHERE number > ? AND term > ?"
            rows = self._scratch.execute(query, (self._commit_before_hole, BOOTSTRAP_TERM))
            self.doubtful.update(row[0] for row in rows)
        self._commit_before_hole = None
        self._scratch.execute("INSERT INTO log VALUES (?, ?, ?)", (entry.Index, entry.Term, body))
        self.last_index = entry.Index
        self._last_term = entry.Term
        self._follows_damage = False
        self.has_bad_end = False
        if not is_checked:
            self.unchecked.add(entry.Index)

    def _read_mark(self, index: int, term: int) -> None:
        if term == BOOTSTRAP_TERM:
            self._may_be_restored = True
            self.restored_index = index
        # A snapshot of this member's own entries looks like a leader's if those entries are in a hole.
        is_at_end = index > self.last_index and self._commit_before_hole is None
        if is_at_end or self.term_at(index) is not None:
            self._replacements.add_snapshot(index, term, self.commit)
        self.snapshot_index = max(self.snapshot_index, index)

    def _discard_from(self, first: int) -> None:
        self._scratch.execute("DELETE FROM log WHERE number >= ?", (first,))
        self.doubtful = {index for index in self.doubtful if index < first}

    def _read_snapshot(self, path: Path) -> None:
        self._may_be_restored |= path.name.startswith(f"{BOOTSTRAP_TERM:016x}-")
        try:
            snapshot = wal.decode_snapshot(path, _read_file(path)[0])
        except wal.CorruptSnapshot as error:
            self.warnings.append(str(error))
        else:
            self.snapshots.append(snapshot)
            self.snapshot_index = max(self.snapshot_index, snapshot.metadata.index)


def request_of(entry: raft_pb2.Entry) -> tuple[str, Any, AuthInfo] | None:
    """Return the kind, the request and the user of an entry, if it has a request. Raises DecodeError."""
    return decode_entry(entry.Data) if entry.Data and entry.Type == raft_pb2.EntryNormal else None


def operations_of(request: object) -> list[Operation]:
    """Return a write with all Txns and operations in either of its branches."""
    if isinstance(request, DecodedTxn):
        return [
            request,
            *(
                operation
                for txn in nested_txns(request)
                for operation in txn.branch(True) + txn.branch(False)
            ),
        ]
    return [request] if isinstance(request, DecodedPut | DecodedDelete) else []


def _read_file(path: Path) -> tuple[bytes, bool]:
    with path.open("rb") as file:
        return read_blocks(file.fileno(), path.stat().st_size, 0)


def _frame_at(data: bytes, offset: int) -> _Frame | None:
    try:
        size, end = read_sizes(offset, read_length(data, offset))
        if not size or end > len(data):
            return None
        start = offset + FIELD_BYTES
        kind, crc, body_offset = read_head(data, start, size)
    except BadRecord:
        return None
    return _Frame(kind, crc, data[body_offset : start + size], end) if 0 <= crc < 1 << 32 else None


def _next_frame(data: bytes, offset: int) -> int:
    """Return the offset of the first frame after a damaged one, or the end of the data."""
    for found in _FRAME.finditer(data, offset + FIELD_BYTES + _FRAME_OFFSET):
        start = found.start() - _FRAME_OFFSET
        if not start % FIELD_BYTES and _frame_at(data, start) is not None:
            return start
    return len(data)
