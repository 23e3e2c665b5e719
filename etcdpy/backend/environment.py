"""The database file: create, lock, open as an LMDB environment, and replace.

Beside the file is LMDB's table of readers. The memory map reserves address space, so that the file can grow.
After a defragmentation the old file has no name, and stays open until its views are closed.
"""

import fcntl
import mmap
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from threading import Lock
from typing import Any, Final

import lmdb

from etcdpy.backend.address_space import fit_map
from etcdpy.backend.buckets import NAMES, TAILS_NAME, Bucket
from etcdpy.backend.errors import (
    BackendCorrupt,
    BackendError,
    BackendFull,
    BackendLocked,
    is_out_of_address_space,
    translate,
)
from etcdpy.backend.file_check import check_file
from etcdpy.backend.reader import Reader
from etcdpy.backend.tally import Tally
from etcdpy.fsync import NO_ROOM, sync_path

# Reserved address space, which uses no disk or memory. It is halved until the operating system accepts it.
MAP_BYTES: Final = 1 << 40
MAP_BYTES_MIN: Final = 1 << 28

# One for each running Snapshot or Hash, one for the event loop, and the rest for tools.
READERS_MAX: Final = 126

# py-lmdb 3 has two engines with different file formats. Ours is that of LMDB 0.9, whatever the default is.
ENGINE: Final = 0

# LMDB's table of readers has the name of the file with this suffix.
READERS_SUFFIX: Final = "-lock"

# A database that is being created.
NEW_SUFFIX: Final = ".new"


class Database:
    """An open LMDB file and its views. `Backend` uses one at a time.

    Raises:
        BackendLocked: another process has opened the file.
        BackendError: the file cannot be opened, or is not a database of etcdpy.
    """

    def __init__(self, path: Path, map_bytes: int, *, sync: bool = True) -> None:
        if not path.exists() or not path.stat().st_size:
            create_file(path, sync=sync)
        self.path = path
        self.descriptor = lock_file(path)
        self.before_close: Callable[[], None] | None = None
        self._views = 0
        self._is_retired = False
        self._views_lock = Lock()  # views may be closed by the threads that read them
        try:
            check_file(path)
            self.env = open_environment(path, map_bytes, sync=sync)
        except lmdb.Error as error:
            os.close(self.descriptor)
            raise translate(error, path) from error
        except BackendError:
            os.close(self.descriptor)
            raise
        self._is_open = True
        try:
            self.page_bytes = int(self.env.stat()["psize"])
            self.buckets: list[Any] = [self.env.open_db(NAMES[bucket]) for bucket in Bucket]
            self.tails: Any = self.env.open_db(TAILS_NAME)
            self.tally = Tally()
            with self.env.begin(buffers=True) as txn:
                self.tally.load(txn, self.buckets)
        except lmdb.Error as error:
            self.close()
            raise translate(error, path) from error

    def explain(self, error: lmdb.Error) -> BackendError:
        """Translate the error of a write into one that says what the operator can do."""
        translated = translate(error, self.path)
        if isinstance(translated, BackendCorrupt):
            return translated
        remedy = "Free some space" if isinstance(translated, BackendFull) else "Check the disk"
        if is_out_of_address_space(error):
            remedy = "Raise that limit"
        return type(translated)(
            f"{translated}. What was acknowledged is safe in the log. {remedy}, then restart this member."
        )

    @property
    def tables(self) -> list[Any]:
        """The LMDB databases of all buckets in order, then `tails`, which has the rest of long keys."""
        return [*self.buckets, self.tails]

    @property
    def size_bytes(self) -> int:
        """Size of the file."""
        return (int(self.env.info()["last_pgno"]) + 1) * self.page_bytes

    def trim(self) -> None:
        """Free the pages that a failed transaction has written after the end of the database."""
        # No transaction can begin if LMDB does not know which of its meta pages is on disk.
        with suppress(lmdb.Error, OSError):
            txn = self.env.begin(write=True)
            try:
                if os.fstat(self.descriptor).st_size > self.size_bytes:
                    os.ftruncate(self.descriptor, self.size_bytes)
            finally:
                txn.abort()

    def reader(self) -> Reader:
        """Return a consistent view that must not be used after `close`."""
        return Reader(self.env, self.buckets, self.tails)

    def view(self) -> Reader:
        """Return a consistent view for a long read.

        A retired database stays open until the view is closed.
        """
        with self._views_lock:
            self._views += 1
        return Reader(self.env, self.buckets, self.tails, self._view_closed)

    @property
    def open_readers(self) -> int:
        """Number of read transactions: that of the backend itself, and the views."""
        return 1 + self._views

    def retire(self) -> None:
        """Close the file when its last view is closed. The backend uses another file now."""
        with self._views_lock:
            self._is_retired = True
            unused = self._views == 0
        if unused:
            self.close()

    def close(self) -> None:
        """Close the file now. Open views become unusable."""
        with self._views_lock:
            was_open, self._is_open = self._is_open, False
        if was_open:
            if self.before_close is not None:
                self.before_close()
            self.env.close()
            os.close(self.descriptor)

    def while_open(self, action: Callable[[], None]) -> None:
        """Run `action` unless the file is closed. No other thread closes it meanwhile."""
        with self._views_lock:
            if self._is_open:
                action()

    def _view_closed(self) -> None:
        with self._views_lock:
            self._views -= 1
            unused = self._is_retired and self._views == 0
        if unused:
            self.close()


