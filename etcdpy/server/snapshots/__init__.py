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
from etcdpy.server.snapshots.incoming import IncomingFile
from etcdpy.server.snapshots.receiving import LOCK_SUFFIX, BadSnapshot, ReceivedDatabases
from etcdpy.server.snapshots.sending import SnapshotSender
from etcdpy.server.snapshots.stream import SnapshotAborted, SnapshotReader

__all__ = [
    "CONF_STATE",
    "CONSISTENT_INDEX",
    "FIRST_WITH_STORAGE_VERSION",
    "LOCK_SUFFIX",
    "STORAGE_VERSION",
    "TERM",
    "BadSnapshot",
    "IncomingFile",
    "ReceivedDatabases",
    "SnapshotAborted",
    "SnapshotReader",
    "SnapshotSender",
    "database",
    "describe",
    "encode_conf_state",
]
