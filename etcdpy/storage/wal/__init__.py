"""The write-ahead log (WAL) and the Raft snapshot files, in etcd's on-disk formats.

The WAL is what makes a write durable. The server appends Raft's entries and hard state here, and fsyncs them
before they count toward a quorum. After a crash it replays the entries that the database lacks. Old entries
are also read back, by the leader for lagging followers and by the continuous backup.

The log is a directory of preallocated segment files. A segment is a sequence of records: entries, hard
states, snapshot markers and metadata. One running CRC covers the data of all records, across segments.

Invariants:

- Records are only appended. If an index appears more than once, the last entry with that index wins.
- A snapshot file is on disk before its record is appended to the log.
- Recovery discards only a torn final write. Damage to data known to be fsynced is an error.
- At most one append is not yet fsynced.
- After a failed write or fsync, the log rejects all further writes (`LogFailed`).
- Segments are removed oldest first, and only when a snapshot covers all their entries.
- One thread at a time writes. Other threads read only entries that are committed and saved.
- All I/O goes through `Files`, so tests and the simulator can substitute a disk that crashes.

Read `log` first.

    log               appending, fsync, starting new segments and removing old ones
    recovery          the replay at startup, and its consistency checks
    torn_write        telling a torn final write from corruption
    later_append      finding records after a hole, which prove that it is corruption
    record            the bytes of a record, and the CRC chain
    segment           naming, locking and preallocating segment files
    segment_file      reading a segment in blocks
    snapshot_files    the `.snap` files
    entry_reader      reading entries back for lagging followers; `committed_reader` does it for the backup
    files             the file system interface
"""

from etcdpy.storage.wal.entry_reader import EntryReader, EntryUnavailable
from etcdpy.storage.wal.errors import (
    CorruptSnapshot,
    LockedDirectory,
    MissingSnapshotRecord,
    SnapshotFailed,
    WalError,
)
from etcdpy.storage.wal.files import Files, RealFiles, remove_file, replace_file
from etcdpy.storage.wal.log import SEGMENT_BYTES, Log, exists, snapshot_records
from etcdpy.storage.wal.recovery import Recovered, SnapshotRecord
from etcdpy.storage.wal.snapshot_files import SnapshotFiles, decode_snapshot

__all__ = [
    "Log",
    "EntryReader",
    "EntryUnavailable",
    "Recovered",
    "SnapshotRecord",
    "SnapshotFiles",
    "decode_snapshot",
    "exists",
    "snapshot_records",
    "SEGMENT_BYTES",
    "Files",
    "RealFiles",
    "replace_file",
    "remove_file",
    "WalError",
    "CorruptSnapshot",
    "MissingSnapshotRecord",
    "LockedDirectory",
    "SnapshotFailed",
]
