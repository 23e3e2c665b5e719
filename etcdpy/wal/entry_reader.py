"""Reads entries back from an open log, for followers that lag behind the log in memory.

A log may contain several entries with one index, of which the last one counts. So the log records where runs
of consecutive entries begin, and forgets the runs that later entries replace. Only entries that were appended
since the log was opened can be read.

The log may append in another thread meanwhile. That is safe for entries that are committed and saved, because
their runs never change. No others may be read.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from etcdpy.wal.record import BadRecord, RecordKind, RecordReader, read_length, read_sizes

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy.wal.files import Files
    from etcdpy.wal.segment import SegmentName

# A new run begins after so many bytes. One read takes as many from the file, or one larger record.
RUN_BYTES: Final = 256 * 1024

_INDEX: Final = attrgetter("first")


class EntryUnavailable(Exception):
    """An entry is not in the log any more, or cannot be read. The text says why."""


class Run(NamedTuple):
    """Where the entries from the index `first` on begin in a segment, and the running CRC before them."""

    first: int
    segment: SegmentName
    offset: int
    crc: int


class Runs:
    """The runs of a log, in ascending order. Each ends before the first entry of the next."""

    def __init__(self) -> None:
        self._runs: list[Run] = []
        self._next_index = 0

    def add(self, first: int, last: int, segment: SegmentName, offset: int, crc: int) -> None:
        """Record that the entries `first` to `last` were written at this place."""
        runs = self._runs
        if first > self._next_index:
            runs = self._runs = []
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
        """Forget the runs of this segment and of all older ones."""
        self._runs = [run for run in self._runs if run.segment > segment]

    def clear(self) -> None:
        """Forget all runs, because a received snapshot has replaced their entries."""
        self._runs = []

    def find(self, index: int, high: int) -> tuple[Run, int]:
        """Return the run that contains an entry, and its last index up to `high`."""
        runs = self._runs
        position = bisect_right(runs, index, key=_INDEX)
        if not position or index >= self._next_index:
            raise EntryUnavailable(f"entry {index} is not in the log")
        run, *following = runs[position - 1 : position + 1]
        return run, min(high, following[0].first - 1) if following else high


class EntryReader:
    """Reads encoded entries in steps. A read that follows the previous one continues at its place."""

    def __init__(self, files: Files, directory: Path, runs: Runs) -> None:
        self._files = files
        self._directory = directory
        self._runs = runs
        self._rest: Run | None = None

    def read(self, low: int, high: int, records_max: int) -> list[bytes]:
        """Return the first ones of the entries `low` to `high`; none if the step has not reached `low` yet.

        Raises:
            EntryUnavailable: `low` is not in the log, or its segment cannot be read.
        """
        run, high = self._runs.find(low, high)
        if self._rest is not None and run.first < self._rest.first <= low:
            run = self._rest
        path = self._directory / str(run.segment)
        index, entries = run.first, []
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
    """Return the bytes of at least one record."""
    data = files.read_at(path, offset, RUN_BYTES)
    _, end = read_sizes(0, read_length(data, 0))
    return data if end <= len(data) else files.read_at(path, offset, end)


def has_record(data: bytes, offset: int) -> bool:
    """Return whether `data` contains a whole record at this offset."""
    field = read_length(data, offset)
    return field != 0 and read_sizes(offset, field)[1] <= len(data)
