"""Replaces an open database file with its open copy, so that a crash at any step loses nothing.

Only a local file system renames over an open file atomically. An NFS client first moves that file to a hidden
name. SMB and Windows drives refuse the rename, so there the file is moved aside first. Either way, a crash
can leave the directory without a database. The copy therefore first gets a name which says that it is
complete, and the next start finishes the replacement.
"""

import os
from contextlib import suppress
from typing import Final
lazy from pathlib import Path

from etcdpy.foundation.fsync import sync_path
from etcdpy.foundation.paths import is_present, list_directory
from etcdpy.foundation.systems.files import posix_files
from etcdpy.storage.backend.environment import Database, readers_of

COMPLETE_SUFFIX: Final = ".defragmented"
# Suffix of the file that a defragmentation is writing. No file that begins like it is needed after a restart.
COPY_SUFFIX: Final = ".tmp"


def replace_database(old: Database, copy: Path) -> None:
    """Give a synced copy the name of `old`, which stays usable. The caller must sync the directory.

    Raises:
        OSError: `old` was not replaced. If it has lost its name, the next start uses the copy.
    """
    target = old.path
    complete = complete_path(old.path)
    aside = None if can_rename_over_open(target) else _spent_path(target)
    if old.prepare_replacement is not None:
        old.prepare_replacement(copy, readers_of(copy))
    posix_files.rename(copy, complete)
    try:
        sync_path(target.parent)
        if aside is not None:
            with suppress(FileNotFoundError):
                posix_files.rename(readers_of(target), readers_of(aside))
            posix_files.rename(target, aside)
        posix_files.rename(readers_of(copy), readers_of(target))
        posix_files.rename(complete, target)
    except OSError:
        with suppress(OSError):
            if aside is not None and not is_present(target):
                posix_files.rename(aside, target)
                sync_path(target.parent)
            if is_present(target):
                posix_files.rename(complete, copy)
        raise
    old.moved_to = aside


def can_rename_over_open(path: Path) -> bool:
    """Return whether the file system of `path` lets a rename replace an open file.

    This is tried with empty files, because Linux's SMB client deletes the target of a refused rename.
    """
    source = _spent_path(path)
    target = _spent_path(path)
    try:
        source.touch()
        with target.open("xb"):
            source.rename(target)
    except OSError:
        return False
    finally:
        for leftover in (source, target):
            with suppress(OSError):
                leftover.unlink()
    return True


def unplaced_copy(path: Path) -> Path | None:
    """Return the file that holds the database, if a crash during its replacement has left none at `path`."""
    complete = complete_path(path)
    return complete if not is_present(path) and is_present(complete) else None


def finish_replacement(path: Path) -> None:
    """Finish a replacement that has left no database. The caller must hold the data directory's lock."""
    if (copy := unplaced_copy(path)) is not None:
        posix_files.rename(copy, path)
        sync_path(path.parent)


def remove_leftovers(path: Path) -> None:
    """Remove the files that interrupted replacements have left beside a usable database."""
    for leftover in (complete_path(path), *list_directory(path.parent, f"{path.name}{COPY_SUFFIX}*")):
        with suppress(OSError):
            leftover.unlink()


def complete_path(path: Path) -> Path:
    """Return the name of a synced copy that is about to replace the file at `path`."""
    return path.parent / (path.name + COMPLETE_SUFFIX)


def _spent_path(path: Path) -> Path:
    """Return an unused name. A long read may keep an old file open during the next replacement."""
    return path.with_name(f"{path.name}{COPY_SUFFIX}-{os.urandom(8).hex()}")
