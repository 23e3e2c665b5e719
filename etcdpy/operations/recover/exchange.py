"""Moves new data into the place of a stopped member's, and keeps the old data as `member.before-TIME`.

A member has two directories, `snap` and `wal`. Each may be a mount point or on another volume, so they stay
where they are, and their files are moved. The lock file stays too, and keeps the member from starting.

That takes many renames, so a journal in the data directory names the current phase. While it exists, the
member refuses to start, and the next run finishes the exchange:

    building    only if the member has no log, so that it does not start empty after a crash
    keeping     the new data is complete, and the old files are being moved aside
    placing     the old files are aside, and the new ones are being moved in

The phase is a part of the journal's name, because a rename needs no free space.
"""

import errno
import json
import os
import re
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from itertools import count
from typing import Final
lazy from pathlib import Path

from google.protobuf.message import DecodeError

from etcdpy.foundation.fsync import sync_path
from etcdpy.foundation.interruption import DeferredSignals
from etcdpy.foundation.paths import is_directory, is_link, is_present, is_taken, list_directory, list_tree
from etcdpy.operations.fencing.files import SET_ASIDE_NAME, is_set_aside, read_set_aside
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.data_directory import (
    MEMBER_DIRECTORY,
    VOLUME_NAMES,
    MemberLayout,
    claimed,
    future_owner,
    has_member_data,
    nearest_existing,
)
from etcdpy.operations.offline.lock import lock_for_reading
from etcdpy.operations.offline.ownership import hand_over, hand_over_tree
from etcdpy.operations.offline.stopped_member import read_member_quickly
from etcdpy.server.startup import crash_note
from etcdpy.server.startup.bootstrap import STAGING_NAME, Layout, make_directories
from etcdpy.server.startup.unfinished_recovery import (
    JOURNAL_NAME,
    RESUME_NAME,
    in_place_command,
    read_resume_command,
)
from etcdpy.storage import wal

KEPT_PREFIX: Final = "member.before"
_STAGED: Final = f"{STAGING_NAME}/{MEMBER_DIRECTORY}"
_MARK_NAMES: Final = (SET_ASIDE_NAME, RESUME_NAME)
# A journal of 0.11.0 can also name a copy beside the data directory.
_KEPT_NAME: Final = re.compile(r"member\.before[^/]*|\.\./[^/]+\.before-[^/]+/member")


@dataclass(frozen=True, slots=True)
class Journal:
    """What the next run needs to finish an exchange.

    Attributes:
        incoming, kept: the directories of the new and of the old files, below the `home` of each part.
        wal_dir: relative to the data directory if it is inside, because a volume can be mounted elsewhere.
        command: a digest of the command line.
    """

    incoming: str
    kept: str
    wal_dir: str
    command: str


@dataclass(frozen=True, slots=True)
class _Part:
    """One of the two directories. `home` is the data directory if a rename can reach it, or else `path`."""

    name: str
    path: Path
    home: Path

    def inside(self, directory: str) -> Path:
        return self.home / directory / self.name


@contextmanager
def locked_exchange(layout: Layout, timeout_s: float) -> Iterator[Exchange]:
    """Keep the member and other commands out of a data directory.

    A missing one is created, and removed again if it stays empty. Otherwise the next command would take a
    mistyped path for a new volume.
    """
    missing = [path for path in (layout.data_dir, *layout.data_dir.parents) if not is_present(path)]
    with claimed(layout.data_dir, future_owner(layout, ())):
        try:
            exchange = Exchange(layout)
            with exchange.locked(timeout_s):
                yield exchange
        finally:
            with suppress(OSError):
                for path in missing:
                    path.rmdir()


