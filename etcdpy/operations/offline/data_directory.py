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

import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from etcdpy.foundation.fsync import sync_path
from etcdpy.foundation.interruption import DeferredSignals
from etcdpy.foundation.paths import is_directory, is_link, is_present, list_directory
from etcdpy.foundation.systems.files import posix_files
from etcdpy.foundation.systems.locks import claim_directory
from etcdpy.foundation.volume_marks import CLONE_MARK
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.database import open_lmdb
from etcdpy.operations.offline.ownership import Owner, find_owner, hand_over, hand_over_tree
from etcdpy.proto.etcdserver_pb2 import Metadata
from etcdpy.proto.raft_pb2 import Snapshot as WireSnapshot
from etcdpy.raft import codec as raft_codec
from etcdpy.server.member.origin import ORIGIN_BYTES, ORIGIN_NAME, RESTORED_KEY
from etcdpy.server.member.stored_id import encode_id
from etcdpy.server.startup.bootstrap import STAGING_NAME, Layout, make_directories
from etcdpy.storage import wal
from etcdpy.storage.backend import BackendError, Bucket
lazy from etcdpy.raft.messages import HardState, Snapshot
lazy from etcdpy.server.member.member import Identity

MEMBER_DIRECTORY: Final = "member"
# What a new volume contains: under Compose, on ext4, ZFS and NetApp's NFS, under macOS, and under Windows.
VOLUME_NAMES: Final = (
    CLONE_MARK,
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


class MemberLayout(Layout):
    """The paths if `data_dir` is the directory `member` itself, which may have been renamed."""

    @property
    def snap_dir(self) -> Path:
        return self.data_dir / "snap"

    @property
    def lock(self) -> Path:
        return self.data_dir / "lock"


def resolve_layout(data_dir: str, wal_dir: str) -> Layout:
    """Return the paths of a member's files. By default, the log is inside the data directory."""
    data = Path(data_dir)
    return Layout(data, Path(wal_dir) if wal_dir else data / MEMBER_DIRECTORY / "wal")


@contextmanager
def create_data_directory(layout: Layout, sources: Iterable[Layout] = ()) -> Iterator[Layout]:
    """Yield the layout of a temporary directory, and move its files to `layout` when the block succeeds.

    Args:
        sources: where the data comes from. It keeps their owner if root builds it in a directory of root's.

    Raises:
        CommandError: the directory is not empty or in use, or a file cannot be written.
    """
    _require_absent(layout)
    member_dir = layout.data_dir / MEMBER_DIRECTORY
    has_member_dir = is_present(member_dir)
    staging_dir = (layout.snap_dir if has_member_dir else layout.data_dir) / STAGING_NAME
    is_wal_inside = layout.wal_dir.resolve() == (member_dir / "wal").resolve() and not has_member_dir
    wal_parent = staging_dir / MEMBER_DIRECTORY if is_wal_inside else layout.wal_dir / STAGING_NAME
    staging = Layout(staging_dir, wal_parent / "wal")
    needed = {directory for path in (staging.snap_dir, wal_parent) for directory in (path, *path.parents)}
    created = [path for path in needed if not is_present(path)]
    moved: list[Path] = []
    owner = future_owner(layout, sources)
    with DeferredSignals() as signals, claimed(layout.data_dir, owner):
        _require_absent(layout)  # another run may have finished meanwhile
        try:
            # Keep the staging directory until a run succeeds, so that no member starts here without data.
            _empty(staging_dir)
            _empty(wal_parent)
            hand_over(owner, *make_directories(staging.snap_dir))
            hand_over(owner, *make_directories(wal_parent))
            with signals.interruptible():
                yield staging
            hand_over_tree(owner, staging_dir)
            if not is_wal_inside:
                hand_over_tree(owner, wal_parent)
            # Root may have made these beforehand, or in a run that crashed. They hold no other files.
            hand_over(
                owner, *filter(is_present, (layout.data_dir, member_dir, layout.snap_dir, layout.wal_dir))
            )
            sync_path(staging.backend)
            sync_path(staging.snap_dir)
            sync_path(staging_dir / MEMBER_DIRECTORY)
            if not is_wal_inside:
                _move(_log_files(staging.wal_dir), layout.wal_dir, moved)
            if has_member_dir:
                _move(list_directory(staging.snap_dir, "*.snap"), layout.snap_dir, moved)
                _move([staging.backend], layout.snap_dir, moved)
            else:
                posix_files.rename(staging_dir / MEMBER_DIRECTORY, member_dir)
        except BaseException as error:
            # If a moved file cannot be removed, the member's data is incomplete. The error then skips the
            # rest, so that the staging directory stays and keeps the member from starting.
            with suppress(OSError):
                for path in reversed(moved):
                    path.unlink()
                _empty(wal_parent)
                _empty(staging_dir)
                _remove_directories(created)
            if isinstance(error, OSError) and error.filename is None and error.strerror:
                raise CommandError(f"write {layout.data_dir}: {error.strerror.lower()}") from error
            raise
        sync_path(layout.backend)
        shutil.rmtree(staging_dir)
        sync_path(staging_dir.parent)
        shutil.rmtree(wal_parent, ignore_errors=True)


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
    *,
    frees_tail: bool = False,
) -> None:
    """Write the Raft snapshot file, its WAL record and the entries that follow it, then close the WAL."""
    if snapshot.index:
        wire = WireSnapshot.FromString(raft_codec.encode_snapshot(snapshot))
        wal.SnapshotFiles(layout.snap_dir).save(wire)
        conf_state = wire.metadata.conf_state.SerializeToString()
        log.append_snapshot_record(wal.SnapshotRecord(snapshot.index, snapshot.term, conf_state))
    log.append(entries, raft_codec.encode_hard_state(hard_state), sync=True)
    if frees_tail:
        log.free_tail()
    log.close()


