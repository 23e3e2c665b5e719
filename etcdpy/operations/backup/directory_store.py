"""A store in a directory. The files that it creates are readable only by their owner."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final
lazy from pathlib import Path

from etcdpy.foundation import fsync
from etcdpy.foundation.paths import is_directory, is_present
from etcdpy.foundation.private_files import open_private
from etcdpy.foundation.systems.files import UNSUPPORTED
from etcdpy.foundation.systems.shells import POSIX_SHELL
from etcdpy.operations.backup.errors import MissingError, StoreError, UnavailableError

# A file that is being written is named NAME + this marker + a random number.
TEMPORARY_MARK: Final = ".tmp-"
_ABSENT: Final = (FileNotFoundError, NotADirectoryError)
# Errors that a network file system reports while its server is unavailable.
_TRANSIENT: Final = (errno.EIO, errno.ESTALE, errno.ETIMEDOUT, errno.EAGAIN, errno.ENOTCONN, errno.EHOSTDOWN)


class DirectoryStore:
    """A `Store` on a file system with hard links. Linking is atomic, and fails if the name exists.

    The root is missing while its disk is not mounted, so no write creates it. With `must_exist`, reads fail
    then too, instead of finding nothing.
    """

    is_remote = False

    def __init__(self, root: Path, url: str = "", *, must_exist: bool = False) -> None:
        self._root = root.absolute()
        self._must_exist = must_exist
        self.url = url or self._root.as_uri()

    def create(self, name: str, data: bytes) -> bool:
        path = self._root / name
        upload = self.upload(f"{name}{TEMPORARY_MARK}{os.urandom(8).hex()}")
        with _explained("write", path):
            try:
                upload.write(data)
                upload.sync()
                is_new = _link(upload.path, path)
            finally:
                upload.abort()
            # Fsync even if the name already existed: its writer may have crashed before doing so.
            fsync.sync_name(path)
        return is_new

    def upload(self, name: str) -> _FileUpload:
        path = self._root / name
        with _explained("write", path):
            check_root(self._root)
            for folder in reversed(path.parents[: name.count("/")]):
                if not is_directory(folder):
                    folder.mkdir(mode=0o700, exist_ok=True)
                    fsync.sync_name(folder)
            return _FileUpload(path)

    def read(self, name: str, start: int = 0, length: int | None = None) -> bytes:
        path = self._root / name
        with _explained("read", path):
            try:
                with path.open("rb") as file:
                    file.seek(start)
                    # `read` allocates the requested length, which is usually much larger than the file.
                    rest = max(os.fstat(file.fileno()).st_size - start, 0)
                    return file.read(rest if length is None else min(length, rest))
            except (*_ABSENT, IsADirectoryError):
                if self._must_exist:
                    check_root(self._root)
                raise MissingError(name) from None

    def files(self, folder: str, after: str = "") -> Iterator[str]:
        return (entry.name for entry in self._entries(self._root / folder) if entry.name > after)

    def sizes(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        with _explained("list", self._root / folder):
            for entry in self._entries(self._root / folder):
                with suppress(FileNotFoundError):  # it was deleted after the listing
                    if entry.name > after:
                        yield entry.name, entry.stat().st_size

    def folders(self) -> list[str]:
        with _explained("list", self._root):
            return [entry.name for entry in self._entries(self._root) if entry.is_dir()]

    def delete(self, name: str) -> None:
        path = self._root / name
        with _explained("delete", path), suppress(*_ABSENT):
            path.unlink()
            # Pruning relies on the order of its deletions.
            fsync.sync_name(path)
            if path.parent.parent == self._root:
                with suppress(OSError):  # as in a bucket, an empty folder must not count as a timeline
                    path.parent.rmdir()

    def _entries(self, directory: Path) -> Iterator[os.DirEntry[str]]:
        with _explained("list", directory):
            with suppress(FileNotFoundError), os.scandir(directory) as entries:
                yield from entries
            if self._must_exist:
                check_root(self._root)


class _FileUpload:
    """`Upload` into a new file."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._file = open(path, "xb", buffering=0, opener=open_private)  # noqa: SIM115
        self._unsynced_bytes = 0

    def write(self, data: bytes) -> None:
        with _explained("write", self.path):
            rest = memoryview(data)
            while rest:
                rest = rest[self._file.write(rest) :]
            # Fsync in pieces, so that a write-ahead log on the same disk never waits for the whole file.
            self._unsynced_bytes += len(data)
            if self._unsynced_bytes >= fsync.PIECE_BYTES:
                self.sync()

    def sync(self) -> None:
        fsync.sync_data(self._file.fileno())
        self._unsynced_bytes = 0

    def finish(self) -> None:
        with _explained("write", self.path):
            self.sync()
            self._file.close()
            fsync.sync_name(self.path)

    def abort(self) -> None:
        with suppress(OSError):
            self._file.close()
        with suppress(OSError):
            self.path.unlink()


def check_root(root: Path) -> None:
    """Raise StoreError if the directory of an archive is missing."""
    if not is_present(root):
        command = POSIX_SHELL.command(["mkdir", "-p", "-m", "700", str(root)])
        raise StoreError(f"{root} does not exist. Mount its disk, or for a new archive run `{command}`")


def _link(source: Path, target: Path) -> bool:
    try:
        os.link(source, target)
    except FileExistsError:
        return False
    except OSError as error:
        if error.errno in (errno.EPERM, errno.ENOSYS, *UNSUPPORTED):
            raise StoreError(f"cannot write {target}: its file system has no hard links") from error
        raise
    return True


@contextmanager
def _explained(action: str, path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        kind = UnavailableError if error.errno in _TRANSIENT else StoreError
        raise kind(f"cannot {action} {path}: {(error.strerror or str(error)).lower()}") from error
