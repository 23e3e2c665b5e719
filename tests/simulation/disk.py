"""An in-memory disk that loses unsynced data in a crash and can run out of space.

It implements `etcdpy.storage.wal.Files`. After a crash, each unsynced 512-byte sector has either its old or
its new content, and each file has either its old or its new length. An unsynced directory has either its old
or its new entries. As on Linux, the changes that a failed sync has left out stay readable, but no later sync
writes them.
"""

import errno
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import random
    from pathlib import Path

SECTOR_BYTES = 512


class SimFile:
    """A simulated file.

    Attributes:
        durable: the synced content, or None if there are no unsynced changes.
        dropped: what the disk holds in each sector that a sync has failed to write, by offset.
    """

    __slots__ = ("content", "dropped", "durable", "locked_by")

    def __init__(self, content: bytearray | None = None) -> None:
        self.content = bytearray() if content is None else content
        self.durable: bytes | None = None if content is not None else b""
        self.dropped: dict[int, bytes] = {}
        self.locked_by: int | None = None

    def change(self) -> bytearray:
        """Return the content for modification, first saving a copy of the synced content."""
        if self.durable is None:
            self.durable = bytes(self.content)
        return self.content

    def drop_changes(self) -> None:
        """Mark the changed sectors as clean without writing them."""
        if self.durable is not None:
            for start in range(0, len(self.content), SECTOR_BYTES):
                old = self.durable[start : start + SECTOR_BYTES]
                if old != self.content[start : start + SECTOR_BYTES]:
                    self.dropped[start] = old

    def mark_changed(self, start: int, end: int) -> None:
        """Let the next sync write the sectors from `start` to `end`, even if an earlier one dropped them."""
        for sector in [sector for sector in self.dropped if start - SECTOR_BYTES < sector < end]:
            del self.dropped[sector]

    def sync(self) -> None:
        self.durable = bytes(self._without_dropped(bytearray(self.content))) if self.dropped else None

    def _without_dropped(self, content: bytearray) -> bytearray:
        for start, old in self.dropped.items():
            size = len(content[start : start + SECTOR_BYTES])
            content[start : start + size] = old.ljust(size, b"\0")[:size]
        return content

    def after_crash(self, rng: random.Random) -> SimFile:
        """Return the file after a power failure. Its length and each sector are randomly old or new."""
        durable = self.durable
        if durable is None:
            return SimFile(bytearray(self.content))
        length = len(rng.choice((self.content, durable)))
        merged = bytearray(length)
        for start in range(0, length, SECTOR_BYTES):
            old = durable[start : start + SECTOR_BYTES]
            new = self.content[start : start + SECTOR_BYTES]
            source = new if old == new or rng.getrandbits(1) else old
            merged[start : start + len(source)] = source
        return SimFile(self._without_dropped(merged[:length]))


class SimDirectory:
    """A simulated directory. `names` holds its current entries, and `durable` its last synced entries."""

    __slots__ = ("durable", "names")

    def __init__(self, names: dict[str, SimFile | SimDirectory] | None = None) -> None:
        self.names: dict[str, SimFile | SimDirectory] = names or {}
        self.durable = dict(self.names)

    def after_crash(self, rng: random.Random) -> SimDirectory:
        """Return the directory after a power failure, with either its current or its synced entries."""
        names = self.names if self.names == self.durable else rng.choice((self.names, self.durable))
        return SimDirectory({name: node.after_crash(rng) for name, node in names.items()})


class PowerLost(Exception):
    """The power failed during a sync. The member's code never catches this exception."""


