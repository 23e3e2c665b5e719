"""Moves the log of a restore into the member's `--wal-dir`.

Restore scripts often lack that flag, and so put the log into the data directory. etcd then starts a new log
from its flags. But the restored log has the new cluster's IDs and its origin, so the member needs that one.
"""

lazy import filecmp
lazy import shutil
lazy from pathlib import Path

from etcdpy.foundation.fsync import sync_path
from etcdpy.foundation.paths import is_present, list_directory
from etcdpy.server.member.origin import ORIGIN_NAME
from etcdpy.server.startup.bootstrap import (
    BOOTSTRAP_TERM,
    DataDirectoryError,
    Layout,
    forget_log,
    make_directories,
)
from etcdpy.storage import wal
from etcdpy.storage.backend import BackendError
from etcdpy.storage.backend.errors import explained
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.server.startup.databases import DatabaseFiles


def move_restored_log(where: Layout, databases: DatabaseFiles, log: Logger) -> None:
    """Move the log, if the member has not used its restored data yet. The caller must hold the lock.

    Raises:
        DataDirectoryError: `--wal-dir` has another log.
    """
    source = where.data_dir / "member" / "wal"
    if not is_present(source / ORIGIN_NAME):
        return
    # A second mount gives one directory two paths. Its only log would then be removed as a copy.
    if is_present(where.wal_dir) and source.samefile(where.wal_dir):
        return
    segments = list_directory(source, "*.wal")
    if len(segments) != 1 or not _is_unused(databases):
        return
    (segment,) = segments
    target = where.wal_dir / segment.name
    files = [path for path in list_directory(source) if path != segment and path.suffix != ".tmp"]
    if not wal.exists(where.wal_dir):
        make_directories(where.wal_dir)
        forget_log(where, wal.RealFiles())
        # The segment makes the directory a log, so it comes last. After a crash, the next start repeats this.
        for path in (*files, segment):
            _copy(path, where.wal_dir / path.name)
    elif not (is_present(target) and filecmp.cmp(segment, target, shallow=False)):
        raise DataDirectoryError(
            f"a restore without --wal-dir has put its log into {source}, but {where.wal_dir} has another "
            f"log, probably from before. To use the restored data, move the files in {where.wal_dir} away"
        )
    for path in (segment, *files):
        wal.remove_file(wal.RealFiles(), path)
    log.info("moved the log of a restore to --wal-dir", source=str(source), wal_dir=str(where.wal_dir))


def _is_unused(databases: DatabaseFiles) -> bool:
    """Return whether no leader's entry has been applied. Otherwise the log may be an outdated copy."""
    if databases.is_empty:
        return False
    try:
        with explained(databases.path):
            backend = databases.open()
    except BackendError:  # the start opens the file again, and then reports or repairs it
        return False
    term = backend.consistent_term
    backend.abandon()
    return term == BOOTSTRAP_TERM


def _copy(source: Path, target: Path) -> None:
    """Copy a file atomically. The two directories are usually on different volumes."""
    staging = target.with_name(f"{target.name}.tmp")
    shutil.copy(source, staging)
    sync_path(staging)
    staging.replace(target)
    sync_path(target.parent)
