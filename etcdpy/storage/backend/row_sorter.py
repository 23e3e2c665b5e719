"""External merge sort for rows that do not fit in memory, so that they can be appended to a bucket.

Rows are collected in *runs*, which are sorted and written to a temporary file in *blocks*. A merge holds one
or two blocks of each run in memory. When a file has `RUNS_MAX` runs, they are merged into a single run in the
next file. Memory use therefore barely grows with the number of rows: two files can hold a billion.

The files are anonymous, so neither an error nor a crash leaves them behind. All comparisons happen in
`list.sort` calls of a few milliseconds, and each file access releases the interpreter lock.
"""

import marshal
import tempfile
from bisect import bisect_right
from typing import TYPE_CHECKING, Final, Self

from etcdpy.foundation.memory import scale_to_memory
from etcdpy.foundation.systems.files import posix_files

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path

# A run of this size can be sorted within the CPU cache.
RUN_ROWS: Final = 16_384
RUN_BYTES: Final = scale_to_memory(2 << 20, 8 << 20)
RUNS_MAX: Final = 256
# One step of a merge sorts at most two blocks of each run.
BLOCK_ROWS: Final = 64
BLOCK_BYTES: Final = 32 << 10

_LENGTH_BYTES: Final = 4
_MARSHAL_VERSION: Final = 2  # later versions deduplicate objects, which is slower


class RowSorter:
    """Sorts rows, each a single byte string. That is twice as fast as sorting key-value pairs.

    Raises:
        OSError: a temporary file cannot be written in `directory`.
    """

    def __init__(self, directory: Path, run_rows: int = RUN_ROWS, runs_max: int = RUNS_MAX) -> None:
        self.count = 0
        self._directory = directory
        self._run_rows = run_rows
        self._runs_max = runs_max
        self._rows: list[bytes] = []
        self._size_bytes = 0
        self._files: list[_RunFile] = []  # ordered by run length, shortest first

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def close(self) -> None:
        while self._files:
            self._files.pop().close()

    def add(self, row: bytes) -> None:
        self._rows.append(row)
        self._size_bytes += len(row)
        self.count += 1
        if len(self._rows) >= self._run_rows or self._size_bytes >= RUN_BYTES:
            self._write_run(0, [self._take_sorted()])

    def pieces(self) -> Iterator[list[bytes]]:
        """Yield all rows in order, in non-empty lists. Call this once, after the last `add`."""
        rows = self._take_sorted()
        if not self._files:
            return iter([rows] if rows else [])
        self._files[0].write_run([rows])
        return _merge([run for file in self._files for run in file.runs])

    def _take_sorted(self) -> list[bytes]:
        rows, self._rows = self._rows, []
        self._size_bytes = 0
        rows.sort()
        return rows

    def _write_run(self, level: int, pieces: Iterable[list[bytes]]) -> None:
        if level == len(self._files):
            self._files.append(_RunFile(self._directory))
        file = self._files[level]
        file.write_run(pieces)
        if len(file.runs) == self._runs_max:
            self._write_run(level + 1, _merge(file.runs))
            file.clear()


class _RunFile:
    """A temporary file that holds sorted runs. Each block is stored as a length followed by its rows."""

    def __init__(self, directory: Path) -> None:
        self.runs: list[_Run] = []
        self._file = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115  # see `close`
        self._size_bytes = 0

    def close(self) -> None:
        self._file.close()

    def clear(self) -> None:
        self._file.truncate(0)
        self._size_bytes = 0
        self.runs = []

    def write_run(self, pieces: Iterable[list[bytes]]) -> None:
        start = self._size_bytes
        for rows in pieces:
            data = memoryview(_encode_blocks(rows))
            while len(data):
                written = posix_files.pwrite(self._file.fileno(), data, self._size_bytes)
                self._size_bytes += written
                data = data[written:]
        self.runs.append(_Run(self._file.fileno(), start, self._size_bytes))


class _Run:
    """The unread part of a run: the `rows` in memory, followed by the blocks that are still on disk."""

    def __init__(self, descriptor: int, start: int, end: int) -> None:
        self.rows: list[bytes] = []
        self._descriptor = descriptor
        self._position = start
        self._end = end
        self._block_rows = 1
        self._length = b""  # length prefix of the next block, read along with the current one

    @property
    def has_blocks(self) -> bool:
        return self._position < self._end

    def fill(self) -> None:
        """Read the next block if less than a block's worth of rows is in memory."""
        if len(self.rows) >= self._block_rows or not self.has_blocks:
            return
        length = int.from_bytes(
            self._length or posix_files.pread(self._descriptor, _LENGTH_BYTES, self._position)
        )
        data = posix_files.pread(self._descriptor, length + _LENGTH_BYTES, self._position + _LENGTH_BYTES)
        block: list[bytes] = marshal.loads(data)
        self._length = data[length:]
        self._position += _LENGTH_BYTES + length
        self._block_rows = len(block)
        self.rows += block


def _encode_blocks(rows: list[bytes]) -> bytes:
    parts: list[bytes] = []
    start = 0
    count = BLOCK_ROWS
    while start < len(rows):
        block = marshal.dumps(rows[start : start + count], _MARSHAL_VERSION)
        if len(block) > BLOCK_BYTES and count > 1:
            count //= 2
            continue
        parts += (len(block).to_bytes(_LENGTH_BYTES), block)
        start += count
        if 4 * len(block) < BLOCK_BYTES:
            count = min(2 * count, BLOCK_ROWS)
    return b"".join(parts)


def _merge(runs: list[_Run]) -> Iterator[list[bytes]]:
    """Merge sorted runs, and yield their rows in order, in lists."""
    while True:
        for run in runs:
            run.fill()
        # Rows up to `bound` can be yielded now, because no row still on disk is smaller.
        bound = min([run.rows[-1] for run in runs if run.has_blocks], default=None)
        rows: list[bytes] = []
        for run in runs:
            count = len(run.rows) if bound is None else bisect_right(run.rows, bound)
            rows += run.rows[:count]
            del run.rows[:count]
        if not rows:
            return
        rows.sort()
        yield rows
