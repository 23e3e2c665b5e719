"""Sets the storage version in the database of a stopped etcd or etcdpy member, for `etcdpyutl migrate`.

etcd's schema versions differ only in the row `meta/storageVersion`, which etcd 3.5 databases lack. A
downgrade is refused if the older version cannot read every log entry after the last Raft snapshot. `--force`
skips this check.

A running etcdpy member derives its storage version from the cluster version, so the value set here is
overwritten when the member next starts.
"""

from collections.abc import Callable
lazy from pathlib import Path

from google.protobuf.message import DecodeError

from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.database import (
    is_lmdb,
    open_bbolt,
    open_lmdb,
    read_bucket,
    require_exists,
    rewrite_bbolt,
)
from etcdpy.operations.offline.lock import lock_data_directory
from etcdpy.operations.offline.log_lines import log_info, log_warning
from etcdpy.operations.offline.stopped_member import read_member
from etcdpy.proto.raft_internal_pb2 import InternalRaftRequest
from etcdpy.proto.version import ETCD_VERSION
from etcdpy.raft.messages import EntryType
from etcdpy.server.snapshots import FIRST_WITH_STORAGE_VERSION, STORAGE_VERSION, TERM
from etcdpy.state.cluster.membership import Membership
from etcdpy.state.cluster.version import Version
from etcdpy.storage.backend import Bucket, explained
lazy from etcdpy.proto.raft_pb2 import Entry as WireEntry
lazy from etcdpy.server.startup.bootstrap import Layout

OLDEST = Version(3, 5)
NEWEST = Version.parse(ETCD_VERSION).without_patch


def migrate_storage(layout: Layout, target: Version, lock_timeout_s: float, *, is_forced: bool) -> None:
    """Migrate the database of a data directory to a storage version. Raises CommandError."""
    require_exists(layout.backend)
    with lock_data_directory(layout, lock_timeout_s) as unlock, explained(layout.backend):
        current = _read_version(layout.backend)
        if current == target:
            log_info("storage version up-to-date", storage_version=current.short)
            return
        try:
            steps = _plan_steps(current, target)
            if target < current:
                _check_log(layout, target)
        except CommandError as fault:
            if not is_forced:
                raise
            log_info("normal migrate failed, trying with force", error=str(fault))
            _write_version(layout.backend, target, unlock)
            if target < FIRST_WITH_STORAGE_VERSION:
                log_warning("forcefully cleared storage version")
            else:
                log_warning("forcefully set storage version", storage_version=target.short)
            return
        _write_version(layout.backend, target, unlock)
        for step in steps:
            log_info("updated storage version", new_storage_version=step)


def _plan_steps(current: Version, target: Version) -> list[Version]:
    """Return the storage versions to migrate through, ending with the target.

    Raises CommandError if a version is unknown.
    """
    if current.major != target.major:
        raise CommandError("cannot create migration plan: changing major storage version is not supported")
    is_upgrade = current < target
    step = 1 if is_upgrade else -1
    versions = [Version(current.major, minor) for minor in range(current.minor, target.minor + step, step)]
    for version in versions[1:] if is_upgrade else versions[:-1]:
        if version > NEWEST:
            raise CommandError(f'cannot create migration plan: version "{version}" is not supported')
    return versions[1:]


def _check_log(layout: Layout, target: Version) -> None:
    """Raise CommandError if the log has entries that a server of the target version cannot read."""
    needed = max((_needed_version(entry) for entry in read_member(layout).entries), default=OLDEST)
    if target < needed:
        raise CommandError(
            "cannot downgrade storage, WAL contains newer entries, as the target version "
            f"({target}) is lower than the version ({needed}) detected from WAL logs"
        )


def _needed_version(entry: WireEntry) -> Version:
    """Return the oldest version that can read an entry. This is 3.5 except for `downgrade_version_test`."""
    if EntryType(entry.Type) is EntryType.NORMAL:
        try:
            request = InternalRaftRequest.FromString(entry.Data)
        except DecodeError:  # an etcd 2 request, which is encoded differently
            return OLDEST
        if request.HasField("downgrade_version_test"):
            return Version.parse(request.downgrade_version_test.ver)
    return OLDEST


def _read_version(path: Path) -> Version:
    if not is_lmdb(path):
        with open_bbolt(path) as reader:
            return _version_of(dict(read_bucket(reader, Bucket.META)))
    with open_lmdb(path) as backend:
        if backend.get(Bucket.META, STORAGE_VERSION) is None:
            version = Membership(backend).cluster_version
            return OLDEST if version is None else max(version, OLDEST)
        return _version_of(dict(backend.items(Bucket.META)))


def _version_of(meta: dict[bytes, bytes]) -> Version:
    stored = meta.get(STORAGE_VERSION)
    if stored:
        return Version.parse(stored.decode())
    if not int.from_bytes(meta.get(TERM, b""), "big"):
        raise CommandError("missing term information")
    return OLDEST


def _write_version(path: Path, version: Version, unlock: Callable[[], None]) -> None:
    if is_lmdb(path):
        with open_lmdb(path) as backend:
            backend.put(Bucket.META, STORAGE_VERSION, str(version).encode())
            backend.flush_sync()
        return
    with open_bbolt(path) as reader:
        meta = dict(read_bucket(reader, Bucket.META))
    meta.pop(STORAGE_VERSION, None)
    if version >= FIRST_WITH_STORAGE_VERSION:
        meta[STORAGE_VERSION] = str(version).encode()
    rewrite_bbolt(path, unlock, meta)
