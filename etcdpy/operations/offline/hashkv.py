"""Computes the HashKV that a running member with this database would return.

HashKV excludes records that compaction may already have deleted on another member. A record at or below the
compacted revision is included only if it is its key's newest record as of the hashed revision. For a
compacted backup, finding those records takes an extra pass that holds all keys in memory.
"""

import os
lazy from pathlib import Path

from google.protobuf.message import DecodeError
from google_crc32c import extend

from etcdpy.foundation.paths import is_file
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.backup_file import open_backup
from etcdpy.operations.offline.database import Contents, is_lmdb, open_lmdb, require_exists
from etcdpy.operations.offline.lock import LOCK_FILE_NAME, lock_database
from etcdpy.operations.offline.unflushed import check_against_log
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.state.mvcc import Compacted, CorruptStore, FutureRevision, Store
from etcdpy.state.mvcc.compaction import FINISHED, NOTHING_COMPACTED, SCHEDULED
from etcdpy.state.mvcc.hash import HashKV
from etcdpy.state.mvcc.records import REVISION_BYTES, is_tombstone, main_of
from etcdpy.storage.backend import NAMES, Bucket, explained

COMPACTED = "mvcc: required revision has been compacted"
FUTURE_REVISION = "mvcc: required revision is a future revision"


def hash_file(path: Path, revision: int, lock_timeout_s: float) -> HashKV:
    """Return the hash of a snapshot, or of a stopped etcd or etcdpy member's database. 0 means the latest."""
    require_exists(path)
    with lock_database(path, lock_timeout_s):
        if _has_usable_index(path):
            return _hash_lmdb(path, revision)
        with open_backup(path) as contents:
            return hash_contents(contents, revision)


def _has_usable_index(path: Path) -> bool:
    """Return whether we can open the file as a member's database and use its index, which saves memory."""
    is_in_data_directory = is_file(path.parent.parent / LOCK_FILE_NAME)
    return (
        is_in_data_directory
        and is_lmdb(path)
        and all(os.access(place, os.W_OK) for place in (path, path.parent))
    )


def _hash_lmdb(path: Path, revision: int) -> HashKV:
    # Opening the database of an earlier release can add a missing table, but changes nothing else.
    try:
        with open_lmdb(path) as backend, explained(path):
            check_against_log(path, backend.consistent_index, needs_all_writes=False)
            return Store(backend).hash_kv(revision)
    except Compacted as error:
        raise CommandError(COMPACTED) from error
    except FutureRevision as error:
        raise CommandError(FUTURE_REVISION) from error


def hash_contents(contents: Contents, revision: int = 0) -> HashKV:
    """Return the HashKV of a database at a revision; 0 means the latest one.

    Raises:
        CommandError: the revision is compacted or in the future.
        CorruptStore: a record is invalid.
    """
    meta = dict(contents.items(Bucket.META))
    compacted = max(
        (main_of(meta[name]) for name in (SCHEDULED, FINISHED) if name in meta), default=NOTHING_COMPACTED
    )
    if revision and revision < compacted:
        raise CommandError(COMPACTED)
    current, newest = _scan_records(contents, revision, collect_newest=compacted > 0)
    current = max(current, compacted, 1)
    if revision > current:
        raise CommandError(FUTURE_REVISION)
    kept = {record for record in newest.values() if not is_tombstone(record)}
    return HashKV(_hash(contents, revision or current, compacted, kept), compacted, revision or current)


def _scan_records(
    contents: Contents, revision: int, *, collect_newest: bool
) -> tuple[int, dict[bytes, bytes]]:
    """Return the latest revision and, if `collect_newest`, each key's newest record as of `revision`."""
    newest: dict[bytes, bytes] = {}
    record = b""
    for record, data in contents.items(Bucket.KEY):
        if len(record) not in (REVISION_BYTES, REVISION_BYTES + 1):
            raise CorruptStore(f"the revision of a record has {len(record)} bytes")
        if collect_newest and (not revision or main_of(record) <= revision):
            try:
                newest[KeyValue.FromString(data).key] = record
            except DecodeError as error:
                raise CorruptStore(
                    f"the record at revision {record.hex()} is not a key-value pair"
                ) from error
    return main_of(record), newest


def _hash(contents: Contents, revision: int, compacted: int, kept: set[bytes]) -> int:
    checksum: int = extend(0, NAMES[Bucket.KEY])
    for record, data in contents.items(Bucket.KEY):
        main = main_of(record)
        if main > revision:
            break
        if main <= compacted and kept and record not in kept:
            continue
        if main == compacted and is_tombstone(record):
            continue
        checksum = extend(extend(checksum, record), data)
    return checksum
