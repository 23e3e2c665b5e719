"""Opens or creates a member's data directory, and recovers its state and Raft node from it.

After a crash, the database, the Raft snapshots and the WAL can each end at another index. The database stores
the index of its last applied entry, the *consistent index*, and the member continues from there. Data that
does not fit together is refused, because starting on it could silently lose writes.

A new member first writes a WAL with one committed configuration change for each initial member. It then
starts like a restarted member: open the backend, choose the Raft snapshot, read the WAL, create the Raft
node.
"""

import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from struct import Struct
lazy from pathlib import Path

from etcdpy.foundation.fsync import sync_name
from etcdpy.foundation.paths import is_directory, is_present, list_directory
from etcdpy.foundation.read_errors import is_unreadable
from etcdpy.foundation.systems.files import HAS_MODES, posix_files
from etcdpy.foundation.systems.locks import try_lock
from etcdpy.proto.etcdserver_pb2 import Metadata
from etcdpy.proto.raft_pb2 import Snapshot as WireSnapshot
from etcdpy.proto.version import ETCD_VERSION
from etcdpy.raft import codec as raft_codec
from etcdpy.raft.config import Config as RaftConfig
from etcdpy.raft.messages import ConfState, Entry, EntryType, HardState, Snapshot
from etcdpy.raft.raw_node import RawNode
from etcdpy.server.apply.alarms import Alarms
from etcdpy.server.apply.applier import Applier
from etcdpy.server.apply.permissions import PermissionChecks
from etcdpy.server.apply.quota import Quota
from etcdpy.server.disk.log_writer import RaftStorage, snapshot_record
from etcdpy.server.interfaces.damage import Damage
from etcdpy.server.interfaces.errors import Outvoted
from etcdpy.server.interfaces.platform import DEFAULT_LIMITS, Databases, Limits, Platform, StatePlatform
from etcdpy.server.member import member_log
from etcdpy.server.member.history_id import HISTORY_ID_NAME, HistoryId, is_request
from etcdpy.server.member.member import Identity
from etcdpy.server.member.origin import ORIGIN_NAME, RESTORED_KEY
from etcdpy.server.member.state import State
from etcdpy.server.repair.stand_in import fill_stand_in
from etcdpy.server.snapshots import STORAGE_VERSION
from etcdpy.server.startup.fence import EXEMPTIONS_NAME, FENCED_NAME, RECORD_NAME, Fence
from etcdpy.server.startup.force_flag import FORCED_NAME, RESTART_CLIENTS, REUSED_REVISIONS, ForceFlag
from etcdpy.server.startup.unfinished_recovery import unfinished_recovery
from etcdpy.state.auth import AuthStore
from etcdpy.state.cluster.bootstrap import Cluster, initial_conf_changes
from etcdpy.state.cluster.member import MemberRecord, decode_context
from etcdpy.state.cluster.membership import Membership
from etcdpy.state.cluster.v2_format import ClusterState, dump_store
from etcdpy.state.cluster.version import Version
from etcdpy.state.lease import Lessor
from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.errors import Finding
from etcdpy.state.mvcc.watch import WatchHub
from etcdpy.storage import bolt, wal
from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket, explained
from etcdpy.storage.backend.replacement import finish_replacement
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.foundation.systems.shells import SHELL
lazy from etcdpy.server.startup.advice import forced_after_removal, missing_log, way_out
lazy from etcdpy.server.startup.force_new_cluster import is_removed, new_cluster_entries, other_voters

BOOTSTRAP_TERM = 1
PRIVATE_MODE = 0o700

# The staging directory in which `etcdpyutl` builds the contents of a data directory.
STAGING_NAME = "etcdpyutl.tmp"
# A data directory may be a mount point, which cannot be renamed. So the manual prepares new data in one of
# these subdirectories, and then moves it up.
PREPARED_NAMES = ("recovered", "restored", "salvaged")

# Database key under which the member ID and cluster ID are stored.
IDENTITY_KEY = b"member"
IDENTITY_IDS = Struct(">QQ")


