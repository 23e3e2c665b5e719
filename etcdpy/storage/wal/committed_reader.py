"""Read committed entries from the files of a live log, including entries written before it was opened.

The files may contain entries that were never committed and were later replaced by other entries or by a
snapshot from the leader. The reader therefore scans up to an entry that is known to be committed. By Raft's
log matching property, the contiguous entries before that entry are committed too.
"""

from collections.abc import Iterator, Sequence
lazy from pathlib import Path

from google.protobuf.message import DecodeError, Message

from etcdpy.proto import raft_pb2, wal_pb2
from etcdpy.storage.wal.entry_reader import EntryReader, EntryUnavailable, Runs, has_record, read_records
from etcdpy.storage.wal.record import BadRecord, RecordKind, RecordReader
from etcdpy.storage.wal.replacements import Replacements
from etcdpy.storage.wal.segment import SegmentName, contiguous_end, list_segments
lazy from etcdpy.storage.wal.files import Files

_RECORDS_MAX = 4096


class CommittedReader:
    """Reader of committed entries in the WAL files. Its reads block, and it is not thread-safe."""

    def __init__(self, files: Files, directory: Path) -> None:
        self._files = files
        self._directory = directory
        self._reader = EntryReader(files, directory, Runs())
        # The index range that the last scan covers.
        self._scanned = range(0)

    def read(self, low: int, high: int, committed: tuple[int, int]) -> Iterator[bytes]:
        """Yield the encoded entries `low` to `high`.

        Args:
            committed: index and term of an entry that is committed and saved, at or after `high`.

        Raises:
            EntryUnavailable: the files lack these entries or are damaged.
            OSError: the directory cannot be read.
        """
        assert low <= high <= committed[0], (low, high, committed)
        if low not in self._scanned or high not in self._scanned:
            self._reader = EntryReader(self._files, self._directory, self._scan(low, committed))
            self._scanned = range(low, committed[0] + 1)
        while low <= high:
            entries = self._reader.read(low, high, _RECORDS_MAX)
            low += len(entries)
            yield from entries

    def _scan(self, low: int, committed: tuple[int, int]) -> Runs:
        """Return the file positions of the contiguous entries that end with the `committed` entry."""
        names = contiguous_end(list_segments(self._files, self._directory))
        starts = [position for position, name in enumerate(names) if name.first_index <= low]
        if not starts:
            raise EntryUnavailable(f"entry {low} is not in the log")
        runs = Runs()
        replacements = Replacements(lambda _: None)  # `runs` notices entries with the same index itself
        for name, record, offset, crc in self._records(names[starts[-1] :]):
            if record.kind is RecordKind.ENTRY:
                entry = _parse(raft_pb2.Entry(), record.body)
                index = entry.Index
                term = entry.Term
                replacements.add_entry(index, term)
                if replacements.unbroken_from == index:
                    runs.clear()
                runs.add(index, index, name, offset, crc)
                if (index, term) == committed:
                    return runs
            elif record.kind is RecordKind.SNAPSHOT:
                mark = _parse(wal_pb2.Snapshot(), record.body)
                replacements.add_snapshot(mark.index, mark.term, commit=0)  # nothing before a gap is read
        raise EntryUnavailable(f"the log has no entry {committed[0]} of term {committed[1]}")

    def _records(self, names: Sequence[SegmentName]) -> Iterator[tuple[SegmentName, RecordReader, int, int]]:
        """Yield each record with its segment, its offset and the running CRC before it. Skip CRC records."""
        for name in names:
            path = self._directory / str(name)
            offset = 0
            crc: int | None = None
            try:
                while has_record(data := read_records(self._files, path, offset), 0):
                    record = RecordReader(data, crc)
                    while has_record(data, record.offset):
                        record.advance()
                        if crc is not None:
                            yield name, record, offset + record.start, crc
                        crc = record.crc
                    offset += record.offset
            except (OSError, BadRecord) as error:
                raise EntryUnavailable(f"cannot read {path} from offset {offset} on: {error}") from error


def _parse[M: Message](message: M, data: bytes) -> M:
    try:
        message.ParseFromString(data)
    except DecodeError as error:
        raise EntryUnavailable(f"a record of the log cannot be decoded: {error}") from error
    return message
