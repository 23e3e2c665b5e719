"""Converts a stopped member from etcd to etcdpy and back.

The conversion keeps the member and cluster ids, the term and vote, and all log entries that the member may
have acknowledged. The member therefore rejoins its cluster as if it had been restarted. The new log starts at
the database's applied index, with a Raft snapshot at that index. A follower that lacks earlier entries
receives a snapshot, as it would after any log compaction.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import takewhile
lazy from pathlib import Path

from etcdpy.api.v2.extension import V2Extension
from etcdpy.api.v2.store import dump
from etcdpy.foundation.fsync import sync_file
from etcdpy.foundation.paths import is_file
from etcdpy.foundation.systems.files import posix_files
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import file_progress
from etcdpy.operations.offline.data_directory import (
    create_data_directory,
    create_log,
    finish_log,
)
from etcdpy.operations.offline.database import (
    Position,
    check_is_placed,
    is_lmdb,
    open_bbolt,
    open_lmdb,
    read_bucket,
    read_contents,
    write_database,
)
from etcdpy.operations.offline.lock import lock_data_directory, lock_database
from etcdpy.operations.offline.log_lines import log_info, log_warning
from etcdpy.operations.offline.stopped_member import (
    MemoryBuckets,
    StoppedMember,
    read_member,
    replay_membership,
)
from etcdpy.raft.messages import ConfState, EntryType, HardState, Snapshot
from etcdpy.server.snapshots import (
    CONSISTENT_INDEX,
    FIRST_WITH_STORAGE_VERSION,
    TERM,
    ReceivedDatabases,
    database,
)
from etcdpy.state.cluster.member import encode_member
from etcdpy.state.cluster.membership import CLUSTER_VERSION_KEY, DOWNGRADE_KEY, Membership
from etcdpy.state.cluster.v2_format import ClusterState, dump_store
from etcdpy.state.cluster.version import MIN_CLUSTER_VERSION, Version
from etcdpy.storage import bolt
from etcdpy.storage.backend import NAMES, Backend, Bucket, Reader, explained
lazy from etcdpy.server.startup.bootstrap import Layout

# Older members panic when they apply the entries in which etcdpy publishes versions and attributes.
OLDEST_PEER = Version(3, 5)
UNCOMMITTED = (
    "etcd's --force-new-cluster would discard the last writes in this log, which may have been acknowledged; "
    "if you need that flag, start etcdpy with it, stop the member, and export again"
)


def import_member(source: Layout, target: Layout, lock_timeout_s: float) -> None:
    """Convert the data directory of a stopped etcd member into a new etcdpy data directory."""
    path = _database_of(source)
    if is_lmdb(path):
        raise CommandError(f"{path} is a database of etcdpy already")
    with lock_database(path, lock_timeout_s):
        member = read_member(source)
        with _open_bbolt_database(source, path, member) as reader:
            position = _applied_position(member, *_stored_position(reader))
            members, v2_rows = _membership(reader, member, position.index)
            with create_data_directory(target, [source]) as staging:
                write_database(read_contents(reader), staging.backend, position, members, v2_rows=v2_rows)
                _write_log(staging, member, position, members, dump_store(members))
    _warn_about_old_peers(members, members.version)
    log_info("imported member", **_log_fields(member, position, target))


def export_member(source: Layout, target: Layout, target_version: Version, lock_timeout_s: float) -> None:
    """Convert the data directory of a stopped etcdpy member into a new etcd data directory."""
    path = _database_of(source)
    if not is_lmdb(path):
        raise CommandError(f"{path} is not a database of etcdpy")
    with lock_data_directory(source, lock_timeout_s), explained(path):
        member = read_member(source)
        position = _export(source, path, target, member, target_version)
    log_info("exported member", **_log_fields(member, position, target))


def _export(
    source: Layout, path: Path, target: Layout, member: StoppedMember, target_version: Version
) -> Position:
    with _open_lmdb_database(source, path, member) as backend:
        position = _applied_position(member, backend.consistent_index, backend.consistent_term)
        members = _limit_cluster_version(Membership(backend).state(), target_version)
        member = _commit_if_only_voter(member, position.index, members)
        with create_data_directory(target, [source]) as staging, backend.view() as view:
            with file_progress("Writing the database", staging.backend, backend.live_bytes):
                _write_bbolt_database(staging, view, members)
            _write_log(staging, member, position, members, _v2_dump(backend, members, target_version))
    _warn_about_old_peers(members, target_version)
    _warn_about_uncommitted(member, position.index)
    return position


def _warn_about_old_peers(members: ClusterState, version: Version | None) -> None:
    # The minimum version only means that some member has not reported its own yet.
    if version is not None and MIN_CLUSTER_VERSION < version < OLDEST_PEER and len(members.members) > 1:
        log_warning(
            f"etcd {version.short} crashes in a cluster with etcdpy; "
            "stop and convert all members before you start one"
        )


def _log_fields(member: StoppedMember, position: Position, target: Layout) -> dict[str, object]:
    return {
        "member_id": f"{member.identity.member_id:x}",
        "cluster_id": f"{member.identity.cluster_id:x}",
        "index": position.index,
        "data_dir": target.data_dir,
    }


def _database_of(layout: Layout) -> Path:
    if is_file(layout.data_dir):
        raise CommandError(
            f"{layout.data_dir} is a file, but --from needs a data directory. Unpack an archive first; "
            "for a snapshot or a copy of member/snap/db, use `etcdpyutl snapshot restore`"
        )
    check_is_placed(layout.backend)
    if not is_file(layout.backend):
        raise CommandError(f"open {layout.backend}: no such file or directory")
    return layout.backend


def _applied_position(member: StoppedMember, index: int, term: int) -> Position:
    """Return the database's applied index and term, taking the term from the log. Raises CommandError."""
    if index < member.snapshot_index:
        raise CommandError(
            f"the database is at index {index}, before the raft snapshot at {member.snapshot_index}, and the "
            "database received with the snapshot is missing"
        )
    return Position(index, member.term_at(index, term))


