"""Snapshots of a member's database, in etcd's format.

sending             opens snapshots for clients and followers
stream              encodes one snapshot while it is read
contents            the buckets and the Raft metadata of a snapshot
paused_compaction   arbitrates between open snapshots and a waiting compaction
incoming            the temporary file for a snapshot that is arriving
receiving           converts that file to a database
"""

from etcdpy.server.snapshots.contents import (
    CONF_STATE,
    CONSISTENT_INDEX,
    FIRST_WITH_STORAGE_VERSION,
    STORAGE_VERSION,
    TERM,
    database,
    describe,
)
from etcdpy.server.snapshots.incoming import IncomingFile
from etcdpy.server.snapshots.receiving import BadSnapshot, ReceivedDatabases
from etcdpy.server.snapshots.sending import SnapshotSender
from etcdpy.server.snapshots.stream import SnapshotReader

__all__ = [
    "CONF_STATE",
    "CONSISTENT_INDEX",
    "FIRST_WITH_STORAGE_VERSION",
    "STORAGE_VERSION",
    "TERM",
    "BadSnapshot",
    "IncomingFile",
    "ReceivedDatabases",
    "SnapshotReader",
    "SnapshotSender",
    "database",
    "describe",
]
