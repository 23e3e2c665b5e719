"""Read a segment like a `bytes` object, with only one block of it in memory.

A segment has 64 MB, which is more than a small member needs for everything else. It is not mapped either,
because an unreadable block would then kill the process with SIGBUS.
"""

from typing import Final
lazy from pathlib import Path

from etcdpy.foundation.read_errors import is_unreadable
from etcdpy.storage.wal.errors import UnreadableSegment
from etcdpy.storage.wal.files import Files, write_all

BLOCK_BYTES: Final = 1 << 18


class SegmentFile:
    """The `Content` of a segment that does not change. Reads raise `UnreadableSegment`.

    The constructor reads the whole file once, so a bad block is found before recovery changes anything.
    """

    def __init__(self, files: Files, path: Path) -> None:
        self._files = files
        self._path = path
        self._block = b""
        self._block_offset = 0
        self._size = 0
        while block := self._read(self._size, BLOCK_BYTES):
            self._size += len(block)

    def __len__(self) -> int:
        return self._size

    def __getitem__(self, span: slice, /) -> bytes:
        start, end, _ = span.indices(self._size)
        if start < self._block_offset or end > self._block_offset + len(self._block):
            offset = start - start % BLOCK_BYTES
            self._block = self._read(offset, max(end - offset, BLOCK_BYTES))
            self._block_offset = offset
        return self._block[start - self._block_offset : end - self._block_offset]

    def copy_to(self, descriptor: int, start: int, end: int) -> None:
        """Write the bytes from `start` to `end` to the same offsets of an open file."""
        for offset in range(start, end, BLOCK_BYTES):
            write_all(self._files, descriptor, self[offset : min(offset + BLOCK_BYTES, end)], offset)

    def save_as(self, path: Path) -> None:
        """Create or overwrite a file with a copy of the segment, and fsync its content."""
        descriptor = self._files.open(path, create=True)
        try:
            self._files.truncate(descriptor, 0)
            self.copy_to(descriptor, 0, self._size)
            self._files.fdatasync(descriptor)
        finally:
            self._files.close(descriptor)

    def _read(self, offset: int, size: int) -> bytes:
        # A read that reaches a bad block returns the bytes before it, which must not look like the end of
        # the file. Only the next read fails.
        data = b""
        try:
            while len(data) < size:
                part = self._files.read_at(self._path, offset + len(data), size - len(data))
                if not part:
                    break
                data += part
        except OSError as error:
            if is_unreadable(error):
                raise UnreadableSegment(self._path, error) from error
            raise
        return data