# Number of leading bytes needed to recognize a bbolt database.
HEAD_BYTES = 64


class DataDirectoryError(Exception):
    """The data directory cannot be used. The message gives the reason."""


class LostDatabase(DataDirectoryError):
    """The database is missing, or older than the Raft snapshot, so the log cannot bring it up to date."""


@dataclass(frozen=True, slots=True)
class Layout:
    """Paths of a member's data."""

    data_dir: Path
    wal_dir: Path

    @property
    def snap_dir(self) -> Path:
        """Directory that holds the Raft snapshots and the backend."""
        return self.data_dir / "member" / "snap"

    @property
    def backend(self) -> Path:
        """Path of the backend database file."""
        return self.snap_dir / "db"

    @property
    def lock(self) -> Path:
        """Path of the file that a running member locks. etcd does not have it."""
        return self.data_dir / "member" / "lock"


@dataclass(slots=True)
class MemberParts:
    """The recovered components of a member, which `server.runtime` assembles."""

    identity: Identity
    node: RawNode
    state: State
    storage: RaftStorage
    history_id: HistoryId
    force_flag: ForceFlag


@dataclass(frozen=True, slots=True)
class StoredCluster:
    """The cluster membership as recorded in a stopped member's database and WAL."""

    identity: Identity
    history_id: int
    other_voters: list[MemberRecord]


def layout(config: Config) -> Layout:
    """Return the paths for a configuration."""
    data_dir = config.data_dir
    return Layout(data_dir, config.wal_dir or data_dir / "member" / "wal")


def lock_data_directory(where: Layout) -> int:
    """Create and lock the data directory. The lock is held until the returned descriptor is closed.

    Raises:
        DataDirectoryError: another process uses the directory, or it is not writable.
    """
    check_is_usable(where)
    try:
        make_directories(where.snap_dir)
    except OSError as error:
        raise _inaccessible("mkdir", error) from error
    with ExitStack() as opened:
        try:
            descriptor = posix_files.open(where.lock, os.O_RDWR | os.O_CREAT, 0o600)
            opened.callback(os.close, descriptor)
            if not try_lock(descriptor, where.lock):
                raise DataDirectoryError(
                    f"cannot access data directory: {where.data_dir} is in use by another process"
                )
            finish_replacement(where.backend)
        except OSError as error:
            raise _inaccessible("open", error) from error
        opened.pop_all()
    return descriptor


def check_is_usable(where: Layout) -> None:
    """Raise DataDirectoryError if the directory belongs to a v2 proxy or holds an unfinished restore.

    After an interrupted restore or recovery, the directory looks empty. The member would start without data.
    """
    if is_directory(where.data_dir / "member") and is_directory(where.data_dir / "proxy"):
        raise DataDirectoryError("invalid datadir; both member and proxy directories exist")
    if reason := unfinished_recovery(where):
        raise DataDirectoryError(reason)
    for result in (where.data_dir / "member", where.backend):
        staging = result.with_name(STAGING_NAME)
        if is_directory(staging) and not is_present(result):
            raise DataDirectoryError(
                f"a restore or an import into {where.data_dir} has not finished. Run it again, or remove "
                f"{staging} to start without data"
            )
    if is_present(where.data_dir / "member"):
        return
    for name in PREPARED_NAMES:
        prepared = where.data_dir / name / "member"
        if is_directory(prepared):
            raise DataDirectoryError(
                f"{where.data_dir} has no member, but {name} data: move {prepared} into it, or move "
                f"{prepared.parent} away to start without data"
            )


def make_directories(path: Path) -> list[Path]:
    """Create a directory (mode 0700) and its parents. Return the new ones, parents first."""
    missing = [directory for directory in (path, *path.parents) if not is_present(directory)][::-1]
    for directory in missing:
        directory.mkdir(mode=PRIVATE_MODE, exist_ok=True)
        sync_name(directory)
    return missing