class Exchange:
    """The exchanges in one data directory. All methods raise CommandError and OSError."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._owner = future_owner(layout, ())
        self._parts = _parts_of(layout)
        self._building = layout.data_dir / f"{JOURNAL_NAME}.building"
        self._keeping = layout.data_dir / f"{JOURNAL_NAME}.keeping"
        self._placing = layout.data_dir / f"{JOURNAL_NAME}.placing"
        snap, log = self._parts
        self.staging = Layout(snap.home / STAGING_NAME, log.inside(_STAGED))

    @contextmanager
    def locked(self, timeout_s: float) -> Iterator[None]:
        layout = self._layout
        with self._removed_if_unused(*make_directories(layout.lock.parent)):
            if not is_present(layout.lock):
                os.close(os.open(layout.lock, os.O_CREAT | os.O_RDONLY | os.O_NOFOLLOW, 0o600))
                hand_over(self._owner, layout.lock.parent, layout.lock)
            with lock_for_reading(layout, timeout_s, includes_database=False):
                yield

    def new_kept_name(self) -> str:
        """Return an unused name for the old data, or an empty text if there is none."""
        if not any(self._files_in(part.path) for part in self._parts):
            return ""
        first = f"{KEPT_PREFIX}-{time.strftime('%Y%m%d-%H%M%S', time.gmtime())}"
        names = (f"{first}-{number}" if number else first for number in count())
        return next(name for name in names if not any(map(is_present, self.places_of(name))))

    def places_of(self, kept_name: str) -> list[Path]:
        return list(dict.fromkeys(part.home / kept_name for part in self._parts))

    @contextmanager
    def building(self, kept_name: str, command: str) -> Iterator[None]:
        """Let the block fill `staging`, and then exchange the data. Call `clean` afterwards."""
        needs_mark = not self.has_log and not is_present(self._building)
        with DeferredSignals() as signals:
            try:
                if needs_mark:
                    self._building.touch(0o600, exist_ok=False)
                    sync_path(self._layout.data_dir)
                self.clean()
                for part in self._parts:
                    self._make(part.inside(_STAGED))
                with signals.interruptible():
                    yield
                self._sync_staged()
                journal = self._begin(_STAGED, kept_name, command)
            except BaseException as error:
                if not is_present(self._keeping):
                    self.clean()
                    # A signal may come from a shutdown, after which the member starts by itself.
                    if needs_mark and not isinstance(error, KeyboardInterrupt):
                        self._building.unlink(missing_ok=True)
                raise
            self._finish(journal)

    def usable_copies(self) -> list[str]:
        """Return the names of the earlier copies that a member can go back to, newest first."""
        snap, log = self._parts
        names = sorted((path.name for path in list_directory(snap.home, f"{KEPT_PREFIX}*")), reverse=True)
        return [
            name
            for name in names
            if is_directory(snap.inside(name)) and any(list_directory(log.inside(name), "*.wal"))
        ]

    @property
    def has_log(self) -> bool:
        return wal.exists(self._layout.wal_dir)

    def log_of(self, copy_name: str) -> Path:
        return self._parts[1].inside(copy_name)

    def go_back(self, copy_name: str, kept_name: str, command: str) -> None:
        """Exchange the data with one of the `usable_copies`."""
        with DeferredSignals():
            self.clean()
            self._finish(self._begin(copy_name, kept_name, command))

    def set_aside(self, kept_name: str, command: str) -> None:
        """Exchange the data with none."""
        with self.building(kept_name, command):
            pass
        self.clean()

    def finish_interrupted(self) -> Journal | None:
        """Finish the exchange of an earlier run, if there is one, and return its journal."""
        path = next(filter(is_present, (self._keeping, self._placing)), None)
        if path is None:
            return None
        journal = _read_journal(path)
        if journal.wal_dir != self._wal_dir_text():
            wal_dir = self._layout.data_dir / journal.wal_dir
            raise CommandError(f"to finish the interrupted recovery, pass --wal-dir={wal_dir}")
        for part in self._parts:
            if not is_directory(part.inside(journal.incoming)):
                raise CommandError(
                    f"cannot finish the interrupted recovery without {part.inside(journal.incoming)}: "
                    "are all volumes mounted?"
                )
        with DeferredSignals():
            self._finish(journal)
        return journal

    def finish_own(self, kept_name: str, command: str) -> None:
        """Finish the interrupted exchange of this command, and leave that of any other."""
        journals = map(_read_journal, filter(is_present, (self._keeping, self._placing)))
        if all(journal.command == command for journal in journals):
            self.finish_interrupted()
            self.clean()
            self._remove_empty(kept_name)

    def delete_copy(self, copy_name: str) -> None:
        """Delete an earlier copy. It is renamed first, so that a crash leaves no half of it."""
        self.clean()
        for place in filter(is_directory, self.places_of(copy_name)):
            place.rename(place.with_name(STAGING_NAME))
        self.clean()

    def clean(self) -> None:
        """Remove the staged files. Do not call this between the start and the end of an exchange."""
        for part in self._parts:
            staging = part.home / STAGING_NAME
            if is_link(staging):
                staging.unlink()
            with suppress(FileNotFoundError):
                shutil.rmtree(staging)

    def _sync_staged(self) -> None:
        hand_over(self._owner, self._layout.data_dir, self._layout.lock.parent, self._layout.lock)
        for staging in self.places_of(STAGING_NAME):
            hand_over_tree(self._owner, staging)
            for path in (*list_tree(staging), staging):
                sync_path(path)

    def _begin(self, incoming: str, kept_name: str, command: str) -> Journal:
        """Do all that needs free space. The last step commits to the exchange."""
        journal = Journal(incoming, kept_name, self._wal_dir_text(), command)
        draft = self._layout.data_dir / f"tmp.{JOURNAL_NAME}"
        try:
            for part in self._parts if kept_name else ():
                self._make(part.inside(kept_name))
            draft.unlink(missing_ok=True)
            with draft.open("x") as file:
                json.dump(asdict(journal), file)
            hand_over(self._owner, draft)
            sync_path(draft)
            draft.rename(self._keeping)
        except OSError:
            draft.unlink(missing_ok=True)
            if kept_name and not is_present(self._keeping):
                self._remove_empty(kept_name)
            raise
        return journal

    def _finish(self, journal: Journal) -> None:
        data_dir = self._layout.data_dir
        try:
            sync_path(data_dir)
            self._building.unlink(missing_ok=True)
            if is_present(self._keeping):
                # A program that ignores the journal still refuses a database without a log.
                for part in reversed(self._parts) if journal.kept else ():
                    self._move_files(part.path, part.inside(journal.kept))
                self._keeping.rename(self._placing)
                sync_path(data_dir)
            for part in self._parts:
                self._move_files(part.inside(journal.incoming), part.path)
            self._placing.unlink()
            sync_path(data_dir)
        except OSError as error:
            raise CommandError(
                f"cannot exchange the data ({error}). Nothing is lost. Remove the cause, and then run: "
                f"{read_resume_command(self._layout) or in_place_command(self._layout)}"
            ) from error
        self._remove_empty(journal.incoming)

    def _move_files(self, source: Path, target: Path) -> None:
        self._make(target)
        for file in self._files_in(source):
            if is_taken(target / file.name):  # a rename would delete it
                raise FileExistsError(errno.EEXIST, "move this file away", str(target / file.name))
            file.rename(target / file.name)
        for directory in filter(is_directory, (target, source)):
            sync_path(directory)

    def _files_in(self, directory: Path) -> list[Path]:
        """Return the member's files. `--wal-dir` may be the data directory, which also has the journal."""
        # A start creates its crash note even if it is refused, which can happen between any two renames.
        others = (self._layout.lock.name, crash_note.NAME, *_MARK_NAMES, *VOLUME_NAMES)
        paths = list_directory(directory)
        return [
            path
            for path in paths
            if not (is_directory(path) or path.name in others or JOURNAL_NAME in path.name)
        ]

    def _make(self, directory: Path) -> None:
        hand_over(self._owner, *make_directories(directory), directory)

    def _remove_empty(self, name: str) -> None:
        with suppress(OSError):
            (self._parts[0].inside(name) / crash_note.NAME).unlink()
        for directory in (*(part.inside(name) for part in self._parts), *self.places_of(name)):
            with suppress(OSError):
                directory.rmdir()

    @contextmanager
    def _removed_if_unused(self, *created: Path) -> Iterator[None]:
        """Take a new directory `member` back after a failure. Other commands would mistake it for data."""
        try:
            yield
        finally:
            for directory in created:
                if list(directory.iterdir()) == [self._layout.lock]:
                    self._layout.lock.unlink()
                    directory.rmdir()

    def _wal_dir_text(self) -> str:
        wal_dir = self._layout.wal_dir.resolve()
        data_dir = self._layout.data_dir.resolve()
        return str(wal_dir.relative_to(data_dir) if wal_dir.is_relative_to(data_dir) else wal_dir)


