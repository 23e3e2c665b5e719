"""Reads and writes bbolt database files, the format in which etcd stores its data and sends snapshots.

page           the page format
reader         reading and checking an untrusted file
writer         writing a file as one stream of pages
snapshot_file  the digest at the end of a snapshot file, and `snapshot status`
"""

from etcdpy.storage.bolt.errors import BoltError, CorruptFile, NoSuchBucket, TruncatedFile
from etcdpy.storage.bolt.page import is_database
from etcdpy.storage.bolt.reader import BoltFile
from etcdpy.storage.bolt.snapshot_file import (
    DIGEST_BYTES,
    MISSING_DIGEST,
    Status,
    check_digest,
    has_digest,
    summarize,
    write_snapshot,
)
from etcdpy.storage.bolt.writer import Buckets, DatabaseBuilder, DatabaseLayout, Source, write_file

__all__ = [
    "BoltFile",
    "is_database",
    "Buckets",
    "Source",
    "DatabaseBuilder",
    "DatabaseLayout",
    "write_file",
    "write_snapshot",
    "check_digest",
    "has_digest",
    "DIGEST_BYTES",
    "MISSING_DIGEST",
    "Status",
    "summarize",
    "BoltError",
    "CorruptFile",
    "TruncatedFile",
    "NoSuchBucket",
]
