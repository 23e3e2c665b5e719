"""Creates data directories atomically: either the directory is complete, or no server will start on it.

All files are written and fsynced in the staging subdirectory `etcdpyutl.tmp`, because the data directory
itself may be a mount point, which cannot be renamed. Renaming the staged `member` directory into place
completes the operation. After an error or a signal, the new directories are removed. After `kill -9` or a
power loss, the next run removes the staged files, and until then a member refuses to start in the directory.

If the WAL has a separate directory, its segments are moved there just before that rename. A crash between the
two steps leaves a WAL without a database. The next run detects this and reports an error instead of writing
there.

`member` exists already if it is a mount point or contains one. The files are then staged in `member/snap`,
and moved one by one. Renaming the database completes the operation.
"""

from __future__ import annotations

import shutil
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from etcdpy.commands.commandline.errors import CommandError
from etcdpy.commands.utl.content_digest import content_digest
from etcdpy.commands.utl.database import open_lmdb
from etcdpy.foundation.fsync import sync_path
from etcdpy.foundation.interruption import DeferredSignals
from etcdpy.proto.etcdserver_pb2 import Metadata
from etcdpy.proto.raft_pb2 import Snapshot as WireSnapshot
from etcdpy.raft import codec as raft_codec
from etcdpy.server.core.origin import ORIGIN_BYTES, ORIGIN_NAME, RESTORED_KEY
from etcdpy.server.core.stored_id import encode_id
from etcdpy.server.startup.bootstrap import STAGING_NAME, Layout, make_directories
from etcdpy.storage import wal
from etcdpy.storage.backend import BackendError, Bucket

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from etcdpy.raft.messages import HardState, Snapshot
    from etcdpy.server.core.member import Identity


MEMBER_DIRECTORY: Final = "member"
# What a new volume contains: on ext4, ZFS and NetApp's NFS, under macOS, and under Windows.
VOLUME_NAMES: Final = (
    "lost+found",
    ".zfs",
    ".snapshot",
    ".DS_Store",
    ".fseventsd",
    ".Spotlight-V100",
    ".Trashes",
    "$RECYCLE.BIN",
    "System Volume Information",
)


def resolve_layout(data_dir: str, wal_dir: str) -> Layout:
    """Return the paths of a member's files. By default, the log is inside the data directory."""
    data = Path(data_dir)
    return Layout(data, Path(wal_dir) if wal_dir else data / MEMBER_DIRECTORY / "wal")


@contextmanager
def create_data_directory(layout: Layout) -> Iterator[Layout]:
    """Yield the layout of a temporary directory, and move its files to `layout` when the block succeeds.

    Raises:
        CommandError: the directory is not empty, or a file cannot be written.
    """
    member_dir = layout.data_dir / MEMBER_DIRECTORY
    has_member_dir = member_dir.exists()
    staging_dir = (layout.snap_dir if has_member_dir else layout.data_dir) / STAGING_NAME
    _require_absent(layout, staging_dir)
    is_wal_inside = layout.wal_dir == member_dir / "wal" and not has_member_dir
    wal_parent = staging_dir / MEMBER_DIRECTORY if is_wal_inside else layout.wal_dir / STAGING_NAME
    staging = Layout(staging_dir, wal_parent / "wal")
    needed = {one for path in (staging.snap_dir, wal_parent) for one in (path, *path.parents)}
    created = [path for path in needed if not path.exists()]
    with DeferredSignals() as signals:
        try:
            make_directories(staging.snap_dir)
            make_directories(wal_parent)
            with signals.interruptible():
                yield staging
            sync_path(staging.backend)
            sync_path(staging.snap_dir)
            sync_path(staging_dir / MEMBER_DIRECTORY)
            if not is_wal_inside:
                _move_segments(staging.wal_dir, layout.wal_dir)
            if has_member_dir:
                _move_database(staging, layout)
            else:
                (staging_dir / MEMBER_DIRECTORY).rename(member_dir)
        except BaseException as error:
            _empty(staging_dir)
            _remove_directories(created)
            if isinstance(error, OSError) and error.filename is None and error.strerror:
                raise CommandError(f"write {layout.data_dir}: {error.strerror.lower()}") from error
            raise
        sync_path(layout.data_dir / MEMBER_DIRECTORY / "snap" / "db")
        shutil.rmtree(staging_dir)
        sync_path(staging_dir.parent)