def earlier_copies(layout: Layout) -> list[Layout]:
    """Return the data that earlier recoveries have kept, newest first."""
    homes = (layout.data_dir, layout.snap_dir, layout.wal_dir)
    names = {path.name for home in homes for path in list_directory(home, f"{KEPT_PREFIX}*")}
    copies: list[Layout] = []
    for name in sorted(names, reverse=True):
        place = next((home / name for home in homes if is_directory(home / name / "snap")), None)
        log = next((home / name / "wal" for home in homes if is_directory(home / name / "wal")), None)
        place = place or layout.data_dir / name
        copies.append(MemberLayout(place, log or place / "wal"))
    return [copy for copy in copies if _may_have_data(copy)]


def find_own_data(layout: Layout) -> Layout | None:
    """Return a member's data. If it has none, return the copy that waits for a recovery to end, if any."""
    if _may_have_data(layout) and not is_empty_joiner(layout):
        return layout
    kept_name = read_set_aside(layout).kept_name
    return next((copy for copy in earlier_copies(layout) if copy.data_dir.name == kept_name), None)


def is_empty_joiner(layout: Layout) -> bool:
    """Return whether a member that was set aside has begun to join, and has received nothing."""
    if is_set_aside(layout):
        with suppress(CommandError, OSError, DecodeError, wal.WalError):
            member = read_member_quickly(layout)
            return member.snapshot is None and not member.entries
    return False


