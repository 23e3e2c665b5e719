"""Gives the files that root creates to the owner of the data, so that the service can still start.

A file gets its owner before it gets the name under which a member opens it, because a crash can come between
the two steps. For other users than root, nothing here has an effect.
"""

import os
import stat
import tempfile
from contextlib import suppress
from dataclasses import dataclass
lazy from pathlib import Path

from etcdpy.foundation.fsync import sync_file
from etcdpy.foundation.paths import is_taken, status_of
from etcdpy.foundation.systems.files import is_root
from etcdpy.operations.offline.log_lines import log_warning


@dataclass(frozen=True, slots=True)
class Owner:
    """A user and a group. If `is_shared`, the service has access through the group, as with `fsGroup`."""

    user: int
    group: int
    is_shared: bool


def find_owner(*paths: Path) -> Owner | None:
    """Return the owner of the first path that exists and is not root's alone. None means no change."""
    if not is_root():
        return None
    for path in paths:
        if (status := status_of(path)) is None:
            continue
        mode = status.st_mode
        if mode & stat.S_ISVTX and mode & stat.S_IWOTH and not mode & stat.S_ISGID:
            continue  # like /tmp
        # A umask of 002 also makes directories writable for the group, which is no reason to share secrets.
        is_deliberate = stat.S_ISREG(mode) or mode & stat.S_ISGID or (status.st_gid and not status.st_uid)
        is_shared = bool(mode & stat.S_IWGRP and is_deliberate)
        if status.st_uid or is_shared:
            return Owner(status.st_uid, status.st_gid, is_shared)
    return None


def hand_over(owner: Owner | None, *paths: Path) -> None:
    """Give files or directories to `owner`, without the directories' contents."""
    if owner is not None:
        for path in paths:
            _change(owner, str(path))


def hand_over_tree(owner: Owner | None, directory: Path) -> None:
    """Give all that a directory contains to `owner`."""
    if owner is not None:
        for _, directories, files, parent in os.fwalk(directory, onerror=_raise):
            for name in (*directories, *files):
                _change(owner, name, parent)


def _raise(error: OSError) -> None:
    raise error


def create_for_owner(database: Path, path: Path) -> None:
    """Create a missing lock file for the owner of `database`. The code that opens it reports errors."""
    owner = find_owner(database)
    if owner is None or is_taken(path):
        return
    with suppress(OSError), tempfile.NamedTemporaryFile(prefix="tmp.", dir=path.parent) as file:
        _change(owner, file.name)
        os.link(file.name, path, follow_symlinks=False)
    with suppress(OSError):  # some file systems have no hard links
        path.touch(0o600, exist_ok=False)
        hand_over(owner, path)


def _change(owner: Owner, name: str, parent: int | None = None) -> None:
    """Change one owner durably. The service's user can put links to any file here, so links are skipped."""
    if stat.S_ISLNK(os.lstat(name, dir_fd=parent).st_mode):
        return
    descriptor = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
    try:
        status = os.fstat(descriptor)
        if status.st_uid or (status.st_nlink > 1 and not stat.S_ISDIR(status.st_mode)):
            return
        try:
            if owner.is_shared:
                os.fchmod(descriptor, stat.S_IMODE(status.st_mode) | (status.st_mode & stat.S_IRWXU) >> 3)
            os.fchown(descriptor, owner.user, owner.group)
        except OSError as error:  # root may lack CAP_CHOWN, and some file systems have no owners
            log_warning(
                "cannot keep the owner of the data; run chown before you start the member",
                path=name,
                owner=f"{owner.user}:{owner.group}",
                error=str(error.strerror),
            )
        try:
            sync_file(descriptor)
        except OSError:
            if stat.S_ISREG(status.st_mode):  # not every file system can sync a directory
                raise
    finally:
        os.close(descriptor)
