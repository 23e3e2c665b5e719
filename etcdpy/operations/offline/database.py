"""Reads and rewrites bbolt databases, and converts them to etcdpy's LMDB databases.

The conversion copies keys, leases, alarms, users and roles unchanged. The caller provides the applied index
and the membership, because a restored member forms a new cluster, and etcd 3.5 stores part of the membership
outside its database.
"""

import stat
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import IO
lazy from pathlib import Path

from etcdpy.foundation.advice import SEE_RECOVERY
from etcdpy.foundation.fsync import sync_file, sync_path
from etcdpy.foundation.paths import is_directory
from etcdpy.foundation.private_files import open_private
from etcdpy.foundation.systems.files import posix_files
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import Progress, file_progress
from etcdpy.operations.offline.content_digest import ContentDigest
from etcdpy.operations.offline.file_kind import HEAD_BYTES, explain_unreadable, has_lmdb_magic
from etcdpy.operations.offline.log_lines import log_info
from etcdpy.operations.offline.ownership import create_for_owner, find_owner, hand_over
from etcdpy.proto.version import ETCD_VERSION
from etcdpy.server.snapshots import CONF_STATE
from etcdpy.server.snapshots.contents import encode_conf_state
from etcdpy.state.cluster.membership import Membership
from etcdpy.state.cluster.version import Version
from etcdpy.state.mvcc.compaction import SCHEDULED
from etcdpy.state.mvcc.errors import CorruptStore
from etcdpy.state.mvcc.record_import import import_records
from etcdpy.state.mvcc.records import encode_revision, main_of
from etcdpy.storage import bolt
from etcdpy.storage.backend import ETCD_BUCKETS, NAMES, Backend, BackendCorrupt, BackendError, Bucket
from etcdpy.storage.backend.environment import readers_of
from etcdpy.storage.backend.replacement import complete_path, unplaced_copy
lazy from etcdpy.state.cluster.v2_format import ClusterState

BATCH_OPERATIONS_MAX = 1 << 30  # never flush automatically; `write_database` flushes explicitly
REVISION_MAX = (1 << 63) - 1


@dataclass(frozen=True, slots=True)
class Position:
    """Index and term of the last raft entry that has been applied to a database."""

    index: int
    term: int


@dataclass(frozen=True, slots=True)
class Contents:
    """An open database: its buckets by name, the number of records in the `key` bucket, and its size."""

    buckets: bolt.Buckets
    records: int
    size_bytes: int

    def items(self, bucket: Bucket) -> Iterable[tuple[bytes, bytes]]:
        """Return a bucket's rows. Files from old etcd versions may lack the bucket; treat it as empty."""
        source = self.buckets.get(NAMES[bucket])
        return () if source is None else source()

    def with_rows(self, bucket: Bucket, rows: Iterable[tuple[bytes, bytes]]) -> Contents:
        """Return these contents with other rows in one small bucket."""
        ordered = sorted(rows)
        return Contents({**self.buckets, NAMES[bucket]: lambda: ordered}, self.records, self.size_bytes)


def require_exists(path: Path) -> None:
    """Raise CommandError with etcdutl's message if a path does not exist."""
    try:
        check_is_placed(path)
        path.stat()
    except OSError as error:
        raise CommandError(f"stat {path}: {(error.strerror or '').lower()}") from error


def check_is_placed(database: Path) -> None:
    """Raise CommandError if the database is missing only because its replacement was interrupted."""
    if (copy := unplaced_copy(database)) is not None:
        raise CommandError(
            f"a defragmentation was interrupted, and nothing is lost: rename {copy} to {database}"
        )


def open_bbolt(path: Path) -> bolt.BoltFile:
    """Open a bbolt file.

    Raises:
        CommandError: the file is not a bbolt file. The message is etcdutl's, followed by the reason.
    """
    if is_lmdb(path):
        raise CommandError(f"invalid database: {path} is a database of etcdpy")
    if is_directory(path):
        raise CommandError("invalid database")
    with path.open("rb") as file:
        return map_bbolt(file, str(path))


