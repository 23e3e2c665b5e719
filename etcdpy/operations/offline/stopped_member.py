"""Reads the raft log and snapshots of a stopped etcd or etcdpy member, without changing them.

Both programs use the same formats for logs and raft snapshots; only the database differs. `StoppedMember`
contains the state outside the database: the ids, the hard state and the log entries. `import` and `export`
write a new log that starts at the applied index of the database.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from google.protobuf.message import DecodeError

from etcdpy.api.v2.extension import V2Extension
from etcdpy.foundation.paths import list_directory
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.proto.etcdserver_pb2 import Metadata
from etcdpy.raft import codec as raft_codec
from etcdpy.raft.messages import Entry, EntryType, HardState
from etcdpy.server.apply.old_requests import EXTENSION
from etcdpy.server.apply.requests import decode_entry
from etcdpy.server.member.member import Identity
from etcdpy.server.startup.bootstrap import Layout, restored_snapshot
from etcdpy.state.cluster.member import MalformedMember
from etcdpy.state.cluster.membership import Membership, MembershipError
from etcdpy.state.cluster.v2_format import ClusterState, load_store
from etcdpy.state.cluster.version import BadVersion
from etcdpy.storage import wal
from etcdpy.storage.backend import Bucket
from etcdpy.storage.wal.recovery import Recovery, scan_segments
from etcdpy.storage.wal.segment import list_segments, select_segments
from etcdpy.storage.wal.snapshot_files import read_snapshot
lazy from etcdpy.proto.raft_pb2 import Entry as WireEntry
lazy from etcdpy.proto.raft_pb2 import Snapshot as WireSnapshot


@dataclass(slots=True)
class StoppedMember:
    """The part of a stopped member's state that is stored outside its database."""

    identity: Identity
    snapshot: WireSnapshot | None
    hard_state: HardState
    entries: list[WireEntry]

    @property
    def snapshot_index(self) -> int:
        return 0 if self.snapshot is None else self.snapshot.metadata.index

    def term_at(self, index: int, stored_term: int) -> int:
        """Return the term of the entry at `index`, or `stored_term` if that entry is not in the log."""
        if self.snapshot is not None and index == self.snapshot_index:
            return int(self.snapshot.metadata.term)
        for entry in self.entries:
            if entry.Index == index:
                return int(entry.Term)
        return stored_term

    def entries_after(self, index: int) -> list[tuple[int, bytes]]:
        """Return `(index, encoded entry)` for every entry after `index`."""
        return [(entry.Index, entry.SerializeToString()) for entry in self.entries if entry.Index > index]

    def hard_state_at(self, index: int) -> HardState:
        """Return the hard state for a database at `index`. Raises CommandError if the log ends earlier.

        The commit index in the log may lag behind the database. Entries are applied only after they are
        committed, so the returned commit index is at least `index`.
        """
        last = self.entries[-1].Index if self.entries else self.snapshot_index
        if index > last:
            raise CommandError(
                f"the database is at index {index} but the log ends at {last}: the log has lost entries"
            )
        state = self.hard_state
        return HardState(state.term, state.vote, max(state.commit, index))


def read_member(layout: Layout) -> StoppedMember:
    """Read a member's newest Raft snapshot and the log entries after it.

    Raises:
        CommandError: the directory holds no log.
        wal.WalError: the log is damaged.
    """
    if not wal.exists(layout.wal_dir):
        raise CommandError(
            f'no member has been started on "{layout.data_dir}": {layout.wal_dir} holds no log'
        )
    snapshot = _newest_snapshot(layout)
    recovered = _read_log(layout, snapshot)
    if snapshot is None and (snapshot := restored_snapshot(recovered)) is not None:
        recovered = _read_log(layout, snapshot)
    return _member_of(snapshot, recovered)


def read_member_quickly(layout: Layout) -> StoppedMember:
    """Like `read_member`, but usually without reading the segments before the raft snapshot."""
    for path in list_directory(layout.snap_dir, "*-*.snap")[-1:]:
        with suppress(wal.WalError, OSError):
            snapshot = read_snapshot(wal.RealFiles(), path)
            member = _member_of(snapshot, _read_log(layout, snapshot))
            if member.hard_state.commit >= member.snapshot_index:
                return member
    return read_member(layout)