def _write_log(
    staging: Layout, member: StoppedMember, position: Position, members: ClusterState, data: bytes
) -> None:
    hard_state = member.hard_state_at(position.index)
    head = Snapshot(position.index, position.term, _conf_state(members), data)
    log = create_log(staging, member.identity)
    finish_log(staging, log, head, member.entries_after(position.index), hard_state)


def _conf_state(members: ClusterState) -> ConfState:
    ordered = sorted(members.members.items())
    return ConfState(
        voters=[member_id for member_id, member in ordered if not member.is_learner],
        learners=[member_id for member_id, member in ordered if member.is_learner],
    )


# Helpers for `import`.


def _open_bbolt_database(source: Layout, path: Path, member: StoppedMember) -> bolt.BoltFile:
    """Open the member's bbolt database, or a newer snapshot that was received but not yet installed."""
    reader = open_bbolt(path)
    received = ReceivedDatabases(source.snap_dir).path(member.snapshot_index)
    if _stored_position(reader)[0] < member.snapshot_index and is_file(received):
        reader.close()
        reader = open_bbolt(received)
    return reader


def _stored_position(reader: bolt.BoltFile) -> tuple[int, int]:
    meta = dict(read_bucket(reader, Bucket.META))
    index, term = (int.from_bytes(meta.get(name, b""), "big") for name in (CONSISTENT_INDEX, TERM))
    return index, term