def check_data_directory(config: Config, log: Logger) -> None:
    """Warn about directories that other users can read, and reject data written by a Go member.

    Raises:
        DataDirectoryError: the directory contains a Go member's data. Nothing in it has been changed.
    """
    where = layout(config)
    for directory in filter(is_directory, (where.data_dir, where.data_dir / "member", where.snap_dir)):
        mode = directory.stat().st_mode
        if HAS_MODES and stat.S_IMODE(mode) & 0o777 != PRIVATE_MODE:
            error = (
                f'directory "{directory}" exist, but the permission is "{stat.filemode(mode)}". The '
                'recommended permission is "-rwx------" to prevent possible unprivileged access to the data'
            )
            log.warn("check file permission", error=error)
    try:
        with where.backend.open("rb") as file:
            head = file.read(HEAD_BYTES)
    except FileNotFoundError, NotADirectoryError, PermissionError:
        # A PermissionError is reported later, when the database is opened.
        return
    except OSError as failure:
        if is_unreadable(failure):  # reported as damage when it is opened
            return
        raise
    if bolt.is_database(head):
        command = f"etcdpyutl import --from={SHELL.quote(str(where.data_dir))} --data-dir=NEW_DIR"
        if config.wal_dir:
            command += f" --from-wal-dir={SHELL.quote(str(config.wal_dir))} --wal-dir=NEW_WAL_DIR"
        raise DataDirectoryError(
            f"{where.data_dir} is the data directory of a Go member. Convert it for etcdpy, then start "
            f"on the new directory: {command}"
        )


def make_files_private(config: Config, log: Logger) -> None:
    """Take away the access that all users have to a file with keys, as they may after a copy.

    The owner's and the group's permissions are the operator's choice, and so are those of the directories.
    """
    where = layout(config)
    if not HAS_MODES:
        return
    for path in (*list_directory(where.snap_dir), *list_directory(where.wal_dir, "*.wal")):
        with suppress(OSError):  # another user owns the file, or the volume has no modes
            mode = path.stat().st_mode
            if mode & stat.S_IRWXO:
                path.chmod(stat.S_IMODE(mode) & ~stat.S_IRWXO)
                log.info("removed the access of other users to a file", path=str(path))


def _inaccessible(action: str, error: OSError) -> DataDirectoryError:
    """Format a failed call like Go does: `mkdir PATH: not a directory`."""
    reason = (error.strerror or "").lower()
    return DataDirectoryError(f"cannot access data directory: {action} {error.filename}: {reason}")


def bootstrap(config: Config, log: Logger, cluster: Cluster | None, platform: Platform) -> MemberParts:
    """Open or create a member's WAL and database, and recover its state and Raft node.

    Args:
        cluster: the cluster that the member bootstraps or joins; None for a member with existing data.

    Raises:
        DataDirectoryError: the data cannot be used.
        wal.WalError: the WAL is damaged.
        BackendError: the database cannot be read.
    """
    # Open files stay locked. If an error left them open, a program that embeds the member could not start it
    # again in the same process. So they are closed unless everything succeeds.
    with ExitStack() as opened:
        parts = _open_parts(config, log, cluster, platform, opened)
        opened.pop_all()
    return parts