def _member_of(snapshot: WireSnapshot | None, recovered: wal.Recovered) -> StoppedMember:
    metadata = Metadata.FromString(recovered.metadata)
    state = recovered.hard_state
    return StoppedMember(
        Identity(metadata.NodeID, metadata.ClusterID),
        snapshot,
        HardState() if state is None else HardState(state.term, state.vote, state.commit),
        recovered.entries,
    )


def _newest_snapshot(layout: Layout) -> WireSnapshot | None:
    """Return the newest valid raft snapshot that the log refers to. Skip damaged files."""
    marked = {(mark.term, mark.index) for mark in wal.snapshot_records(layout.wal_dir)}
    for path in reversed(list_directory(layout.snap_dir, "*-*.snap")):
        try:
            snapshot = read_snapshot(wal.RealFiles(), path)
        except wal.CorruptSnapshot:
            continue
        if (snapshot.metadata.term, snapshot.metadata.index) in marked:
            return snapshot
    return None


def _read_log(layout: Layout, snapshot: WireSnapshot | None) -> wal.Recovered:
    """Read the log like `wal.Log.open`, but without truncating a torn last record."""
    mark = wal.SnapshotRecord()
    if snapshot is not None:
        metadata = snapshot.metadata
        mark = wal.SnapshotRecord(metadata.index, metadata.term, metadata.conf_state.SerializeToString())
    files = wal.RealFiles()
    names = select_segments(layout.wal_dir, list_segments(files, layout.wal_dir), mark.index)
    recovery = Recovery(mark)
    for scan in scan_segments(files, layout.wal_dir, names):
        recovery.read_segment(scan)
    return recovery.finish(layout.wal_dir)


def to_entry(entry: WireEntry) -> Entry:
    return Entry(entry.Term, entry.Index, EntryType(entry.Type), entry.Data)


def replay_membership(
    member: StoppedMember, index: int
) -> tuple[ClusterState, Iterator[tuple[bytes, bytes]]]:
    """Return the membership and the rows of the v2 store at an index.

    Like an etcd 3.5 member, start with the raft snapshot and apply the entries after it.
    """
    memory = MemoryBuckets()
    entries = (entry for entry in member.entries if entry.Index <= index)
    return replay_into(memory, member.snapshot, entries).state(), memory.items(Bucket.V2)


def replay_into(
    memory: MemoryBuckets, snapshot: WireSnapshot | None, entries: Iterable[WireEntry]
) -> Membership:
    """Fill empty buckets with the members and v2 keys of a raft snapshot and the entries after it."""
    membership = Membership(memory)
    if snapshot is not None:
        membership.replace(load_store(snapshot.data))
        V2Extension.import_snapshot(snapshot.data, memory)
    v2 = V2Extension(memory, membership)
    for entry in entries:
        try:
            _apply_entry(membership, v2, entry)
        except MembershipError, MalformedMember, BadVersion, DecodeError:
            continue  # the member also rejected or skipped this entry
    return membership


def _apply_entry(membership: Membership, v2: V2Extension, entry: WireEntry) -> None:
    if EntryType(entry.Type) is EntryType.CONF_CHANGE:
        membership.apply(raft_codec.decode_conf_change(entry.Data))
    elif EntryType(entry.Type) is EntryType.NORMAL and entry.Data:
        kind, request, _ = decode_entry(entry.Data) or ("", None, None)
        if request is None:
            return
        if kind == "cluster_member_attr_set":
            attributes = request.member_attributes
            membership.publish_attributes(request.member_ID, attributes.name, attributes.client_urls)
        elif kind == "cluster_version_set":
            membership.set_cluster_version(request.ver)
        elif kind == EXTENSION:
            v2.apply(request)


class MemoryBuckets:
    """In-memory buckets that implement the backend's interface."""

    def __init__(self) -> None:
        self._values: dict[tuple[int, bytes], bytes] = {}

    def put(self, bucket: Bucket, key: bytes, value: bytes) -> None:
        self._values[bucket, key] = value

    def delete(self, bucket: Bucket, key: bytes) -> None:
        self._values.pop((bucket, key), None)

    def get(self, bucket: Bucket, key: bytes) -> bytes | None:
        return self._values.get((bucket, key))

    def items(self, bucket: Bucket) -> Iterator[tuple[bytes, bytes]]:
        return iter([(key, value) for (other, key), value in sorted(self._values.items()) if other == bucket])