def map_bbolt(file: IO[bytes], name: str) -> bolt.BoltFile:
    """Like `open_bbolt`, but for an already open file. `name` is used in error messages."""
    try:
        return bolt.BoltFile.map(file.fileno(), name)
    except bolt.CorruptFile as error:
        raise explain_unreadable(name, posix_files.pread(file.fileno(), HEAD_BYTES, 0), error) from error


def read_contents(reader: bolt.BoltFile) -> Contents:
    """Check the pages of a bbolt file and return its contents. Raises CorruptFile."""
    with Progress("Checking pages", reader.size_bytes) as progress:
        counts = reader.check_pages(progress.advance)
    buckets = {name: partial(reader.items, name) for name in counts}
    return Contents(buckets, counts.get(NAMES[Bucket.KEY], 0), reader.size_bytes)


def is_lmdb(path: Path) -> bool:
    """Return whether a file is an LMDB database, the format that etcdpy uses."""
    if not stat.S_ISREG(path.stat().st_mode):
        return False
    with path.open("rb") as file:
        return has_lmdb_magic(file.read(HEAD_BYTES))


def rewrite_bbolt(path: Path, unlock: Callable[[], None], meta: Mapping[bytes, bytes] | None = None) -> None:
    """Replace a bbolt file with a copy that has no free pages.

    Args:
        unlock: closes the descriptor that locks the file. NFS and SMB replace only a closed file atomically.
        meta: new contents for the `meta` bucket; by default the existing rows are copied.
    """
    # Servers remove leftover files with this prefix when they start.
    staging = path.with_name(f"tmp.{path.name}")
    try:
        with open_bbolt(path) as reader, open(staging, "w+b", opener=open_private) as file:
            buckets = dict(read_contents(reader).buckets)
            if meta is not None:
                buckets[NAMES[Bucket.META]] = lambda: sorted(meta.items())
            with file_progress("Rewriting", staging):
                bolt.write_file(file, buckets, page_bytes=reader.meta.page_bytes)
                file.flush()
                with suppress(OSError):  # some file systems have no modes
                    posix_files.fchmod(file.fileno(), stat.S_IMODE(path.stat().st_mode))
                sync_file(file.fileno())
        hand_over(find_owner(path), staging)
        posix_files.rename(staging, complete_path(path))
        staging = complete_path(path)
        sync_path(path.parent)
        unlock()
        posix_files.rename(staging, path)
    finally:
        check_is_placed(
            path
        )  # SMB deletes the target of a failed rename, so the copy may be all that is left
        staging.unlink(missing_ok=True)
    sync_path(path.parent)


def read_bucket(reader: bolt.BoltFile, bucket: Bucket) -> Iterator[tuple[bytes, bytes]]:
    """Return a bucket's rows. Files from old etcd versions may lack the bucket; treat it as empty."""
    with suppress(bolt.NoSuchBucket):
        return reader.items(NAMES[bucket])
    return iter(())