def _open_parts(
    config: Config, log: Logger, cluster: Cluster | None, platform: Platform, opened: ExitStack
) -> MemberParts:
    where = layout(config)
    files = platform.files
    databases = platform.databases
    limits = platform.limits
    is_new = not wal.exists(where.wal_dir, files=files)
    if is_new:
        assert cluster is not None, f"no data in {where.wal_dir}, and no cluster to found or join"
        check_no_database(where, databases)
        _create_wal(where, cluster, files, limits, is_founder=not config.is_joining)
    Fence(config, files, where.wal_dir).check()
    snapshot_files = wal.SnapshotFiles(where.snap_dir, files=files)
    snapshot_files.remove_temporary_files()
    snapshot, wal_log, recovered = _open_log(config, log, files, limits, snapshot_files)
    opened.callback(wal_log.close)
    snapshot_index = 0 if snapshot is None else snapshot.metadata.index
    identity = _identity(recovered.metadata)
    try:
        state = _open_state(config, platform, identity, snapshot_index)
    except (BackendCorrupt, LostDatabase) as error:
        state = _stand_in_state(config, platform, snapshot, recovered, error)
        member_log.found_damage(log, state.damage.findings[0])
    backend = state.backend
    opened.callback(backend.abandon)
    _check_version(state)
    is_alone = state.membership.conf_state().voters == [identity.member_id]
    if is_alone or config.force_new_cluster:
        _check_log_end(wal_log, backend, where)
    if config.force_new_cluster and not is_new:
        _force_new_cluster(config, identity, state, wal_log, recovered)
        log.warn("forced a new single-member cluster", **{"local-member-id": f"{identity.member_id:x}"})
        log.warn(REUSED_REVISIONS, remedy=RESTART_CLIENTS)
        wal_log.close()
        snapshot, wal_log, recovered = _open_log(config, log, files, limits, snapshot_files)
        opened.callback(wal_log.close)
    # Members that start with `--join` take a term above the bootstrap term as the sign of an existing
    # cluster. A campaign without pre-vote would raise this member's term, and mislead the other founders. So
    # pre-vote is forced while it is still in the bootstrap term.
    is_unused = recovered.hard_state is not None and recovered.hard_state.term == BOOTSTRAP_TERM
    raft_config = RaftConfig(
        id=identity.member_id,
        election_ticks=config.election_ticks,
        randrange=platform.randrange,
        pre_vote=config.pre_vote or (bool(config.join) and is_unused),
        message_bytes_max=limits.message_bytes_max,
        inflight_messages_max=limits.inflight_messages_max,
        committed_bytes_max=limits.message_bytes_max,
        has_compacted_entries=config.snapshot_count >= limits.catch_up_snapshot_count_min
        and config.snapshot_catchup_entries >= limits.catch_up_entries_min,
    )
    node = _recovered_node(raft_config, snapshot, recovered, state)
    log.info(
        "created member" if is_new else "recovered member",
        local_member_id=f"{identity.member_id:x}",
        cluster_id=f"{identity.cluster_id:x}",
        snapshot_index=snapshot_index,
        commit_index=node.commit,
        consistent_index=backend.consistent_index,
    )
    storage = RaftStorage(
        wal_log, snapshot_files, snapshots_max=config.max_snapshots, first_snapshot_index=snapshot_index
    )
    history_id = _open_history_id(where, files, log, snapshot, recovered, backend)
    force_flag = ForceFlag(config, files, where.wal_dir, log)
    return MemberParts(identity, node, state, storage, history_id, force_flag)


def _open_state(config: Config, platform: Platform, identity: Identity, snapshot_index: int) -> State:
    """Open the database and load the state. Raises BackendCorrupt and LostDatabase."""
    backend = _open_backend_at(platform.databases, snapshot_index, identity, layout(config))
    try:
        with explained(backend.path):
            backend.check_buckets()
            _check_identity(identity, backend, layout(config))
            if backend.get(Bucket.META, STORAGE_VERSION) is not None:
                # Left by `etcdpyutl migrate` or an etcd snapshot. A member uses the cluster version instead.
                backend.delete(Bucket.META, STORAGE_VERSION)
            return build_state(config, backend, platform)
    except BaseException:
        backend.abandon()
        raise


def _stand_in_state(
    config: Config,
    platform: Platform,
    snapshot: WireSnapshot | None,
    recovered: wal.Recovered,
    error: Exception,
) -> State:
    """Return an empty placeholder state for a member whose database is unusable.

    The member runs with it until a peer has sent its database.
    If no peer can repair this member, raise `error` with advice.
    """
    is_alone: bool | None = True  # --force-new-cluster removes all peers, so none can repair it
    if not config.force_new_cluster:
        backend = platform.databases.open_stand_in()
        membership = fill_stand_in(backend, snapshot, recovered, config.max_learners)
        voters = membership.conf_state().voters
        is_alone = voters == [_identity(recovered.metadata).member_id] if voters else None
        if config.auto_maintenance and len(membership) > 1:
            state = build_state(config, backend, platform)
            state.damage.add(Finding(str(error)))
            state.damage.lose_file()
            backend.stop_writing()
            return state
        backend.abandon()
    is_lost = isinstance(error, LostDatabase)
    advice = way_out(config.data_dir, config.wal_dir, is_alone=is_alone, has_database=not is_lost)
    raise (LostDatabase if is_lost else BackendCorrupt)(f"{error}. {advice}") from error