def _may_have_data(copy: Layout) -> bool:
    try:
        return has_member_data(copy)
    except OSError:  # the command that reads it reports the error
        return True


def _parts_of(layout: Layout) -> list[_Part]:
    return [
        _Part(name, path, layout.data_dir if _is_same_mount(path, layout.data_dir) else path)
        for name, path in (("snap", layout.snap_dir), ("wal", layout.wal_dir))
    ]


def _is_same_mount(path: Path, directory: Path) -> bool:
    path = nearest_existing(path)
    # Two bind mounts can have one device. Linux compares the mounts before it looks for the file to rename.
    missing = f"tmp.{os.urandom(8).hex()}"
    try:
        (path / missing).rename(directory / missing)
    except OSError as error:
        if error.errno == errno.EXDEV:
            return False
    return path.stat().st_dev == directory.stat().st_dev


def _read_journal(path: Path) -> Journal:
    with suppress(ValueError, TypeError):
        journal = Journal(**json.loads(path.read_text()))
        names = {journal.incoming, journal.kept or _STAGED} - {_STAGED}
        if all(map(_KEPT_NAME.fullmatch, names)):
            return journal
    raise CommandError(
        f"{path} is damaged. The old files are in {KEPT_PREFIX}-TIME, and the new ones in {STAGING_NAME}, "
        "except those that are still or already in place. Move them by hand, and then delete this file"
    )
