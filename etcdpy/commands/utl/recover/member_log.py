"""Reads the parts of a stopped member's log that a recovery compares."""

from __future__ import annotations

from bisect import bisect_right
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from google.protobuf.message import DecodeError

from etcdpy.commands.utl.recover.facts import COMPARED_ENTRIES, Fingerprint
from etcdpy.commands.utl.stopped_member import MemoryBuckets, read_member_quickly, replay_into
from etcdpy.proto import raft_pb2, wal_pb2
from etcdpy.proto.wire.entry_head import read_entry_head
from etcdpy.raft.errors import RaftError
from etcdpy.raft.messages import Entry, EntryType
from etcdpy.server.core.member import Identity
from etcdpy.storage import wal
from etcdpy.storage.wal.record import RecordKind
from etcdpy.storage.wal.recovery import scan_segments
from etcdpy.storage.wal.segment import contiguous_end, list_segments

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from etcdpy.commands.utl.salvage.log import Log
    from etcdpy.server.startup.bootstrap import Layout
    from etcdpy.state.cluster.member import MemberRecord

_ENTRY: Final = RecordKind.ENTRY
_STATE: Final = RecordKind.STATE
_UNDECODABLE: Final = (DecodeError, RaftError, ValueError, IndexError)


@dataclass(frozen=True, slots=True)
class Tail:
    """The end of a log. `entries` has at least all that are not known to be committed."""

    identity: Identity
    members: Sequence[MemberRecord]
    snapshot_index: int
    committed: int
    entries: dict[int, Fingerprint]


def read_intact_tail(layout: Layout) -> Tail:
    """Read the entries after the raft snapshot, as a start does. Raises the errors of `read_member`."""
    member = read_member_quickly(layout)
    return Tail(
        member.identity,
        _members(member.snapshot, member.entries),
        member.snapshot_index,
        max(member.hard_state.commit, member.snapshot_index),
        _snapshot_entry(member.snapshot) | fingerprints(member.entries),
    )


def read_damaged_tail(log: Log) -> Tail:
    """Return the end of what a salvage can read."""
    metadata, snapshot = log.metadata, next(iter(log.snapshots), None)
    committed = max(log.commit, log.snapshot_index)
    after = max(min(committed, log.last_index) - COMPARED_ENTRIES, log.snapshot_index)
    return Tail(
        Identity(0, 0) if metadata is None else Identity(metadata.NodeID, metadata.ClusterID),
        _members(snapshot, log.entries(0 if snapshot is None else snapshot.metadata.index)),
        log.snapshot_index,
        committed,
        _snapshot_entry(snapshot) | fingerprints(log.entries(after)),
    )


def read_committed(layout: Layout, wanted: set[int]) -> dict[int, Fingerprint]:
    """Return some entries from before the raft snapshot, as far as an intact log still has them."""
    files = wal.RealFiles()
    names = contiguous_end(list_segments(files, layout.wal_dir))
    first = max((place for place, name in enumerate(names) if name.first_index <= min(wanted)), default=0)
    found: dict[int, Fingerprint] = {}
    term_starts: list[tuple[int, int]] = [(0, 0)]  # the first index of each term, and that term
    last_index = last_term = 0
    state = b""
    for scan in scan_segments(files, layout.wal_dir, names[first:]):
        record = scan.record
        while scan.advance():
            if record.kind is _ENTRY:
                _, term, index, _ = read_entry_head(record.body) or _parse_head(record.body)
                if term != last_term or index <= last_index:  # a new leader may replace entries
                    found = {earlier: one for earlier, one in found.items() if earlier < index}
                    term_starts[bisect_right(term_starts, (index, 0)) :] = [(index, term)]
                last_index, last_term = index, term
                if index in wanted:
                    found |= fingerprints([raft_pb2.Entry.FromString(record.body)])
            elif record.kind is _STATE:
                state = record.body
            elif record.kind is RecordKind.SNAPSHOT:
                mark = wal_pb2.Snapshot.FromString(record.body)
                term = term_starts[bisect_right(term_starts, (mark.index + 1, 0)) - 1][1]
                if term not in (0, mark.term):  # the leader's snapshot has replaced the uncommitted entries
                    commit = raft_pb2.HardState.FromString(state).commit
                    found = {index: one for index, one in found.items() if index <= commit}
                if mark.index in wanted:
                    found.setdefault(mark.index, Fingerprint(mark.term))
    return found


def fingerprints(entries: Iterable[raft_pb2.Entry]) -> dict[int, Fingerprint]:
    found = {}
    for entry in entries:
        try:
            found[entry.Index] = Fingerprint.of(
                Entry(entry.Term, entry.Index, EntryType(entry.Type), entry.Data)
            )
        except _UNDECODABLE:
            found[entry.Index] = Fingerprint(entry.Term)
    return found


def _parse_head(body: bytes) -> tuple[int, int, int, int]:
    entry = raft_pb2.Entry.FromString(body)
    return entry.Type, entry.Term, entry.Index, len(entry.Data)


def _snapshot_entry(snapshot: raft_pb2.Snapshot | None) -> dict[int, Fingerprint]:
    return {} if snapshot is None else {snapshot.metadata.index: Fingerprint(snapshot.metadata.term)}


def _members(snapshot: raft_pb2.Snapshot | None, entries: Iterable[raft_pb2.Entry]) -> Sequence[MemberRecord]:
    with suppress(*_UNDECODABLE):
        return replay_into(MemoryBuckets(), snapshot, entries).members
    return ()