def read_cluster(config: Config, log: Logger, files: wal.Files, databases: Databases) -> StoredCluster:
    """Read the cluster membership from a member's WAL and database. See `bootstrap` for the errors."""
    where = layout(config)
    snapshot_files = wal.SnapshotFiles(where.snap_dir, files=files)
    snapshot, wal_log, recovered = _open_log(config, log, files, DEFAULT_LIMITS, snapshot_files)
    wal_log.close()
    snapshot_index = 0 if snapshot is None else snapshot.metadata.index
    identity = _identity(recovered.metadata)
    backend = _open_backend_at(databases, snapshot_index, identity, where)
    try:
        history_id = _open_history_id(where, files, log, snapshot, recovered, backend)
        voters = other_voters(
            identity.member_id,
            Membership(backend, learners_max=config.max_learners),
            backend.consistent_index,
            0 if recovered.hard_state is None else recovered.hard_state.commit,
            recovered.entries,
        )
    finally:
        backend.abandon()
    return StoredCluster(identity, history_id.value, voters)


def _open_history_id(
    where: Layout,
    files: wal.Files,
    log: Logger,
    snapshot: WireSnapshot | None,
    recovered: wal.Recovered,
    backend: Backend,
) -> HistoryId:
    """Load the history ID and the origin, and decide whether the ID can still be derived.

    Clusters with the same flags have the same cluster ID. The *history ID* tells them apart, and is a digest
    of the first request in the log. So it can be derived only if provably no request has been applied yet.
    The *origin* is a digest of restored data, and serves until there is a history ID.
    """
    index = 0 if snapshot is None else snapshot.metadata.index
    term = 0 if snapshot is None else snapshot.metadata.term
    history_id = HistoryId(files, where.wal_dir, log, index)
    # The log can show the first request only if it begins at the bootstrap or at a restore. The bootstrap
    # term has no leader, so a snapshot in that term is a restore's. A later one may hide that request.
    if term > BOOTSTRAP_TERM:
        return history_id

    def entries() -> Iterator[Entry]:
        return (raft_codec.decode_entries([encoded])[0] for encoded in recovered.encoded)

    history_id.verify(entries())
    restored_voters = 0 if snapshot is None else len(snapshot.metadata.conf_state.voters)
    history_id.verify_origin(restored_voters, _origin_of(backend), has_entries=bool(recovered.encoded))
    for entry in entries():
        if entry.index > backend.consistent_index or is_request(entry):
            break
        index = entry.index
        term = entry.term
    # If these differ, the database has applied either a request or entries that are missing from the WAL. The
    # missing entries may have been requests.
    history_id.is_deriving = (index, term) == (backend.consistent_index, backend.consistent_term)
    return history_id


def _origin_of(backend: Backend) -> int | None:
    """Return the origin that a restore has noted in the database, or 0. Return None for a stand-in."""
    if backend.failure is not None:
        return None
    return int.from_bytes(backend.get(Bucket.IDENTITY, RESTORED_KEY) or b"", "big")


def check_no_database(where: Layout, databases: Databases) -> None:
    """Reject a database without a WAL. The entries of a new WAL would be treated as already applied."""
    if databases.is_empty:
        return
    backend = databases.open()
    index = backend.consistent_index
    backend.abandon()
    if index:
        problem = f"{where.backend} is at index {index}, but there is no log in {where.wal_dir}"
        raise DataDirectoryError(f"{problem}: {missing_log(where.data_dir, where.wal_dir)}")