def create_log(layout: Layout, identity: Identity) -> wal.Log:
    """Create an empty log for a member."""
    metadata = Metadata(NodeID=identity.member_id, ClusterID=identity.cluster_id)
    return wal.Log.create(layout.wal_dir, metadata.SerializeToString())


def finish_log(
    layout: Layout,
    log: wal.Log,
    snapshot: Snapshot,
    entries: Sequence[tuple[int, bytes]],
    hard_state: HardState,
) -> None:
    """Write the Raft snapshot file, its WAL record and the entries that follow it, then close the WAL."""
    if snapshot.index:
        wire = WireSnapshot.FromString(raft_codec.encode_snapshot(snapshot))
        wal.SnapshotFiles(layout.snap_dir).save(wire)
        conf_state = wire.metadata.conf_state.SerializeToString()
        log.append_snapshot_record(wal.SnapshotRecord(snapshot.index, snapshot.term, conf_state))
    log.append(entries, raft_codec.encode_hard_state(hard_state), sync=True)
    log.close()


def record_origin(layout: Layout) -> None:
    """Mark a finished database and log as the beginning of a new cluster. See `server.core.origin`.

    Raises:
        CommandError: the database cannot be written.
    """
    try:
        with open_lmdb(layout.backend) as backend:
            origin = content_digest(backend)
            backend.put(Bucket.IDENTITY, RESTORED_KEY, origin.to_bytes(ORIGIN_BYTES, "big"))
            backend.flush_sync()
    except BackendError as error:
        raise CommandError(f"cannot record the origin of the data: {error}") from error
    wal.replace_file(wal.RealFiles(), layout.wal_dir / ORIGIN_NAME, encode_id(origin))


def _require_absent(layout: Layout, staging_dir: Path) -> None:
    """Remove the leftovers of an unfinished run. Raise CommandError if the directories hold other files."""
    if _is_occupied(layout.data_dir, layout):
        raise CommandError(f'data-dir "{layout.data_dir}" not empty or could not be read')
    if _is_occupied(layout.wal_dir, layout):
        raise CommandError(f'wal-dir "{layout.wal_dir}" exists')
    # Keep the staging directory until a run succeeds, so that a member cannot start here with no data.
    _empty(staging_dir)
    if layout.wal_dir != staging_dir.parent:
        shutil.rmtree(layout.wal_dir / STAGING_NAME, ignore_errors=True)


def _is_occupied(path: Path, layout: Layout) -> bool:
    """Return whether `path` holds anything but new volumes at the layout's directories, and staged files."""
    if not path.is_dir():
        return path.exists()
    own = (layout.snap_dir.parent, layout.snap_dir, layout.wal_dir)
    return any(
        one not in own or _is_occupied(one, layout)
        for one in path.iterdir()
        if one.name != STAGING_NAME and one.name not in VOLUME_NAMES
    )


def _empty(staging_dir: Path) -> None:
    """Remove the contents of the staging directory, if it exists."""
    if staging_dir.is_symlink():
        staging_dir.unlink()
    for path in staging_dir.glob("*"):
        if path.is_dir():
            shutil.rmtree(path, ignore_errors=True)
        else:
            with suppress(OSError):
                path.unlink()


def _remove_directories(created: list[Path]) -> None:
    """Remove the directories that this run created, innermost first, unless they contain other files."""
    for path in sorted(created, key=lambda path: len(path.absolute().parts), reverse=True):
        if path.name == STAGING_NAME:
            shutil.rmtree(path, ignore_errors=True)
        else:
            with suppress(OSError):
                path.rmdir()


def _move_database(staged: Layout, target: Layout) -> None:
    """Move the Raft snapshot to its final directory, and then the database."""
    for snapshot in sorted(staged.snap_dir.glob("*.snap")):
        snapshot.rename(target.snap_dir / snapshot.name)
    sync_path(target.snap_dir)
    staged.backend.rename(target.backend)
    sync_path(target.snap_dir)


def _move_segments(staged: Path, target: Path) -> None:
    """Move the WAL segments and the origin to their final directory.

    The newest segment is moved first, because a reader can detect missing segments at the start of a log but
    not at the end.
    """
    for segment in sorted(staged.glob("*.wal"), reverse=True):
        segment.rename(target / segment.name)
    if (staged / ORIGIN_NAME).exists():
        (staged / ORIGIN_NAME).rename(target / ORIGIN_NAME)
    shutil.rmtree(staged.parent)
    sync_path(target)
