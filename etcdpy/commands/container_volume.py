"""Chooses the image's default data directory: its own volume, or one that is mounted for Bitnami's image."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

OWN = Path("/var/lib/etcd")
BITNAMI = Path("/bitnami/etcd")
MOUNTS = Path("/proc/self/mounts")
# What an interrupted `deploy/compose/restore.sh` leaves in a volume.
RESTORE_NAMES = ("member.trial", "member.restored", "member.before")


class NeedsImport(Exception):
    """Bitnami's volume has etcd's data. The message has the command that converts it."""


def default_data_directory() -> tuple[Path, list[str]]:
    """Return the directory, and a warning if Bitnami's is present but not used. Raises NeedsImport."""
    if not os.path.isdir(BITNAMI):
        return OWN, []
    from etcdpy.server.startup.bootstrap import STAGING_NAME  # slow to import

    data = BITNAMI / "data"
    is_all_mounted = _is_mounted(BITNAMI) or _is_mounted(BITNAMI.parent)
    if not is_all_mounted and not _is_mounted(data):
        reason = f"{BITNAMI} is not mounted"
    elif any(os.path.lexists(OWN / name) for name in ("member", STAGING_NAME, *RESTORE_NAMES)):
        reason = f"{OWN} has a member or an unfinished restore"
    elif _has_etcd_database(data):
        target = (BITNAMI if is_all_mounted else data) / "etcdpy"
        raise NeedsImport(
            f"{data} has the data of etcd. Convert it with this command, in a container with the same volume "
            f"and user, and then set ETCD_DATA_DIR={target}:\n"
            f"etcdpyutl import --from={data} --data-dir={target}"
        )
    else:
        return data, []
    return OWN, [f"the data is in {OWN} and not in {data}, because {reason}; set ETCD_DATA_DIR to choose"]


def _is_mounted(directory: Path) -> bool:
    with suppress(OSError):  # `ismount` misses a bind mount within one file system
        if any(line.split(b" ")[1] == bytes(directory) for line in MOUNTS.read_bytes().splitlines()):
            return True
    return os.path.ismount(directory)


def _has_etcd_database(data: Path) -> bool:
    from etcdpy.server.startup.bootstrap import HEAD_BYTES, Layout
    from etcdpy.storage import bolt

    try:
        with Layout(data, data).backend.open("rb") as file:
            return bolt.is_database(file.read(HEAD_BYTES))
    except OSError:  # the member reports a file that it cannot read
        return False