def _membership(
    reader: bolt.BoltFile, member: StoppedMember, index: int
) -> tuple[ClusterState, Iterable[tuple[bytes, bytes]]]:
    """Return the membership and the rows of the v2 store at an index.

    etcd 3.6 and later have no v2 store and read the membership from the database. Older versions rebuild the
    membership from the Raft snapshot and the log. A 3.5.1 database lacks the member's own client URLs.
    """
    stored = dict(read_bucket(reader, Bucket.CLUSTER)).get(CLUSTER_VERSION_KEY)
    if stored is not None and Version.parse(stored.decode()) >= FIRST_WITH_STORAGE_VERSION:
        memory = MemoryBuckets()
        for bucket in (Bucket.MEMBERS, Bucket.MEMBERS_REMOVED, Bucket.CLUSTER):
            for key, value in read_bucket(reader, bucket):
                memory.put(bucket, key, value)
        return Membership(memory).state(), ()
    return replay_membership(member, index)


# Helpers for `export`.


@contextmanager
def _open_lmdb_database(source: Layout, path: Path, member: StoppedMember) -> Iterator[Backend]:
    """Open the member's LMDB database, or a newer snapshot that the member received but has not installed."""
    received = ReceivedDatabases(source.snap_dir).path(member.snapshot_index)
    with open_lmdb(path) as backend:
        if backend.consistent_index >= member.snapshot_index or not is_file(received):
            yield backend
            return
    with open_lmdb(received) as backend:
        yield backend


def _commit_if_only_voter(member: StoppedMember, applied: int, members: ClusterState) -> StoppedMember:
    """Mark the log of a cluster's only voter as committed, as its next election would.

    The commit index is saved lazily, so a killed member may have acknowledged later entries. etcd's
    `--force-new-cluster` discards those. With other voters, a new leader may still overwrite them. A change
    of the membership may add such a voter, so the entries from there on are left as they are.
    """
    if _conf_state(members).voters != [member.identity.member_id]:
        return member
    state = member.hard_state_at(applied)
    unapplied = (entry for entry in member.entries if entry.Index > applied)
    requests = takewhile(lambda entry: EntryType(entry.Type) is EntryType.NORMAL, unapplied)
    last = max((entry.Index for entry in requests), default=applied)
    return replace(member, hard_state=HardState(state.term, state.vote, max(state.commit, last)))


def _warn_about_uncommitted(member: StoppedMember, applied: int) -> None:
    commit = member.hard_state_at(applied).commit
    if count := sum(entry.Index > commit and bool(entry.Data) for entry in member.entries):
        log_warning(UNCOMMITTED, entries=count)


def _v2_dump(backend: Backend, members: ClusterState, target_version: Version) -> bytes:
    """Return a dump of the v2 store.

    Raises CommandError if the store has keys and the target version has no v2 store.
    """
    store = V2Extension(backend, Membership(backend)).store
    if target_version >= FIRST_WITH_STORAGE_VERSION and any(
        directory.children for directory in store.directories
    ):
        raise CommandError(
            "the v2 store has keys, which prevent servers of 3.6 and later from starting; delete them first"
        )
    return dump(members, store)


def _limit_cluster_version(members: ClusterState, target_version: Version) -> ClusterState:
    """Cap the cluster version at `target_version`. A server won't start if the cluster version is newer."""
    version = members.version
    return (
        members if version is None or version <= target_version else replace(members, version=target_version)
    )


def _write_bbolt_database(staging: Layout, view: Reader, members: ClusterState) -> None:
    version = members.version
    has_storage_version = version is not None and version >= FIRST_WITH_STORAGE_VERSION
    buckets = database(view, _conf_state(members), str(version) if has_storage_version else "")
    cluster = dict(view.items(Bucket.CLUSTER))
    if version is not None:
        cluster[CLUSTER_VERSION_KEY] = str(version).encode()
    if not has_storage_version:
        cluster.pop(DOWNGRADE_KEY, None)
    encoded = {f"{number:x}".encode(): encode_member(member) for number, member in members.members.items()}
    buckets[NAMES[Bucket.CLUSTER]] = lambda: sorted(cluster.items())
    buckets[NAMES[Bucket.MEMBERS]] = lambda: sorted(encoded.items())
    descriptor = posix_files.open(staging.backend, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
    with open(descriptor, "w+b") as file:
        bolt.write_file(file, buckets)
        file.flush()
        sync_file(descriptor)