class SimDisk:
    """Implements `wal.Files`. Once the operation limit set by `allow` is reached, writes fail with ENOSPC.

    If `syncs_left` is set, that many syncs succeed, and the power fails during the next one. With
    `fails_syncs`, that sync and all later ones return EIO instead.
    """

    def __init__(self, root: SimDirectory | None = None) -> None:
        self.root = root or SimDirectory()
        self.syncs_left: int | None = None
        self.fails_syncs = False
        self.operations = 0
        self.allowed: int | None = None
        self.short_write_bytes = 0
        self._open: dict[int, SimFile] = {}
        self._next_descriptor = 3

    def allow(self, operations: int | None, *, short_write_bytes: int = 0) -> None:
        """Limit how many more operations succeed; None removes the limit.

        If `short_write_bytes` is set, the first write past the limit writes that many bytes instead of
        failing.
        """
        self.operations = 0
        self.allowed = operations
        self.short_write_bytes = short_write_bytes

    @property
    def is_synced(self) -> bool:
        """Whether a power failure would leave the content of all open files unchanged."""
        return all(file.durable is None for file in self._open.values())

    def after_crash(self, rng: random.Random) -> SimDisk:
        """Return the disk after a power failure."""
        return SimDisk(self.root.after_crash(rng))

    def _directory(self, path: Path) -> SimDirectory:
        node: SimFile | SimDirectory = self.root
        for part in path.parts[1:]:
            if not isinstance(node, SimDirectory) or part not in node.names:
                raise FileNotFoundError(errno.ENOENT, "no such directory", str(path))
            node = node.names[part]
        assert isinstance(node, SimDirectory), path
        return node

    def _file(self, path: Path) -> SimFile:
        node = self._directory(path.parent).names.get(path.name)
        if not isinstance(node, SimFile):
            raise FileNotFoundError(errno.ENOENT, "no such file", str(path))
        return node

    def _spend(self) -> None:
        self.operations += 1
        if self.allowed is not None and self.operations > self.allowed:
            raise OSError(errno.ENOSPC, "No space left on device")

    def _sync(self) -> None:
        if self.syncs_left is not None:
            if self.syncs_left == 0:
                raise OSError(errno.EIO, "Input/output error") if self.fails_syncs else PowerLost
            self.syncs_left -= 1

    def open(self, path: Path, *, create: bool = False) -> int:
        if create:
            self._spend()
            self._directory(path.parent).names.setdefault(path.name, SimFile())
        self._next_descriptor += 1
        self._open[self._next_descriptor] = self._file(path)
        return self._next_descriptor

    def close(self, descriptor: int) -> None:
        file = self._open.pop(descriptor)
        if file.locked_by == descriptor:
            file.locked_by = None

    def lock(self, descriptor: int) -> bool:
        file = self._open[descriptor]
        if file.locked_by not in (None, descriptor):
            return False
        file.locked_by = descriptor
        return True

    def pwrite(self, descriptor: int, data: bytes | memoryview, offset: int) -> int:
        content = self._open[descriptor].change()
        try:
            self._spend()
        except OSError:
            if not self.short_write_bytes:
                raise
            data = data[: self.short_write_bytes]
            self.short_write_bytes = 0
        if offset > len(content):
            content.extend(bytes(offset - len(content)))
        content[offset : offset + len(data)] = data
        self._open[descriptor].mark_changed(offset, offset + len(data))
        return len(data)

    def truncate(self, descriptor: int, length: int) -> None:
        content = self._open[descriptor].change()
        self._open[descriptor].mark_changed(length, len(content))
        del content[length:]
        content.extend(bytes(length - len(content)))

    def preallocate(self, descriptor: int, length: int) -> None:
        self._spend()
        content = self._open[descriptor].change()
        content.extend(bytes(max(length - len(content), 0)))

    def fdatasync(self, descriptor: int) -> None:
        self._spend()
        file = self._open[descriptor]
        try:
            self._sync()
        except OSError:
            file.drop_changes()
            raise
        file.sync()

    def read(self, path: Path) -> bytes:
        return bytes(self._file(path).content)

    def read_at(self, path: Path, offset: int, size: int) -> bytes:
        return bytes(self._file(path).content[offset : offset + size])

    def write(self, path: Path, content: bytes) -> None:
        """Replace a file's content and treat it as synced. Only tests call this method."""
        directory = self._directory(path.parent)
        file = SimFile(bytearray(content))
        directory.names[path.name] = file
        directory.durable[path.name] = file

    def rename(self, source: Path, target: Path) -> None:
        self._spend()
        node = self._directory(source.parent).names.pop(source.name)
        self._directory(target.parent).names[target.name] = node

    def remove(self, path: Path) -> None:
        self._file(path)
        del self._directory(path.parent).names[path.name]

    def make_directory(self, path: Path) -> None:
        node = self.root
        for part in path.parts[1:]:
            child = node.names.setdefault(part, SimDirectory())
            assert isinstance(child, SimDirectory), path
            node.durable[part] = child
            node = child

    def is_directory(self, path: Path) -> bool:
        try:
            self._directory(path)
        except FileNotFoundError:
            return False
        return True

    def list_directory(self, path: Path) -> list[str]:
        try:
            return sorted(self._directory(path).names)
        except FileNotFoundError:
            return []

    def sync_directory(self, path: Path) -> None:
        self._spend()
        self._sync()
        directory = self._directory(path)
        directory.durable = dict(directory.names)
