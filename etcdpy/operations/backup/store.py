"""The interface of all stores: immutable files with names like `a/b/c`. Threads may share a store."""

from collections.abc import Iterator
from pathlib import Path
from typing import Final, Protocol

from etcdpy.operations.backup.directory_store import DirectoryStore
from etcdpy.operations.backup.errors import StoreError
from etcdpy.operations.backup.location import parse_url
from etcdpy.operations.backup.object_store import ObjectStore

PROBE_NAME: Final = "probe"
PROBE_TEXT: Final = b"etcdpy checks with this file that the store does not overwrite files.\n"


class Store(Protocol):
    """A directory or a folder in a bucket. Each method raises StoreError if the store fails.

    Attributes:
        url: for messages; it contains no credentials.
    """

    url: str
    is_remote: bool

    def create(self, name: str, data: bytes) -> bool:
        """Write a whole file, atomically and durably. Return False and change nothing if the name exists.

        The existing file may be the caller's own, if the request was retried after a lost response. A caller
        that gets False must therefore read the file to learn what is stored.
        """

    def upload(self, name: str) -> Upload:
        """Begin a large file that is written in pieces.

        Unlike `create`, this is not atomic: a crash may leave a part of the file, and the caller must choose
        a name that no other writer uses.
        """

    def read(self, name: str, start: int = 0, length: int | None = None) -> bytes:
        """Return a file's contents, or a byte range truncated at end of file. Raises MissingError."""

    def files(self, folder: str, after: str = "") -> Iterator[str]:
        """Yield the file names in a folder that sort after `after`, without the folder, in any order."""

    def sizes(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        """Yield the same names as `files`, each with the size of its file."""

    def folders(self) -> list[str]:
        """Return the top-level folders."""

    def delete(self, name: str) -> None:
        """Delete a file. It is not an error if it does not exist."""


class Upload(Protocol):
    """A file that is written in pieces. Always call `finish` or `abort` last, even after an error."""

    def write(self, data: bytes) -> None: ...

    def finish(self) -> None:
        """Make the file complete and durable."""

    def abort(self) -> None:
        """Remove what was written, as far as possible. Never raises."""


def open_store(url: str, *, must_exist: bool = False) -> Store:
    """Return the store of a URL without contacting or creating it. Raises SettingError."""
    location = parse_url(url)
    if location.is_remote:
        return ObjectStore(location)
    return DirectoryStore(Path(location.path), location.url, must_exist=must_exist)


def check_conditional_creation(store: Store) -> None:
    """Raise StoreError unless the store is writable and refuses to create a file twice."""
    if store.create(PROBE_NAME, PROBE_TEXT) and store.create(PROBE_NAME, PROBE_TEXT):
        raise StoreError(
            f"{store.url} overwrites existing files despite the header If-None-Match, "
            "so two members could damage the archive"
        )