def create_file(path: Path, *, sync: bool) -> None:
    """Create an empty database under another name and rename it.

    A crash during LMDB's own first write would leave a file that is never a valid database.
    """
    staging = path.with_name(path.name + NEW_SUFFIX)
    remove_file(staging)
    try:
        open_environment(staging, MAP_BYTES_MIN, sync=False).close()
    except lmdb.Error as error:
        raise translate(error, path) from error
    if sync:
        sync_path(staging)
    staging.rename(path)
    readers_of(staging).unlink()
    if sync:
        sync_path(path.parent)


def replace_file(source: Path, target: Path) -> None:
    """Rename an open database to the name of another one.

    Processes that have opened the other one keep it.
    """
    readers_of(source).rename(readers_of(target))
    source.rename(target)


def remove_file(path: Path) -> None:
    """Remove a database that is not open."""
    path.unlink(missing_ok=True)
    readers_of(path).unlink(missing_ok=True)


def readers_of(path: Path) -> Path:
    """Return the path of LMDB's table of readers, which belongs to the open database and contains no data."""
    return path.with_name(path.name + READERS_SUFFIX)


def lock_file(path: Path) -> int:
    """Lock the file for this process, because LMDB would let two members write to it in turns."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        os.close(descriptor)
        raise BackendLocked(f"{path} is in use by another process") from error
    return descriptor


def engine_options(path: Path) -> dict[str, Any]:
    """Return the arguments of `lmdb.open` that select our file format."""
    engine: dict[str, Any] = {"lib_version": ENGINE}
    if not hasattr(lmdb.Environment, "lib_version"):
        engine = {}
        if lmdb.version()[0] != ENGINE:
            raise BackendError(
                f"cannot open {path}: py-lmdb was built with LMDB 1, but etcdpy needs LMDB 0.9"
            )
    return engine


def open_environment(path: Path, map_bytes: int, *, sync: bool) -> lmdb.Environment:
    engine = engine_options(path)
    map_bytes = fit_map(path, map_bytes)
    _create_readers(readers_of(path))
    while True:
        try:
            return lmdb.open(
                str(path),
                subdir=False,
                map_size=map_bytes,
                max_dbs=len(Bucket) + 1,
                max_readers=READERS_MAX,
                mode=0o600,
                sync=sync,
                readahead=True,  # for the scans of tools; a member turns it off (warming.py)
                **engine,
            )
        except lmdb.MemoryError:
            if map_bytes <= MAP_BYTES_MIN:
                raise
            map_bytes //= 2


def _create_readers(path: Path) -> None:
    """Write the first page of a new table of readers.

    LMDB would write it through a memory map, and on a full volume that is a bus error.
    """
    try:
        if not path.exists() or not path.stat().st_size:
            path.touch(0o600)
            path.write_bytes(bytes(mmap.PAGESIZE))
    except OSError as error:
        if error.errno in NO_ROOM:  # LMDB reports the other errors when it opens the file
            raise lmdb.DiskError(str(error.strerror)) from error
