"""Chooses the image's default data directory: its own volume, or one that is mounted for Bitnami's image."""

import os
from contextlib import suppress
from pathlib import Path

from etcdpy.foundation.paths import is_directory
from etcdpy.foundation.systems.shells import SHELL
lazy from etcdpy.server.startup.bootstrap import HEAD_BYTES, STAGING_NAME, Layout
lazy from etcdpy.storage import bolt

OWN = Path("/var/lib/etcd")
BITNAMI = Path("/bitnami/etcd")
MOUNTS = Path("/proc/self/mounts")
# Name prefixes of the entries that hold data: a member's directory, or the remains of an unfinished restore.
DATA_PREFIXES = ("member", "recovered", "restored", "salvaged")


class NeedsImport(Exception):
    """Bitnami's volume has etcd's data. The message has the command that converts it."""


def default_data_directory() -> tuple[Path, list[str]]:
    """Return the directory, and a warning if Bitnami's is present but not used.

    Raises:
        NeedsImport, OSError: instead of a guess, which could start an empty member although data exists.
    """
    if not is_directory(BITNAMI.parent):
        return OWN, []
    data = BITNAMI / "data"
    is_all_mounted = _is_mounted(BITNAMI) or _is_mounted(BITNAMI.parent)
    if not is_all_mounted and not _is_mounted(data):
        reason = f"{BITNAMI} is not mounted"
    elif not is_directory(BITNAMI):
        reason = f"{BITNAMI} does not exist"
    elif obstacle := _reason_to_keep_own():
        reason = obstacle
    elif _has_etcd_database(data):
        target = (BITNAMI if is_all_mounted else data) / "etcdpy"
        raise NeedsImport(
            f"{data} has the data of etcd. Convert it with this command, in a container with the same volume "
            f"and user, and then set ETCD_DATA_DIR={target}:\n"
            + SHELL.command(["etcdpyutl", "import", f"--from={data}", f"--data-dir={target}"])
        )
    else:
        return data, []
    return OWN, [f"the data is in {OWN} and not in {data}, because {reason}; set ETCD_DATA_DIR to choose"]


def _reason_to_keep_own() -> str:
    """Return why the image's own volume may have data, or "" if it has none."""
    try:
        has_data = any(entry.name.startswith((STAGING_NAME, *DATA_PREFIXES)) for entry in OWN.iterdir())
    except FileNotFoundError:
        return ""
    except OSError as error:
        return f"{OWN} cannot be read ({error.strerror})"
    return f"{OWN} has a member or an unfinished restore" if has_data else ""


def _is_mounted(directory: Path) -> bool:
    with suppress(OSError):  # `ismount` misses a bind mount within one file system
        if any(line.split(b" ")[1] == bytes(directory) for line in MOUNTS.read_bytes().splitlines()):
            return True
    return os.path.ismount(directory)


def _has_etcd_database(data: Path) -> bool:
    try:
        with Layout(data, data).backend.open("rb") as file:
            return bolt.is_database(file.read(HEAD_BYTES))
    except OSError:  # the member reports a file that it cannot read
        return False
