"""The temporary file that holds the leader's snapshot while a follower receives it.

The event loop appends the bytes as they arrive, and a thread converts them to an LMDB database. The thread
reads the file in one of three ways:

- A file from etcd may have its pages in any order, so it is read once it is complete.
- etcdpy sends the records in order and gives the number of their first page in a header. Such a file is read
  as it arrives.
- If disk space is low, reading always waits for the complete file, and each part is freed after it is read.
"""

import errno
import mmap
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import chain
from threading import Condition
from typing import Self
lazy from pathlib import Path

from etcdpy.foundation.systems.files import PINS_MAPPED_FILES, map_file, punch_hole
from etcdpy.proto.sizes import human_bytes
from etcdpy.storage import bolt
from etcdpy.storage.backend import NAMES, Bucket
from etcdpy.storage.backend.volume import volume_of
from etcdpy.storage.bolt.page import META_PAGES, Meta, decode_meta
lazy from etcdpy.storage.backend.long_keys import Row

# Disk space that a transfer leaves free: this fraction of the volume, capped at `RESERVE_BYTES_MAX`. Both
# values exceed the reserve in `space.volumes`, below which the member would raise NOSPACE.
RESERVE_SHARE = 0.03
RESERVE_BYTES_MAX = 384 << 20
# If free space is below this multiple of the file size, the file is freed piece by piece as it is read, which
# is slower. With small values, the file, the new database and the index sort need this much in total.
ROOMY_RATIO = 5
HOLE_BYTES_MAX = 1 << 20

_KEY = NAMES[Bucket.KEY]


class IncomingFile:
    """A temporary bbolt file. It has no name, so neither an error nor a crash can leave it behind.

    Args:
        records_page: the first page of the `key` bucket, if that bucket's pages come last and in order.
        releases_pages: see `BoltFile`.

    Attributes:
        size_bytes: the number of bytes received so far.
    """

    def __init__(
        self, directory: Path, records_page: int | None = None, *, releases_pages: bool = False
    ) -> None:
        self._releases_pages = releases_pages
        self._directory = directory
        self._records_page = records_page
        self._file = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115  # see `close`
        self._room_before = self._room()
        self._changed = Condition()
        self._meta: Meta | None = None  # set if the file can be read while it arrives
        self._holes: _Holes | None = None
        self.size_bytes = 0
        self.is_complete = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Delete the file. Later writes fail, and so does a reader thread that is waiting for more data."""
        with self._changed, suppress(OSError):  # closing flushes the buffer, which fails on a full volume
            self._changed.notify_all()
            self._file.close()

    def check_room(self, size_bytes: int = 0) -> None:
        """Raise OSError unless `size_bytes` more bytes fit on the volume without using the reserve."""
        missing = size_bytes - self._room()
        if missing > 0:
            lack = f"at least {human_bytes(missing)} more must be free"
            raise OSError(errno.ENOSPC, f"no room for the snapshot in {self._directory}: {lack}")

    def _room(self) -> int:
        """Return the free bytes on the volume that a transfer may use."""
        volume = volume_of(self._directory)
        if volume is None:
            return sys.maxsize
        return volume.available_bytes - min(int(RESERVE_SHARE * volume.size_bytes), RESERVE_BYTES_MAX)

    def _check_open(self) -> None:
        if self._file.closed:
            raise OSError("the transfer was aborted")

    # Writing.

    def write(self, chunk: bytes) -> None:
        """Append bytes. This does not block, because they go to the page cache. Raises OSError."""
        meta = None if self.size_bytes else decode_meta(chunk)
        # The first page gives the total size, so a file that cannot fit is rejected immediately.
        needed = len(chunk) if meta is None else meta.high_water * meta.page_bytes
        self.check_room(needed)
        with self._changed:
            self._check_open()
            if meta is not None and self._records_page is not None and self._is_roomy(needed):
                self._file.truncate(needed)  # preallocate the length so that the whole file can be mapped
                self._meta = meta
            self._file.write(chunk)
            self._file.flush()
            self.size_bytes += len(chunk)
            self._changed.notify_all()

    def end(self) -> None:
        """Mark the file as completely received."""
        with self._changed:
            self.is_complete = True
            self._changed.notify_all()

    def _is_roomy(self, size_bytes: int) -> bool:
        return self._room_before >= ROOMY_RATIO * size_bytes

    # Reading.

    @property
    def can_be_read_early(self) -> bool:
        """Whether `open` may be called before `end`."""
        return self._meta is not None

    @contextmanager
    def open(self) -> Iterator[bolt.BoltFile]:
        """Map the file. Consume `records` first, because the other buckets may not have arrived yet."""
        if self._meta is not None:
            self._wait(META_PAGES * self._meta.page_bytes)
        with self._changed:
            self._check_open()
            data = map_file(self._file.fileno(), is_writable=True)
        with data, bolt.BoltFile(data) as reader:
            reader.releases_pages = self._releases_pages
            self._holes = None if self._is_roomy(len(data)) else _Holes(data)
            yield reader

    def records(self, reader: bolt.BoltFile) -> Iterator[Row]:
        """Return the rows of the `key` bucket, waiting for them to arrive. Call this only once."""
        return chain.from_iterable(self._record_parts(reader))

    def _record_parts(self, reader: bolt.BoltFile) -> Iterator[Iterator[Row] | list[Row]]:
        count = 0
        if self._meta is not None and self._records_page is not None:
            for rows in reader.arriving_leaves(self._records_page, self._wait):
                count += len(rows)
                yield rows
            self._wait(reader.size_bytes)
        if count:
            expected = reader.check_pages().get(_KEY, 0)
            if count != expected:
                raise bolt.CorruptFile(f"{count} of {expected} records are after page {self._records_page}")
        elif _KEY in reader.buckets():  # also covers a bucket too small to have its own page
            yield reader.items(_KEY, None if self._holes is None else self._holes.add)

    def _wait(self, size_bytes: int) -> int:
        """Wait until at least `size_bytes` bytes have arrived, and return the number received."""
        with self._changed:
            while self.size_bytes < size_bytes:
                if self.is_complete:
                    raise bolt.CorruptFile(f"the file ends after {self.size_bytes} bytes")
                self._check_open()
                self._changed.wait()
            return self.size_bytes

    def discard(self) -> None:
        """Free the file's disk space, unless its map prevents that. It must not be read afterwards."""
        with self._changed:
            if not (self._file.closed or PINS_MAPPED_FILES):
                self._file.truncate(0)


class _Holes:
    """Frees disk space by punching holes in a mapped file. Only has an effect on Linux."""

    def __init__(self, data: mmap.mmap) -> None:
        self._data = data
        self._start = 0
        self._end = 0

    def add(self, start: int, end: int) -> None:
        """Mark a byte range as no longer needed. Adjacent ranges are merged and freed together."""
        if start != self._end or end - self._start > HOLE_BYTES_MAX:
            self._free()
            self._start = start
        self._end = end

    def _free(self) -> None:
        # Align to system pages, which may be larger than the file's pages.
        start = self._start + -self._start % mmap.PAGESIZE
        end = self._end - self._end % mmap.PAGESIZE
        if start < end:
            punch_hole(self._data, start, end - start)
