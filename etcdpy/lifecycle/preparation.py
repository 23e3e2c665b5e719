"""The steps of a start that come before the member is created. `steps` has their order.

They refuse wrong settings before anything is stored, and find the cluster of a member without data.
"""

import asyncio
from dataclasses import replace

from etcdpy.api.listen_urls import check_listen_urls
from etcdpy.api.peer.initial_cluster import find_cluster
from etcdpy.api.peer.port import local_address_of
from etcdpy.config.harms import judge_start
from etcdpy.config.image_variables import check_password
from etcdpy.config.ineffective import find_ineffective
from etcdpy.config.logs.logger import Logger
from etcdpy.config.validation import check_system, missing_tracing_error
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.slow_checksums import has_slow_checksums, slow_checksums_warning
from etcdpy.operations.fencing.first_start import check_set_aside
from etcdpy.raft.errors import MalformedMessage
from etcdpy.server.interfaces.extension import CorruptExtension
from etcdpy.server.interfaces.platform import MemberLoop
from etcdpy.server.report import startup_settings
from etcdpy.server.startup import bootstrap, force_flag
from etcdpy.server.startup.databases import DatabaseFiles
from etcdpy.server.startup.fence import Fence
from etcdpy.server.tasks.corruption_check import DataInconsistent
from etcdpy.state.auth import AuthError
from etcdpy.state.cluster.bootstrap import BootstrapError, Cluster
from etcdpy.state.cluster.membership import CorruptMembership
from etcdpy.storage import wal
from etcdpy.storage.backend import BackendError, explained
from etcdpy.storage.wal import WalError
lazy from etcdpy.api.peer.tls import PeerTls
lazy from etcdpy.api.rpc.port.tls import ServerTls
lazy from etcdpy.config.settings import Config
lazy from etcdpy.net.srv_records import SrvResolver
lazy from etcdpy.net.tls.member_files import check_own_chains
lazy from etcdpy.net.tls.verifier import now
lazy from etcdpy.operations.backup.archiver.service import Backup
lazy from etcdpy.operations.join.archive_check import check_bootstrap
lazy from etcdpy.operations.join.decision import Found
lazy from etcdpy.operations.join.force_check import check_force
lazy from etcdpy.operations.join.joiner import find_place
lazy from etcdpy.operations.tracing.tracing import Tracing
lazy from etcdpy.server.startup.restored_log import move_restored_log


class StartFailed(Exception):
    """A member cannot start with the requested settings."""


# Startup errors that are logged as a single line. Any other exception is a bug and prints a traceback.
StartError = (
    bootstrap.DataDirectoryError,
    BootstrapError,
    ConfigError,
    WalError,
    MalformedMessage,
    BackendError,
    CorruptMembership,
    CorruptExtension,
    AuthError,
    DataInconsistent,
    StartFailed,
    OSError,
)


def check_settings(config: Config, root_password: str) -> None:
    """Raise the errors that do not depend on the member's data, before its directory is created."""
    check_system(config)
    judge_start(config, has_data=True, has_password=bool(root_password))
    if config.cert_file or config.client_cert_file or config.has_peer_tls:
        check_own_chains(config, now())
    check_password(root_password)


def open_tracing(config: Config) -> Tracing:
    """Set up the export of spans. Raises StartFailed if a package is missing or a setting is wrong."""
    try:
        return Tracing(config)
    except ModuleNotFoundError as error:
        raise StartFailed(missing_tracing_error()) from error
    except Exception as error:  # OpenTelemetry's errors about its variables have no common type
        raise StartFailed(f"cannot set up distributed tracing: {error}") from error


def warn_about_settings(config: Config, log: Logger) -> None:
    """Warn about slow checksums, and about settings that have no effect."""
    if has_slow_checksums():
        log.warn(slow_checksums_warning())
    for warning in find_ineffective(config):
        log.warn(warning)


def prepare_files(config: Config, log: Logger) -> None:
    """Move the log of a restore into `--wal-dir`, and make the data files private."""
    if config.wal_dir:
        move_restored_log(bootstrap.layout(config), _database_files(config, log), log)
    bootstrap.make_files_private(config, log)


def log_settings(config: Config, log: Logger, *, has_data: bool) -> None:
    """Log etcd's first line of a start, which lists the settings."""
    local_address = local_address_of(config) if config.features["SetMemberLocalAddr"] else None
    fields = startup_settings.settings(config, is_initialized=has_data, local_address=local_address)
    log.info("starting an etcd server", **fields)


async def check_first_start(config: Config, log: Logger) -> None:
    """Try the settings of a member without data, and raise the error that would stop it later.

    A new member stores IDs that derive from its flags, and discovery and `--join` register it elsewhere.
    If it failed after that, a start with corrected flags would keep the old IDs and stay out of its cluster.
    """
    if config.force_new_cluster:
        log.warn("--force-new-cluster has no effect without data", data_dir=str(config.data_dir))
    where = bootstrap.layout(config)
    with explained(where.backend):
        bootstrap.check_no_database(where, _database_files(config, log))
    check_set_aside(config, log)
    config.create_tokens()
    # `ServerTls` may generate a certificate for the listen addresses, which later starts reuse. A wrong
    # address would stay in it, so the addresses are checked first.
    await check_listen_urls(config)
    urls = (*config.listen_client_urls, *config.listen_client_http_urls, *config.listen_metrics_urls)
    if any(url.is_secure for url in urls):
        ServerTls(config, Logger.silent())  # the listeners log the warnings


async def check_forced_start(config: Config, log: Logger, tls: PeerTls | None) -> bool:
    """Return whether this start may give up writes, because `--force-new-cluster` is new or removes voters.

    Raises BootstrapError if a leftover flag would remove a running voter.
    """
    where = bootstrap.layout(config)
    files = wal.RealFiles(unsafe_no_fsync=config.unsafe_no_fsync)
    # A fenced member may not start with this flag. Fail now, before `check_force` waits for the other voters.
    Fence(config, files, where.wal_dir).check()
    if not force_flag.is_repeated(config, files, where.wal_dir):
        return True
    with explained(where.backend):
        stored = bootstrap.read_cluster(config, log, files, _database_files(config, log))
    await check_force(config, log, tls, stored)
    return bool(stored.other_voters)


async def choose_cluster(
    config: Config,
    log: Logger,
    tls: PeerTls | None,
    srv: SrvResolver | None,
    root_password: str,
    backup: Backup | None,
) -> tuple[Config, Cluster]:
    """Return the cluster that a member without data creates or joins, and the settings that it runs with.

    With `--join` or discovery, this waits until there is such a cluster.
    """
    find_data = backup.find_data if backup is not None and config.refuse_empty_bootstrap else None
    if not config.join:
        cluster = await find_cluster(config, log, tls, srv)
        if find_data is not None and not config.is_joining:
            await check_bootstrap(config, log, tls, cluster, find_data)
        return config, cluster
    place = await find_place(config, log, tls, root_password, find_data)
    if isinstance(place, Found):  # this member creates the cluster, which therefore has no users
        judge_start(config, has_data=False, has_password=bool(root_password), has_login=False)
        return config, place.cluster
    return replace(config, initial_cluster_state="existing"), place.cluster


def _database_files(config: Config, log: Logger) -> DatabaseFiles:
    """Return a `DatabaseFiles` for a step that reads the database before the member exists."""
    loop = MemberLoop(asyncio.get_running_loop())
    return DatabaseFiles(config, bootstrap.layout(config).backend, loop.call_from_thread, log)