def _check_version(state: State) -> None:
    """Reject data from a newer cluster version, because this release might misinterpret it."""
    own = Version.parse(ETCD_VERSION)
    found = state.membership.cluster_version
    if found is not None and state.membership.is_too_new:
        raise DataDirectoryError(
            "invalid downgrade; server version is lower than determined cluster version "
            f"({own.short}, {found.short})"
        )


def has_data(config: Config) -> bool:
    """Return whether the member has been started before."""
    return wal.exists(layout(config).wal_dir)


def has_restored_log(config: Config) -> bool:
    """Return whether the data directory has a log that the start may move to `--wal-dir`."""
    return config.wal_dir is not None and is_present(config.data_dir / "member" / "wal" / ORIGIN_NAME)


def _open_backend_at(databases: Databases, snapshot_index: int, identity: Identity, where: Layout) -> Backend:
    """Open the database. If it is older than the Raft snapshot, install the received database first."""
    try:
        backend = databases.open()
    except BackendCorrupt as damage:
        try:  # the member may have stopped while a snapshot was replacing the damaged database
            databases.install(snapshot_index)
        except FileNotFoundError:
            databases.clean()
            raise damage from None
        backend = databases.open()
    if backend.consistent_index < snapshot_index:
        index = backend.consistent_index
        # A database from a recovery has a low index, so it looks outdated if the WAL is still the one from
        # before the recovery. A repair would then replace the recovered data. So first check that the
        # database and the WAL have the same member and cluster IDs.
        with suppress(BackendCorrupt):
            if _origin_of(backend):
                _check_identity(identity, backend, where)
        backend.abandon()
        try:
            databases.install(snapshot_index)
        except FileNotFoundError as error:
            databases.clean()
            raise LostDatabase(
                "failed to recover v3 backend from snapshot: failed to find database snapshot file; the "
                f"backend is at index {index}, before the raft snapshot at {snapshot_index}: {error}"
            ) from error
        backend = databases.open()
    try:
        databases.clean()
    except OSError:
        backend.abandon()
        raise
    return backend


def build_state(
    config: Config, backend: Backend, platform: StatePlatform, replaced: State | None = None
) -> State:
    """Build the state on top of a backend, taking over the watchers and counters of `replaced`."""
    store_metrics = None if replaced is None else replaced.store.metrics
    rows_max = platform.scheduler.rows_max
    store = Store(backend, metrics=store_metrics, rows_max=rows_max, segment_keys_max=2 * rows_max)
    if replaced is None:
        hub = WatchHub(store, progress_interval_s=config.watch_progress_notify_interval_s)
    else:
        hub = replaced.hub
        if store.revision < replaced.store.revision or replaced.damage.is_disputed:
            # The old state was ahead of its replacement or differed from a peer's, so watchers may have
            # received wrong events.
            hub.end_all(Outvoted())
        hub.restore(store)
    lessor = Lessor(
        backend,
        config.lease_ttl_min_s,
        checkpoint_interval_s=platform.limits.checkpoint_interval_s,
        metrics=None if replaced is None else replaced.lessor.metrics,
        rows_max=platform.scheduler.rows_max,
    )
    lessor.load(store.attached_leases(), None if replaced is None else replaced.lessor)
    # At startup, load all leases now, since nothing else is waiting. After a snapshot, `CommittedEntries`
    # loads the rest in steps.
    while lessor.load_some() and replaced is None:
        pass
    alarms = Alarms(backend)
    membership = Membership(backend, learners_max=config.max_learners)
    quota = Quota(config.quota_backend_bytes, lambda: backend.quota_bytes)
    extension = platform.extension(backend, membership, None if replaced is None else replaced.extension)
    old_auth = None if replaced is None else replaced.auth
    auth = AuthStore(backend, platform.tokens, bcrypt_cost=config.bcrypt_cost, replaced=old_auth)
    permissions = PermissionChecks(auth, lessor, store)
    applier = Applier(
        store,
        hub,
        lessor,
        alarms,
        membership,
        quota,
        extension,
        auth,
        permissions,
        stores_checkpoints=config.features["LeaseCheckpointPersist"],
    )
    return State(
        backend,
        store,
        hub,
        lessor,
        alarms,
        membership,
        quota,
        applier,
        extension,
        auth,
        permissions,
        Damage(),
    )


