"""Keeps a Compose cluster on the volumes that its clone, a checkout of this repository, has used before.

Compose names volumes after the project, which is the directory or the application that includes the cluster.
So a clone can get new, empty volumes, and two clones can get the same. The clone's `.volumes` has:

    clone.id   the clone's random id, and then those of the clones whose volumes it has taken over
    clone.new  exists if the clone has had no cluster before that id
    PROJECT    an empty file for each project whose volumes it has used. Its time is the last use
    archive.N  an empty file for each directory of an archive that it has used

Each volume has the id in its file `.clone`.
"""

import os
import sys
import zlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.fsync import sync_name, sync_path
from etcdpy.foundation.paths import is_directory, is_present, list_directory, size_of
from etcdpy.foundation.volume_marks import CLONE_MARK

VOLUMES_OF: Final = "ETCDPY_VOLUMES_OF"
MEMORY: Final = Path("/clone")
# These names have a dot, so that they cannot be mistaken for the file of a project.
ID_FILE: Final = "clone.id"
NEW_FILE: Final = "clone.new"


@dataclass(frozen=True, slots=True)
class Memory:
    """The content of the clone's `.volumes`. `last_project` is empty if no project is recorded there."""

    ids: list[str]
    last_project: str
    is_new: bool

    @classmethod
    def read(cls, directory: Path) -> Memory:
        projects = [path for path in list_directory(directory) if "." not in path.name]
        last = max(projects, key=lambda path: path.stat().st_mtime_ns).name if projects else ""
        return cls(_read_ids(directory / ID_FILE), last, is_present(directory / NEW_FILE))

    def expects(self, project: str, *, has_data: bool, is_marked: bool) -> bool:
        """Return whether the clone's cluster is on this project's volumes, as far as one volume shows."""
        if self.last_project:
            # Data without a mark may be an empty cluster that 0.10.0 has created by accident.
            return project == self.last_project or (has_data and is_marked)
        return has_data or self.is_new


def prepare(directory: Path, owner: int, *, is_new: bool) -> None:
    """Give the directory to the clone's owner, and give the clone an id. Raises OSError."""
    os.chown(directory, owner, -1)
    if not size_of(directory / ID_FILE):
        if is_new:
            _write(directory / NEW_FILE, "")
        _write(directory / ID_FILE, f"{os.urandom(8).hex()}\n")


def claim_volume(
    volume: Path,
    environment: Mapping[str, str],
    *,
    is_check: bool = False,
    has_running_peer: Callable[[], bool] = lambda: False,
) -> None:
    """Raise ConfigError unless the volume is this clone's. Unless `is_check`, record its use in both."""
    project = environment.get(VOLUMES_OF)
    try:
        # Only our Compose file sets the variable and mounts the directory. With another, skip the check.
        if not project or not is_directory(MEMORY):
            return
        memory = Memory.read(MEMORY)
        marks = _read_ids(volume / CLONE_MARK)
        has_data = any(is_present(member / "snap/db") for member in list_directory(volume, "member*"))
    except OSError as error:
        raise ConfigError(f"cannot tell whose volume this is: {error}") from error
    if has_data and marks and marks[0] not in memory.ids:
        raise _describe_other_clone(project, marks[0])
    if not memory.expects(project, has_data=has_data, is_marked=bool(marks)) and not has_running_peer():
        raise _describe_other_project(project, memory.last_project)
    if is_check:
        return
    try:
        _write(MEMORY / project, "")
        if memory.ids and marks != memory.ids[:1]:
            _write(volume / CLONE_MARK, f"{memory.ids[0]}\n")
    except OSError as error:  # a full or read-only disk must not stop a member that may use its volume
        sys.stderr.write(f"warning: cannot note that this clone uses the volumes of {project}: {error}\n")


def install_archive(archive: Path) -> None:
    """Create an archive's directory, but only once: if it is missing later, its disk is not mounted."""
    note = MEMORY / f"archive.{zlib.crc32(bytes(archive)):08x}"
    try:
        if is_directory(MEMORY) and not is_present(note):
            archive.mkdir(parents=True, exist_ok=True)
            _write(note, "")
    except OSError as error:  # a member with data must start without its backup
        sys.stderr.write(f"warning: cannot set up the archive: {error}\n")


def _describe_other_clone(project: str, clone_id: str) -> ConfigError:
    return ConfigError(
        f"the volumes of the project {project} belong to another clone",
        hint="for a second cluster, put `COMPOSE_PROJECT_NAME=NAME` and another ETCDPY_PORT into .env, and "
        "start the first one again from its own directory. If this clone replaces the other one, run "
        f"`echo {clone_id} >>.volumes/{ID_FILE}` in it",
    )


def _describe_other_project(project: str, last_project: str) -> ConfigError:
    known = f"those of {last_project}" if last_project else "perhaps those of another project"
    unknown = "" if last_project else ", where `docker volume ls` shows NAME_m1"
    return ConfigError(
        f"the volumes of the project {project} may lack your data, because this clone has last used {known}",
        hint=f"to keep the data, put `{VOLUMES_OF}={last_project or 'NAME'}` into the clone's .env{unknown}. "
        f"To use the volumes of {project}, even if empty, run `touch .volumes/{project}` in the clone",
    )


def _read_ids(path: Path) -> list[str]:
    return path.read_text(errors="replace").split() if is_present(path) else []


def _write(path: Path, text: str) -> None:
    """Replace a file atomically. It gets the owner of its directory, who may have to edit it."""
    # Use a random name: members write concurrently, and root must not follow a link planted at a known name.
    temporary = path.with_name(f"{path.name}.{os.urandom(4).hex()}")
    try:
        with temporary.open("x") as file:
            file.write(text)
            os.fchown(file.fileno(), path.parent.stat().st_uid, -1)
        sync_path(temporary)
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)
    sync_name(path)