def record_origin(layout: Layout, origin: int) -> None:
    """Mark a finished database and log as the beginning of a new cluster. See `server.member.origin`.

    Raises:
        CommandError: the database cannot be written.
    """
    try:
        with open_lmdb(layout.backend) as backend:
            backend.put(Bucket.IDENTITY, RESTORED_KEY, origin.to_bytes(ORIGIN_BYTES, "big"))
            backend.flush_sync()
    except BackendError as error:
        raise CommandError(f"cannot record the origin of the data: {error}") from error
    wal.replace_file(wal.RealFiles(), layout.wal_dir / ORIGIN_NAME, encode_id(origin))


def has_member_data(layout: Layout) -> bool:
    return is_present(layout.backend) or wal.exists(layout.wal_dir)


def future_owner(layout: Layout, sources: Iterable[Layout]) -> Owner | None:
    """Return the owner of the place where the member is built, or else that of its sources."""
    if is_present(layout.backend):
        return find_owner(layout.backend, layout.snap_dir, layout.data_dir)
    place = nearest_existing(layout.data_dir)
    paths = [layout.snap_dir, place / MEMBER_DIRECTORY, place, nearest_existing(layout.wal_dir)]
    # Root may have created the data directory inside one that belongs to the service's user.
    paths.append(layout.data_dir.resolve().parent)
    # If root owns an existing member directory, the member runs as root here. The sources' owner then does
    # not apply.
    if not is_present(place / MEMBER_DIRECTORY):
        paths += (source.snap_dir for source in sources)
    return find_owner(*paths)


def nearest_existing(path: Path) -> Path:
    return next(filter(is_present, (path, *path.absolute().parents)))


@contextmanager
def claimed(directory: Path, owner: Owner | None) -> Iterator[None]:
    """Create and lock a directory. A second run would replace the staged files with its unfinished ones."""
    hand_over(owner, *make_directories(directory))
    with claim_directory(directory) as is_claimed:
        if not is_claimed:
            raise CommandError(f'data-dir "{directory}" is being written by another command')
        yield


def _require_absent(layout: Layout) -> None:
    """Raise CommandError if the directories hold other files than those of an unfinished run."""
    if _is_occupied(layout.data_dir, layout):
        raise CommandError(f'data-dir "{layout.data_dir}" not empty or could not be read')
    if _is_occupied(layout.wal_dir, layout):
        raise CommandError(f'wal-dir "{layout.wal_dir}" exists')


def _is_occupied(path: Path, layout: Layout) -> bool:
    """Return whether `path` holds anything but new volumes at the layout's directories, and staged files."""
    if not is_directory(path):
        return is_present(path)
    own = {
        directory.resolve()
        for last in (layout.snap_dir, layout.wal_dir)
        for directory in (last, *last.parents)
    }
    # A symbolic link may lead back to `path` or a parent, and the recursion would then never end.
    own -= {path.resolve(), *path.resolve().parents}
    return any(
        entry.resolve() not in own or _is_occupied(entry, layout)
        for entry in path.iterdir()
        if entry.name != STAGING_NAME and entry.name not in VOLUME_NAMES
    )


def _empty(staging_dir: Path) -> None:
    """Remove the contents of the staging directory. A file that stayed would be a part of the new member."""
    if is_link(staging_dir):
        staging_dir.unlink()
    for path in list_directory(staging_dir):
        if is_directory(path) and not is_link(path):
            shutil.rmtree(path)
        else:
            path.unlink()


def _remove_directories(created: list[Path]) -> None:
    """Remove the directories that this run created, innermost first, unless they contain other files."""
    for path in sorted(created, key=lambda path: len(path.absolute().parts), reverse=True):
        if path.name == STAGING_NAME:
            shutil.rmtree(path, ignore_errors=True)
        else:
            with suppress(OSError):
                path.rmdir()


def _log_files(directory: Path) -> list[Path]:
    """Return the WAL segments and the origin, in the order in which they must be moved.

    The newest segment is moved first, because a reader can detect missing segments at the start of a log but
    not at the end.
    """
    return [
        *reversed(list_directory(directory, "*.wal")),
        *list_directory(directory, ORIGIN_NAME),
    ]


def _move(files: list[Path], directory: Path, moved: list[Path]) -> None:
    """Move files into a directory durably, and add each new path to `moved`."""
    for file in files:
        target = file.rename(directory / file.name)
        moved.append(target)
    sync_path(directory)