def write_database(
    contents: Contents,
    target: Path,
    position: Position,
    members: ClusterState,
    *,
    bump: int = 0,
    v2_rows: Iterable[tuple[bytes, bytes]] = (),
    identity_rows: Iterable[tuple[bytes, bytes]] = (),
    needs_origin: bool = False,
) -> int:
    """Write the contents to a new LMDB database at `target`, with the given position and membership.

    Args:
        bump: by how much to raise the latest revision; older revisions are then compacted.
        v2_rows: rows of the v2 store, which bbolt files do not contain.
        identity_rows: rows for the `IDENTITY` bucket, which is local to the new member.

    Returns:
        The digest of the content (see `content_digest`) if `needs_origin`, and otherwise 0.

    Raises:
        CommandError: the database cannot be written.
        CorruptStore: a record of the contents is damaged.
    """
    backend = Backend.open(target, batch_operations_max=BATCH_OPERATIONS_MAX, sync=False)
    try:
        leases = _copy_buckets(backend, contents)
        membership = Membership(backend)
        membership.replace(members)
        _check_version(membership)
        for key, value in v2_rows:
            backend.put(Bucket.V2, key, value)
        for key, value in identity_rows:
            backend.put(Bucket.IDENTITY, key, value)
        backend.put(Bucket.META, CONF_STATE, encode_conf_state(membership.conf_state()))
        backend.flush_sync()
        digest = ContentDigest(backend, bump)
        records = contents.items(Bucket.KEY)
        on_live_keys = digest.add_keys if needs_origin else None
        with Progress("Writing the database", 2 * contents.records, in_bytes=False) as progress:
            import_records(backend, records, leases, progress.advance, on_live_keys=on_live_keys)
            backend.sync()
        origin = digest.finish() if needs_origin else 0
        if bump:
            _bump_revision(backend, bump)
        backend.set_consistent(position.index, position.term)
        backend.flush_sync()
        backend.sync()
    except BackendCorrupt as error:
        raise CorruptStore(
            f"{error}. If another member is healthy, start this one empty with --join. Otherwise give all "
            "data directories and backups to `etcdpyutl recover SOURCE... --data-dir=DIR --in-place`. "
            f"{SEE_RECOVERY}"
        ) from error
    except BackendError as error:
        # LMDB reports a short write on a full disk as a generic I/O error.
        raise CommandError(f"cannot write {target} ({error}): is the disk full?") from error
    finally:
        backend.abandon()
    _remove_lmdb_lock(target)
    return origin


@contextmanager
def open_lmdb(path: Path) -> Iterator[Backend]:
    """Open an etcdpy database. On exit, close it without flushing and remove its lock file."""
    create_for_owner(path, readers_of(path))
    backend = Backend.open(path)
    try:
        yield backend
    finally:
        backend.abandon()
        _remove_lmdb_lock(path)


def _remove_lmdb_lock(path: Path) -> None:
    """Remove the lock file that LMDB created next to a database.

    The file is not needed after the database is closed. If it were owned by another user, it would prevent
    the server from starting.
    """
    readers_of(path).unlink(missing_ok=True)


def _check_version(membership: Membership) -> None:
    """Refuse data on which the new member would never start."""
    found = membership.cluster_version
    if found is not None and membership.is_too_new:
        own = Version.parse(ETCD_VERSION).short
        raise CommandError(
            f"this data is of etcd {found.short}, and etcdpy reads that of {own} and earlier. Start etcd on "
            f"it, and downgrade it first: `etcdctl downgrade enable {found.major}.{found.minor - 1}`"
        )


def _copy_buckets(backend: Backend, contents: Contents) -> set[int]:
    """Copy all buckets except those for keys and members. Return the lease ids."""
    leases = set()
    for bucket in ETCD_BUCKETS:
        if bucket in (Bucket.KEY, Bucket.MEMBERS, Bucket.MEMBERS_REMOVED):
            continue
        for key, value in contents.items(bucket):
            backend.put(bucket, key, value)
            if bucket is Bucket.LEASE:
                leases.add(int.from_bytes(key, "big", signed=True))
    return leases


def _bump_revision(backend: Backend, amount: int) -> None:
    """Bump the latest revision by writing an empty record, and schedule a compaction at that revision."""
    last = backend.last(Bucket.KEY)
    before = 0 if last is None else main_of(last[0])
    latest = before + amount
    if latest > REVISION_MAX:
        raise CommandError(f"revision {before} cannot be increased by {amount}")
    log_info(
        "bumping latest revision", latest_revision=before, bump_amount=amount, new_latest_revision=latest
    )
    backend.put(Bucket.KEY, encode_revision(latest), b"")
    log_info("marking revision compacted", revision=latest)
    backend.put(Bucket.META, SCHEDULED, encode_revision(latest))
