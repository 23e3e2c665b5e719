"""The write-ahead log and the raft snapshot files, in etcd's formats."""

from etcdpy.wal.entry_reader import EntryReader, EntryUnavailable
from etcdpy.wal.errors import (
    CorruptRecord,
    CorruptSnapshot,
    LockedDirectory,
    LogExists,
    LogFailed,
    MissingEntries,
    MissingSegment,
    MissingSnapshotRecord,
    SnapshotFailed,
    WalError,
)
from etcdpy.wal.files import Files, RealFiles, remove_file, replace_file
from etcdpy.wal.log import SEGMENT_BYTES, SEGMENTS_MAX, Log, exists, snapshot_records
from etcdpy.wal.recovery import Recovered, SnapshotRecord
from etcdpy.wal.snapshot_files import SnapshotFiles, decode_snapshot, encode_snapshot

__all__ = [
    "Log",
    "EntryReader",
    "EntryUnavailable",
    "Recovered",
    "SnapshotRecord",
    "SnapshotFiles",
    "encode_snapshot",
    "decode_snapshot",
    "exists",
    "snapshot_records",
    "SEGMENT_BYTES",
    "SEGMENTS_MAX",
    "Files",
    "RealFiles",
    "replace_file",
    "remove_file",
    "WalError",
    "CorruptRecord",
    "CorruptSnapshot",
    "MissingSegment",
    "MissingEntries",
    "MissingSnapshotRecord",
    "LockedDirectory",
    "LogExists",
    "LogFailed",
    "SnapshotFailed",
]