def _force_new_cluster(
    config: Config, identity: Identity, state: State, log: wal.Log, recovered: wal.Recovered
) -> None:
    if recovered.hard_state is None:
        raise DataDirectoryError(
            f"{log.directory} has no entries: there is nothing to make a new cluster from"
        )
    if is_removed(identity.member_id, state.membership, recovered.entries):
        raise DataDirectoryError(forced_after_removal(config.data_dir, config.wal_dir))
    entries, hard_state = new_cluster_entries(
        identity.member_id,
        [str(url) for url in config.initial_advertise_peer_urls],
        state.membership,
        state.backend.consistent_index,
        recovered.hard_state,
        recovered.entries,
        log.last_index,
    )
    encoded = [(entry.index, raft_codec.encode_entry(entry)) for entry in entries]
    log.append(encoded, raft_codec.encode_hard_state(hard_state), sync=True)


def _create_wal(
    where: Layout, cluster: Cluster, files: wal.Files, limits: Limits, *, is_founder: bool
) -> None:
    """Create a new member's WAL. A founding member's WAL lists the initial members.

    The WAL and its entries are created atomically. Otherwise a crash in between would leave a member with a
    cluster ID but no member list. That list may have come from DNS or a discovery service.
    """
    forget_log(where, files)
    metadata = Metadata(NodeID=cluster.local.id, ClusterID=cluster.id).SerializeToString()
    entries = first_entries(cluster) if is_founder else []
    state = raft_codec.encode_hard_state(HardState(BOOTSTRAP_TERM, 0, len(entries))) if entries else None
    wal.Log.create(
        where.wal_dir, metadata, entries, state, segment_bytes=limits.segment_bytes, files=files
    ).close()


def forget_log(where: Layout, files: wal.Files) -> None:
    """Remove the files that describe an earlier WAL. They are left over if only its segments were deleted."""
    for name in (HISTORY_ID_NAME, ORIGIN_NAME, FORCED_NAME, FENCED_NAME, RECORD_NAME, EXEMPTIONS_NAME):
        wal.remove_file(files, where.wal_dir / name)


def first_entries(cluster: Cluster) -> list[tuple[int, bytes]]:
    """Return a committed configuration change for each initial member.

    All founding members write the same entries.
    """
    entries = []
    for index, change in enumerate(initial_conf_changes(cluster.members), start=1):
        data = raft_codec.encode_conf_change(change)
        entry = Entry(BOOTSTRAP_TERM, index, EntryType.CONF_CHANGE, data)
        entries.append((index, raft_codec.encode_entry(entry)))
    return entries


def _open_log(
    config: Config, log: Logger, files: wal.Files, limits: Limits, snapshots: wal.SnapshotFiles
) -> tuple[WireSnapshot | None, wal.Log, wal.Recovered]:
    """Open the WAL at the newest committed snapshot. The WAL is read only once."""
    wal_dir = layout(config).wal_dir

    def open_at(record: wal.SnapshotRecord) -> tuple[wal.Log, wal.Recovered]:
        with snapshots.naming_skipped_file():
            wal_log, recovered = wal.Log.open(
                wal_dir, record, segment_bytes=limits.segment_bytes, segments_max=config.max_wals, files=files
            )
        if (tail := recovered.discarded) is not None:
            log.warn(
                "discarded a torn write at the end of the log",
                path=str(tail.path),
                offset=tail.offset,
                size_bytes=tail.size_bytes,
                last_index=wal_log.last_index,
                copy=str(tail.copy),
            )
        return wal_log, recovered

    for snapshot in snapshots.valid_snapshots():
        try:
            wal_log, recovered = open_at(snapshot_record(snapshot))
        except wal.MissingSnapshotRecord:
            continue
        if recovered.hard_state is not None and recovered.hard_state.commit >= snapshot.metadata.index:
            return snapshot, wal_log, recovered
        wal_log.close()
    wal_log, recovered = open_at(wal.SnapshotRecord(0, 0, None))
    try:
        restored = restored_snapshot(recovered)
    except BaseException:
        wal_log.close()
        raise
    if restored is None:
        return None, wal_log, recovered
    wal_log.close()
    return (restored, *open_at(snapshot_record(restored)))


