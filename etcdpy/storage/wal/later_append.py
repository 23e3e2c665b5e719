"""Search the bytes after an invalid record for a later append, which proves that the record was fsynced.

etcd and etcdpy fsync after entries, after a snapshot record, and after a new term or vote. Only etcd leaves
anything else unsynced while it writes on: hard states that change nothing but the commit index. So a power
cut can affect any number of these, followed by one snapshot record or by one append, which consists of
entries and then at most one hard state. Records that do not fit this pattern belong to a later append.

The CRC chain cannot be followed across a hole. The search therefore finds records by their headers, and joins
them into *chains*, in which each record matches the CRC of the one before it. If the hole has swallowed the
header of an entry, a chain may also be a part of that entry's value. A chain therefore counts only if it
agrees with the records before the hole and with the chains after it. A value whose records could be the next
ones of this log can still pass. The bytes are then the same as those of a damaged log, which is refused.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from google.protobuf.message import DecodeError, Message

from etcdpy.proto import raft_pb2, wal_pb2
from etcdpy.storage.wal.files import SECTOR_BYTES
from etcdpy.storage.wal.record import (
    FIELD_BYTES,
    FRAME_HEAD_BYTES_MAX,
    WINDOW_BYTES,
    BadRecord,
    Content,
    RecordKind,
    RecordReader,
    content_end,
    read_head,
    read_length,
    read_sizes,
)

# A record's kind, its data, and the end of its frame.
_Record = tuple[RecordKind, bytes, int]

# The first bytes of a record: the tag of its kind, the kind, and the tag of its CRC.
_RECORD_START: Final = re.compile(rb"\x08[\x01-\x05]\x10")
# A hard state has at most this size. The term and the index of an entry are also within its first bytes.
_STATE_BYTES_MAX: Final = 33
# Such a hard state with the header of its record.
_STATE_RECORD_BYTES_MAX: Final = _STATE_BYTES_MAX + 10
_ENTRY_FRAME_BYTES_MIN: Final = 24


class _Chain:
    """A summary of consecutive records. An entry or a hard state that they lack has the term 0.

    Attributes:
        first_end: the end of the first record.
        has_metadata: whether the records include the beginning of a segment.
    """

    def __init__(self, start: int, records: Iterable[_Record]) -> None:
        self.start = start
        self.first_end = start
        self.end = start
        first: dict[RecordKind, bytes] = {}
        last: dict[RecordKind, bytes] = {}
        self.snapshot_index = 0
        for kind, body, end in records:
            if self.end == start:
                self.first_end = end
            self.end = end
            if body:
                first.setdefault(kind, body)
                last[kind] = body
            if kind is RecordKind.SNAPSHOT:
                self.snapshot_index = max(self.snapshot_index, _decode(wal_pb2.Snapshot, body).index)
        self.has_metadata = RecordKind.METADATA in first
        self.first_entry = _decode(raft_pb2.Entry, first.get(RecordKind.ENTRY, b""))
        self.last_entry = _decode(raft_pb2.Entry, last.get(RecordKind.ENTRY, b""))
        self.first_state = _decode(raft_pb2.HardState, first.get(RecordKind.STATE, b""))
        self.last_state = _decode(raft_pb2.HardState, last.get(RecordKind.STATE, b""))

    @property
    def last_index(self) -> int:
        """The index up to which these records show that the log has reached."""
        return max(self.last_entry.Index, self.last_state.commit, self.snapshot_index)

    def contradicts(self, earlier: _Chain) -> bool:
        """Whether Raft cannot have written these records after the earlier ones."""
        state = self.first_state
        old_state = earlier.last_state
        entry = self.first_entry
        old_entry = earlier.last_entry
        if state.term:
            if state.term < max(old_state.term, old_entry.Term) or state.commit < old_state.commit:
                return True
            if state.term == old_state.term and old_state.vote not in (0, state.vote):
                return True
        is_repeated = entry.Term == old_entry.Term and entry.Index <= old_entry.Index
        return bool(entry.Term) and (is_repeated or entry.Index <= old_state.commit)

    def continues(self, earlier: _Chain) -> bool:
        """Whether damage separates these records from the earlier ones, and not just the end of a value."""
        if self.contradicts(earlier):
            return False
        state = self.last_state
        old_state = earlier.last_state
        return (
            self.first_end - earlier.end >= SECTOR_BYTES
            or self.last_entry.Index > earlier.last_entry.Index
            or state.commit > old_state.commit
            or state.term > old_state.term
        )


def has_later_append(data: Content, offset: int, size: int, first_index: int) -> bool:
    """Whether records of a later append follow the invalid record at `offset` of a segment.

    Args:
        size: the size of that record, or 0 if its length field is lost.
        first_index: the index in the segment's name.
    """
    start = offset + FIELD_BYTES + size
    if _next_record(data, start) < 0:
        return False
    before = _Chain(0, _valid_records(RecordReader(data, None)))
    last_index = max(before.last_index, first_index - 1)
    chains: list[_Chain] = []
    for chain in _find_chains(data, start, before, last_index):
        while chains and not chain.continues(chains[-1]):
            chains.pop()
        chains.append(chain)
    return _spans_fsync(
        (_records_from(data, chain.start) for chain in chains),
        before.last_state,
        last_index,
        needs_fsync=size > _STATE_RECORD_BYTES_MAX,
    )


def _find_chains(data: Content, offset: int, before: _Chain, last_index: int) -> Iterator[_Chain]:
    """Yield the chains from `offset` on that can follow the records before the hole."""
    content_bytes = content_end(data)
    while (start := _next_record(data, offset)) >= 0:
        chain = _Chain(start, _records_from(data, start))
        # Only a snapshot lets the index grow faster than the file. If its record is in the hole, the chain
        # is hard to tell from the log of an older cluster, so it must be the end of the segment.
        index_max = last_index + (chain.end - before.end) // _ENTRY_FRAME_BYTES_MIN
        is_in_reach = chain.last_index <= index_max or chain.snapshot_index > 0 or chain.end >= content_bytes
        is_possible = is_in_reach and not chain.has_metadata and not chain.contradicts(before)
        if is_possible and (chain.last_index or chain.last_state.term):
            yield chain
        # Nothing confirms the length of a single record, so one from a value must not hide what follows it.
        offset = chain.end if is_possible or chain.end > chain.first_end else start + FIELD_BYTES


def _spans_fsync(
    chains: Iterable[Iterator[_Record]], state: raft_pb2.HardState, last_index: int, *, needs_fsync: bool
) -> bool:
    """Whether the log was fsynced between the start of the hole and one of these records.

    Args:
        state, last_index: those of the log before the hole.
        needs_fsync: whether the hole is known to contain an entry or a snapshot record.
    """
    is_synced = False
    for records in chains:
        previous_state = b""  # the preceding record of this chain, if that is a hard state
        for kind, body, _ in records:
            if is_synced:
                return True
            if kind is RecordKind.STATE and body:
                new = _decode(raft_pb2.HardState, body)
                # A start repeats the hard state after an fsync. A higher commit index means that entries
                # were lost, so the preceding hard state has ended their append.
                if previous_state and (body == previous_state or new.commit > last_index):
                    return True
                is_new_vote = (new.term, new.vote) != (state.term, state.vote)
                is_synced = needs_fsync or is_new_vote or new.commit > last_index
            elif kind is RecordKind.ENTRY:
                if previous_state and _decode(raft_pb2.Entry, body).Index > last_index + 1:
                    return True
                needs_fsync = True
            elif kind is RecordKind.SNAPSHOT:
                if needs_fsync:
                    return True
                is_synced = True
            previous_state = body if kind is RecordKind.STATE else b""
    return False


def _next_record(data: Content, offset: int) -> int:
    """Return the first offset from `offset` on with a length field and a matching header, or -1."""
    for window_start in range(offset, len(data), WINDOW_BYTES):
        window = data[window_start : window_start + WINDOW_BYTES + FRAME_HEAD_BYTES_MAX]
        for match in _RECORD_START.finditer(window, FIELD_BYTES):
            start = match.start() - FIELD_BYTES
            if start < WINDOW_BYTES and (window_start + start) % FIELD_BYTES == 0:
                with suppress(BadRecord):
                    read_head(window, match.start(), read_sizes(start, read_length(window, start))[0])
                    return window_start + start
    return -1


def _records_from(data: Content, start: int) -> Iterator[_Record]:
    """Yield the records of a chain. The first one cannot be checked, and gets no data if it looks torn."""
    head = data[start : start + FRAME_HEAD_BYTES_MAX]
    size, end = read_sizes(start, read_length(head, 0))
    kind, crc, head_bytes = read_head(head, FIELD_BYTES, size)
    body_start = start + head_bytes
    body_end = start + FIELD_BYTES + size
    sector = min(body_start + _STATE_BYTES_MAX, body_end - 1) // SECTOR_BYTES * SECTOR_BYTES
    is_written = any(data[sector : sector + SECTOR_BYTES])
    yield kind, data[body_start:body_end] if is_written else b"", end
    yield from _valid_records(RecordReader(data, crc, end))


def _valid_records(reader: RecordReader) -> Iterator[_Record]:
    try:
        while reader.advance():
            yield reader.kind, reader.body, reader.offset
    except BadRecord:
        return


def _decode[M: Message](kind: type[M], body: bytes) -> M:
    """Decode a message. Return an empty one if the bytes are invalid."""
    try:
        return kind.FromString(body)
    except DecodeError:
        return kind()
