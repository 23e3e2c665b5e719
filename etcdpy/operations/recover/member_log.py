"""Reads the parts of a stopped member's log that a recovery compares."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from google.protobuf.message import DecodeError

from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.stopped_member import MemoryBuckets, read_member_quickly, replay_into, to_entry
from etcdpy.operations.recover.facts import COMPARED_ENTRIES, Fingerprint
from etcdpy.operations.recover.old_members import OldMembers
from etcdpy.proto import raft_pb2, wal_pb2
from etcdpy.proto.wire.entry_head import read_entry_head
from etcdpy.raft.errors import RaftError
from etcdpy.server.apply.requests import kind_of
from etcdpy.server.member.member import Identity
from etcdpy.state.cluster.v2_format import load_store
from etcdpy.storage import wal
from etcdpy.storage.wal.record import RecordKind
from etcdpy.storage.wal.recovery import SegmentScan, scan_segments
from etcdpy.storage.wal.replacements import Replacements
from etcdpy.storage.wal.segment import contiguous_end, list_segments
lazy from etcdpy.operations.salvage.log import Log
lazy from etcdpy.server.startup.bootstrap import Layout
lazy from etcdpy.state.cluster.member import MemberRecord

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
    old_members: OldMembers
    auth_enable_index: int = 0


def read_intact_tail(layout: Layout) -> Tail:
    """Read the entries after the raft snapshot, as a start does. Raises the errors of `read_member`."""
    member = read_member_quickly(layout)
    return Tail(
        member.identity,
        _members(member.snapshot, member.entries),
        member.snapshot_index,
        max(member.hard_state.commit, member.snapshot_index),
        _snapshot_entry(member.snapshot) | fingerprints(member.entries),
        _old_members(member.snapshot, member.entries),
        max((entry.Index for entry in member.entries if kind_of(entry.Data) == "auth_enable"), default=0),
    )


def read_own_record(layout: Layout) -> MemberRecord | None:
    """Return the own record of a stopped or running member, or None if its log is unreadable or lacks it."""
    try:
        member = read_member_quickly(layout)
    except CommandError, wal.WalError, DecodeError, OSError:
        return None
    records = _members(member.snapshot, member.entries)
    return next((record for record in records if record.id == member.identity.member_id), None)


def read_damaged_tail(log: Log) -> Tail:
    """Return the end of what a salvage can read."""
    metadata = log.metadata
    snapshot = next(iter(log.snapshots), None)
    committed = max(log.commit, log.snapshot_index)
    after = max(min(committed, log.last_index) - COMPARED_ENTRIES, log.snapshot_index)
    return Tail(
        Identity(0, 0) if metadata is None else Identity(metadata.NodeID, metadata.ClusterID),
        _members(snapshot, log.entries(0 if snapshot is None else snapshot.metadata.index)),
        log.snapshot_index,
        committed,
        _snapshot_entry(snapshot) | fingerprints(log.entries(after)),
        _old_members(snapshot, log.entries()),
    )


def read_committed(layout: Layout, wanted: set[int]) -> dict[int, Fingerprint]:
    """Return some entries from before the raft snapshot, as far as an intact log still has them."""
    return _scan(layout, min(wanted), wanted)[0]


def find_unbroken_start(layout: Layout) -> int:
    """Return the index from which an intact log has every entry, or 0. Raises WalError."""
    return _scan(layout, 0, set())[1].unbroken_from


def read_terms(layout: Layout) -> list[tuple[int, int]]:
    """Return the first index of each term in the unbroken end of a log, and that term. Raises WalError.

    Return nothing for a forced member, whose entries share their terms and indexes with different ones.
    """
    changes, replacements = _scan(layout, 0, set(), wants_changes=True)
    first = replacements.unbroken_from
    if not first or any(change.is_forced for change in changes.values()):
        return []
    starts = {max(index, first): term for index, term in replacements.term_starts}
    return list(starts.items())


def has_torn_end(layout: Layout) -> bool:
    """Check all segments, and return whether the last one ends in a torn write. Raises WalError."""
    is_torn = False
    for scan in _segments_from(layout, 0):
        while scan.advance():
            pass
        is_torn = scan.torn
    return is_torn


def _segments_from(layout: Layout, index: int) -> Iterator[SegmentScan]:
    files = wal.RealFiles()
    names = contiguous_end(list_segments(files, layout.wal_dir))
    first = max((place for place, name in enumerate(names) if name.first_index <= index), default=0)
    return scan_segments(files, layout.wal_dir, names[first:])


def _scan(
    layout: Layout, first_index: int, wanted: set[int], *, wants_changes: bool = False
) -> tuple[dict[int, Fingerprint], Replacements]:
    found: dict[int, Fingerprint] = {}
    snapshots: dict[int, Fingerprint] = {}

    def discard_from(first: int) -> None:
        for replaced in [index for index in found if index >= first]:
            del found[replaced]

    replacements = Replacements(discard_from)
    state = b""
    for scan in _segments_from(layout, first_index):
        record = scan.record
        while scan.advance():
            if record.kind is _ENTRY:
                kind, term, index, _ = read_entry_head(record.body) or _parse_head(record.body)
                replacements.add_entry(index, term)
                if index in wanted or (wants_changes and kind):
                    found.update(fingerprints([raft_pb2.Entry.FromString(record.body)]))
            elif record.kind is _STATE:
                state = record.body
            elif record.kind is RecordKind.SNAPSHOT:
                mark = wal_pb2.Snapshot.FromString(record.body)
                replacements.add_snapshot(mark.index, mark.term, raft_pb2.HardState.FromString(state).commit)
                if mark.index in wanted:
                    snapshots[mark.index] = Fingerprint(mark.term)
    replacements.finish()
    return snapshots | found, replacements


def fingerprints(entries: Iterable[raft_pb2.Entry]) -> dict[int, Fingerprint]:
    found = {}
    for entry in entries:
        try:
            found[entry.Index] = Fingerprint.of(to_entry(entry))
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


def _old_members(snapshot: raft_pb2.Snapshot | None, entries: Iterable[raft_pb2.Entry]) -> OldMembers:
    members = OldMembers()
    if snapshot is not None:
        members.ids.update(snapshot.metadata.conf_state.voters, snapshot.metadata.conf_state.learners)
        with suppress(*_UNDECODABLE):
            members.add_state(load_store(snapshot.data))
    members.add_entries(to_entry(entry) for entry in entries if entry.Type == raft_pb2.EntryConfChange)
    return members