def restored_snapshot(recovered: wal.Recovered) -> WireSnapshot | None:
    """Rebuild a restore's snapshot from a log that was read from its beginning. None if it has no restore.

    A restored member's log begins with entries that only add the members, and a snapshot stands for the data.
    If the snapshot's file is lost, those entries look like the whole history. This member, and those that it
    sends them to, would then lack the restored data.
    """
    record = recovered.next_snapshot
    state = recovered.hard_state
    if record is None or record.term != BOOTSTRAP_TERM or state is None or state.commit < record.index:
        return None
    entries = raft_codec.decode_entries(recovered.encoded[: record.index])
    changes = (raft_codec.decode_conf_change(entry.data) for entry in entries if entry.type)
    members = {change.node_id: decode_context(change.context).member for change in changes}
    head = Snapshot(
        record.index, record.term, ConfState(voters=sorted(members)), dump_store(ClusterState(members))
    )
    return WireSnapshot.FromString(raft_codec.encode_snapshot(head))


def _check_identity(identity: Identity, backend: Backend, where: Layout) -> None:
    """Check that the database and WAL belong to the same member. Store the IDs in a new database."""
    ids = (identity.member_id, identity.cluster_id)
    stored = backend.get(Bucket.IDENTITY, IDENTITY_KEY)
    if stored is None:
        backend.put(Bucket.IDENTITY, IDENTITY_KEY, IDENTITY_IDS.pack(*ids))
        return
    stored_ids = IDENTITY_IDS.unpack(stored) if len(stored) == IDENTITY_IDS.size else (0, 0)
    if stored_ids != ids:
        backend.abandon()
        raise DataDirectoryError(
            f"{backend.path} is the database of member {stored_ids[0]:x} of cluster {stored_ids[1]:x}, but "
            f"the log in {where.wal_dir} is that of member {ids[0]:x} of cluster {ids[1]:x}: use a "
            "data directory and a WAL directory of the same member. Otherwise this data cannot be used. "
            + way_out(where.data_dir, where.wal_dir, is_alone=None)
        )


def _check_log_end(log: wal.Log, backend: Backend, where: Layout) -> None:
    """Check that a single-member cluster's WAL contains every entry that the database has applied.

    In a larger cluster, the database is allowed to be ahead of an unsynced WAL, because the other members
    have the missing entries. etcd only checks this with --force-new-cluster; without that flag, a single etcd
    member in this state starts but never completes a write.
    """
    applied = backend.consistent_index
    last = log.last_index
    if applied > last:
        raise DataDirectoryError(
            f"adjusted commit index {applied} exceeds the last WAL entry index {last}: {log.directory} has "
            f"lost entries that {backend.path} contains, or is another member's. "
            + way_out(where.data_dir, where.wal_dir, is_alone=True)
        )


def _identity(metadata: bytes) -> Identity:
    parsed = Metadata.FromString(metadata)
    return Identity(parsed.NodeID, parsed.ClusterID)


def _recovered_node(
    raft_config: RaftConfig, snapshot: WireSnapshot | None, recovered: wal.Recovered, state: State
) -> RawNode:
    """Return a Raft node that resumes after the last entry applied to the backend.

    That entry may be newer than the snapshot, so the node's configuration comes from the recovered
    membership.
    """
    saved = recovered.hard_state
    applied = state.backend.consistent_index
    return RawNode(
        raft_config,
        hard_state=HardState() if saved is None else HardState(saved.term, saved.vote, saved.commit),
        snapshot=None if snapshot is None else raft_codec.snapshot_from_pb(snapshot),
        entries=raft_codec.decode_entries(recovered.encoded),
        applied=applied,
        conf_state=state.membership.conf_state() if applied else None,
    )
