"""Read entries back from an open log, for followers that need entries that are no longer in memory.

A log may contain several entries with the same index, and the last one wins. The log therefore tracks where
each run of consecutive entries starts, and drops the runs that later entries replace. Only entries after the
snapshot at which the log was opened can be read.

Another thread may append at the same time. Only committed and saved entries may be read, because only their
runs never change.
"""

from bisect import bisect_left, bisect_right
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from etcdpy.storage.wal.record import BadRecord, RecordKind, RecordReader, read_length, read_sizes

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy.storage.wal.files import Files
    from etcdpy.storage.wal.segment import SegmentName

# A new run starts after this many bytes. File reads have this size too, unless a single record is larger.
RUN_BYTES: Final = 256 * 1024

_INDEX: Final = attrgetter("first")


class EntryUnavailable(Exception):
    """An entry is no longer in the log or cannot be read. The message gives the reason."""


class Run(NamedTuple):
    """The start of a run of consecutive entries: its first index, file position and running CRC."""

    first: int
    segment: SegmentName
    offset: int
    crc: int


class Runs:
    """The runs of consecutive entries in a log, in index order. Each run ends where the next starts."""

    def __init__(self) -> None:
        self._runs: list[Run] = []
        self._next_index = 0

    def add(self, first: int, last: int, segment: SegmentName, offset: int, crc: int) -> None:
        """Record that the entries `first` to `last` were written at `offset` in `segment`."""
        runs = self._runs
        if first > self._next_index:
            runs = []
            self._runs = runs
        elif first < self._next_index:
            del runs[bisect_left(runs, first, key=_INDEX) :]
        if (
            first != self._next_index
            or not runs
            or runs[-1].segment != segment
            or offset - runs[-1].offset >= RUN_BYTES
        ):
            runs.append(Run(first, segment, offset, crc))
        self._next_index = last + 1

    def remove_to(self, segment: SegmentName) -> None:
        """Drop the runs in `segment` and in all older segments."""
        self._runs = [run for run in self._runs if run.segment > segment]

    def clear(self) -> None:
        """Drop all runs, because a snapshot from the leader has replaced their entries."""
        self._runs = []

    def find(self, index: int, high: int) -> tuple[Run, int]:
        """Return the run that contains entry `index`, and the run's last index capped at `high`."""
        runs = self._runs
        position = bisect_right(runs, index, key=_INDEX)
        if not position or index >= self._next_index:
            raise EntryUnavailable(f"entry {index} is not in the log")
        run, *following = runs[position - 1 : position + 1]
        return run, min(high, following[0].first - 1) if following else high


class EntryReader:
    """Reads encoded entries in batches. A sequential read resumes at the previous file position."""

    def __init__(self, files: Files, directory: Path, runs: Runs) -> None:
        self._files = files
        self._directory = directory
        self._runs = runs
        self._rest: Run | None = None

    def read(self, low: int, high: int, records_max: int) -> list[bytes]:
        """Return the first few entries from `low` to `high`, scanning at most `records_max` records.

        The result is empty if the scan has not reached `low` yet; call again to continue.

        Raises:
            EntryUnavailable: `low` is not in the log, or its segment cannot be read.
        """
        run, high = self._runs.find(low, high)
        if self._rest is not None and run.first < self._rest.first <= low:
            run = self._rest
        path = self._directory / str(run.segment)
        index = run.first
        entries = []
        try:
            data = read_records(self._files, path, run.offset)
            records = RecordReader(data, run.crc)
            for _ in range(records_max):
                if index > high or not has_record(data, records.offset):
                    break
                records.advance()
                if records.kind is RecordKind.ENTRY:
                    if index >= low:
                        entries.append(records.body)
                    index += 1
        except (OSError, BadRecord) as error:
            raise EntryUnavailable(f"cannot read {path} from offset {run.offset} on: {error}") from error
        if not records.offset:
            raise EntryUnavailable(f"{path} ends before entry {index}")
        assert records.crc is not None, "the reader has started with a CRC"
        self._rest = Run(index, run.segment, run.offset + records.offset, records.crc)
        return entries


def read_records(files: Files, path: Path, offset: int) -> bytes:
    """Read a block of bytes at `offset` that contains at least one whole record."""
    data = files.read_at(path, offset, RUN_BYTES)
    _, end = read_sizes(0, read_length(data, 0))
    return data if end <= len(data) else files.read_at(path, offset, end)


def has_record(data: bytes, offset: int) -> bool:
    """Return whether `data` contains a whole record at this offset."""
    field = read_length(data, offset)
    return field != 0 and read_sizes(offset, field)[1] <= len(data)
