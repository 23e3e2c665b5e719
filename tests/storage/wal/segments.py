"""Builds the bytes of a segment of the log, and recovers from them."""

from pathlib import Path

from etcdpy.proto import raft_pb2
from etcdpy.storage.wal import Log, Recovered, SnapshotRecord
from etcdpy.storage.wal.errors import CorruptRecord
from etcdpy.storage.wal.record import RecordKind, encode_record
from tests.simulation.disk import SimDisk
from tests.storage.wal.conftest import Writer

DIRECTORY = Path("/wal")
PATH = DIRECTORY / "0000000000000000-0000000000000000.wal"
CONF_STATE = raft_pb2.ConfState(voters=[1, 2, 3]).SerializeToString()
SEGMENT_BYTES = 1 << 15


class Segment:
    """The bytes that a member writes. Like etcd, it can leave commit indexes unsynced.

    Attributes:
        synced_bytes, synced_entries: how much of `data` and `entries` was fsynced.
        synced_term: the term at that time.
    """

    def __init__(self, *, term: int = 2, vote: int = 7, first_index: int = 1) -> None:
        self.data, self.crc = b"", 0
        self.term, self.vote = term, vote
        self.commit = self.last_index = first_index - 1
        self.entries: list[bytes] = []
        self.add(RecordKind.CRC, b"")
        self.add(RecordKind.METADATA, b"who")
        self.add(RecordKind.SNAPSHOT, SnapshotRecord().encode())
        self.add_state()
        self.sync()

    def add(self, kind: RecordKind, body: bytes) -> None:
        frame, self.crc = encode_record(kind, body, self.crc)
        self.data += frame

    def add_entry(self, value: bytes) -> None:
        self.last_index += 1
        entry = raft_pb2.Entry(Type=raft_pb2.EntryNormal, Term=self.term, Index=self.last_index, Data=value)
        self.entries.append(entry.SerializeToString())
        self.add(RecordKind.ENTRY, self.entries[-1])

    def add_state(self) -> None:
        self.add(RecordKind.STATE, Writer.state(self.term, self.commit, self.vote))

    def sync(self) -> None:
        self.synced_bytes, self.synced_entries = len(self.data), len(self.entries)
        self.synced_term = self.term

    def put(self, count: int, size: int = 60) -> Segment:
        """Add `count` synced appends of one entry each."""
        for _ in range(count):
            self.commit = self.last_index
            self.add_entry(b"v" * size)
            self.add_state()
            self.sync()
        return self


def recover(data: bytes) -> Recovered:
    disk = SimDisk()
    disk.make_directory(DIRECTORY)
    disk.write(PATH, data)
    try:
        log, recovered = Log.open(DIRECTORY, SnapshotRecord(), segment_bytes=SEGMENT_BYTES, files=disk)
    except CorruptRecord:
        assert (disk.list_directory(DIRECTORY), disk.read(PATH)) == ([PATH.name], data)
        raise
    log.close()
    return recovered


def encode(words: str) -> bytes:
    data, crc = b"", 0
    for word in words.split():
        match word[0], [int(number) for number in word[1:].split(".") if number]:
            case "e", [index, term]:
                frame, crc = encode_record(RecordKind.ENTRY, Writer.entry(index, term)[1], crc)
            case "h", [term, vote, commit]:
                frame, crc = encode_record(RecordKind.STATE, Writer.state(term, commit, vote), crc)
            case "s", [index, *term]:
                frame, crc = encode_record(RecordKind.SNAPSHOT, SnapshotRecord(index, *term).encode(), crc)
            case "m", _:
                frame, crc = encode_record(RecordKind.METADATA, b"who", crc)
            case "c", _:
                frame, crc = encode_record(RecordKind.CRC, b"", crc)
            case _, size:
                frame, crc = bytes(*size) or b"?" * 8, crc ^ 1
        data += frame
    return data
