"""An in-memory store with fault injection, for tests and the simulator."""

import threading
from collections import Counter
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from etcdpy.operations.backup.errors import MissingError, StoreError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


class MemoryStore:
    """A `Store` backed by a dictionary.

    Attributes:
        contents: the files by name. Stores with different faults may share this dictionary.
        is_down: all operations fail.
        bytes_max: writes fail if the total size of the files would exceed this.
        before, after: hooks called with the operation (`create`, `upload`, `read`, `list`, `delete`) and the
            name. They may raise StoreError. Raising in `after` simulates a request that takes effect but
            times out.
        counts: the number of operations of each kind.
    """

    url = "memory://"
    is_remote = False

    def __init__(self, contents: dict[str, bytes] | None = None) -> None:
        self.contents = {} if contents is None else contents
        self.is_down = False
        self.bytes_max: int | None = None
        self.before: Callable[[str, str], None] | None = None
        self.after: Callable[[str, str], None] | None = None
        self.counts: Counter[str] = Counter()
        self._lock = threading.RLock()

    def create(self, name: str, data: bytes, operation: str = "create") -> bool:
        with self._operation(operation, name):
            if name in self.contents:
                return False
            if self.bytes_max is not None and sum(map(len, [data, *self.contents.values()])) > self.bytes_max:
                raise StoreError(f"cannot write {name}: the store is full")
            self.contents[name] = data
            return True

    def upload(self, name: str) -> _MemoryUpload:
        return _MemoryUpload(self, name)

    def read(self, name: str, start: int = 0, length: int | None = None) -> bytes:
        with self._operation("read", name):
            if name not in self.contents:
                raise MissingError(name)
            return self.contents[name][start : None if length is None else start + length]

    def files(self, folder: str, after: str = "") -> Iterator[str]:
        return (name for name, _ in self.sizes(folder, after))

    def sizes(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        with self._operation("list", folder):
            parts = [(*name.rpartition("/"), len(data)) for name, data in self.contents.items()]
        return ((last, size) for parent, _, last, size in parts if parent == folder and last > after)

    def folders(self) -> list[str]:
        with self._operation("list", ""):
            return sorted({name.partition("/")[0] for name in self.contents if "/" in name})

    def delete(self, name: str) -> None:
        with self._operation("delete", name):
            self.contents.pop(name, None)

    @contextmanager
    def _operation(self, operation: str, name: str) -> Iterator[None]:
        self.counts[operation] += 1
        if self.before is not None:
            self.before(operation, name)
        if self.is_down:
            raise StoreError(f"cannot {operation} {name}: the store is down")
        with self._lock:
            yield
        if self.after is not None:
            self.after(operation, name)


class _MemoryUpload:
    """An `Upload` that buffers its data, and takes effect or fails in `finish`."""

    def __init__(self, store: MemoryStore, name: str) -> None:
        self._store = store
        self._name = name
        self._pieces: list[bytes] = []

    def write(self, data: bytes) -> None:
        self._pieces.append(data)

    def finish(self) -> None:
        self._store.create(self._name, b"".join(self._pieces), "upload")

    def abort(self) -> None:
        with suppress(StoreError):
            self._store.delete(self._name)
