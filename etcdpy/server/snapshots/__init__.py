"""Snapshots of a member's database in etcd's format: their contents, sending and receiving."""

from etcdpy.server.snapshots.contents import (
    CONF_STATE,
    CONSISTENT_INDEX,
    FIRST_WITH_STORAGE_VERSION,
    STORAGE_VERSION,
    TERM,
    database,
    describe,
    encode_conf_state,
)
from etcdpy.server.snapshots.receiving import LOCK_SUFFIX, BadSnapshot, ReceivedDatabases
from etcdpy.server.snapshots.sending import (
    SNAPSHOT_FILES_MAX,
    SnapshotExpired,
    SnapshotReader,
    SnapshotWriter,
)

__all__ = [
    "CONF_STATE",
    "CONSISTENT_INDEX",
    "FIRST_WITH_STORAGE_VERSION",
    "LOCK_SUFFIX",
    "SNAPSHOT_FILES_MAX",
    "STORAGE_VERSION",
    "TERM",
    "BadSnapshot",
    "ReceivedDatabases",
    "SnapshotExpired",
    "SnapshotReader",
    "SnapshotWriter",
    "database",
    "describe",
    "encode_conf_state",
]
