"""The order in which a member starts and stops."""

import asyncio
import os
import random
import time
from collections.abc import Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from typing import Any

from etcdpy.api.callbacks import result_of
from etcdpy.api.listen_urls import check_listen_urls
from etcdpy.api.peer.initial_cluster import find_cluster
from etcdpy.api.peer.local_member import LocalMemberAdapter
from etcdpy.api.peer.port import PeerPort, local_address_of
from etcdpy.api.peer.startup import Startup
from etcdpy.api.rpc.port.member_port import member_listeners
from etcdpy.api.v2.extension import V2Extension
from etcdpy.config.harms import judge_start
from etcdpy.config.image_variables import check_password
from etcdpy.config.ineffective import find_ineffective
from etcdpy.config.logs.logger import Logger
from etcdpy.config.validation import check_system, missing_tracing_error
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.metrics.process import process_families
from etcdpy.foundation.slow_checksums import has_slow_checksums, slow_checksums_warning
from etcdpy.operations import root_user
from etcdpy.operations.console.console import Console, routes_when_off
from etcdpy.operations.fencing.first_start import check_set_aside
from etcdpy.operations.fencing.guard import Guard
from etcdpy.raft.errors import MalformedMessage
from etcdpy.server.background.corruption_check import DataInconsistent
from etcdpy.server.background.tasks import TaskHooks
from etcdpy.server.base.errors import PermanentlyRemoved
from etcdpy.server.base.extension import CorruptExtension
from etcdpy.server.base.platform import MemberLoop, Platform, ThreadWorker
from etcdpy.server.base.scheduler import Scheduler
from etcdpy.server.disk.kernel_sync import open_kernel_sync
from etcdpy.server.disk.log_writer import LogWriter
from etcdpy.server.process.processors import processor_count
from etcdpy.server.report import backup_settings
from etcdpy.server.report import startup_settings as config_report
from etcdpy.server.report.metric_names import single
from etcdpy.server.report.metrics import member_families
from etcdpy.server.report.raft_status import raft_status
from etcdpy.server.runtime import NS_PER_S, Runtime
from etcdpy.server.startup import bootstrap, force_flag
from etcdpy.server.startup.databases import DatabaseFiles
from etcdpy.server.startup.fence import Fence
from etcdpy.server.startup.restored_log import move_restored_log
from etcdpy.state.auth import AuthError
from etcdpy.state.cluster.bootstrap import BootstrapError, Cluster
from etcdpy.state.cluster.membership import CorruptMembership
from etcdpy.state.cluster.urls import parse_urls
from etcdpy.storage import wal
from etcdpy.storage.backend import BackendCorrupt, BackendError, BackendFull, explained
from etcdpy.storage.wal import WalError
lazy from etcdpy.api.peer.tls import PeerTls
lazy from etcdpy.api.rpc.port.listeners import Listeners
lazy from etcdpy.api.rpc.port.tls import ServerTls
lazy from etcdpy.api.v2.http.keys import V2Api
lazy from etcdpy.api.v2.raft_statistics import Statistics
lazy from etcdpy.config.settings import Config
lazy from etcdpy.foundation.metrics import Family
lazy from etcdpy.net.http1.messages import Handler
lazy from etcdpy.net.srv_records import SrvResolver
lazy from etcdpy.net.tls.member_files import check_own_chains
lazy from etcdpy.net.tls.verifier import now
lazy from etcdpy.operations.audit.audit import Audit
lazy from etcdpy.operations.backup.archiver.service import Backup
lazy from etcdpy.operations.doctor.member_certificates import MemberCertificates
lazy from etcdpy.operations.join.archive_check import FindData, check_bootstrap
lazy from etcdpy.operations.join.decision import Found
lazy from etcdpy.operations.join.force_check import check_force
lazy from etcdpy.operations.join.joiner import find_place, promote
lazy from etcdpy.operations.join.login_check import CHECK_INTERVAL_S, LoginCheck
lazy from etcdpy.operations.join.lost_vote import forget_vote, wants_vote
lazy from etcdpy.operations.tracing.tracing import Tracing
lazy from etcdpy.server.base.proposals import Result

# Password hashing uses one thread per available CPU, up to this limit (about 600 logins per second).
LOGIN_THREADS_MAX = 32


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


class Server:
    """A running member with its listeners. Created by `start`.

    Attributes:
        member: the `Member` instance.
        client_urls: the URLs of the client listeners, with the ports that were actually bound.
        failed: a future that resolves with the error when the member cannot continue.
        backup: the continuous backup, if `--backup-url` is set.
        peers: the peer listener and the connections to other members.
    """

    def __init__(
        self, config: Config, log: Logger, cluster: Cluster | None, tls: PeerTls | None = None
    ) -> None:
        self.config = config
        self.log = log
        self._loop = asyncio.get_running_loop()
        self.failed: asyncio.Future[Exception] = self._loop.create_future()
        loop = MemberLoop(self._loop)
        login_threads = min(processor_count(), LOGIN_THREADS_MAX)
        self._logins_pool = ThreadPoolExecutor(login_threads, "login")
        databases = DatabaseFiles(config, bootstrap.layout(config).backend, loop.call_from_thread, log)
        platform = Platform(
            loop=loop,
            clock=time.monotonic,
            unix_ns=time.time_ns,
            randrange=random.SystemRandom().randrange,
            files=wal.RealFiles(unsafe_no_fsync=config.unsafe_no_fsync),
            databases=databases,
            tokens=config.create_tokens(),
            worker=ThreadWorker(loop),
            login_worker=ThreadWorker(loop, self._logins_pool),
            login_threads=login_threads,
            scheduler=Scheduler(self._loop.call_soon),
            extension=V2Extension,
        )
        with explained(databases.path):
            runtime = Runtime(config, log, cluster, platform, self._fail)
        self._runtime = runtime
        self._platform = platform
        self.member = runtime.member
        try:
            self._disk = self._open_log_writer(loop)
        except BaseException:  # no descriptor or thread is left
            runtime.storage.close()
            self.member.state.backend.abandon()
            raise
        host = LocalMemberAdapter(runtime, databases.received)
        self.peers = PeerPort(host, self.member, log, tls)
        transport = self.peers.transport
        self._guard = Guard(runtime, platform.files, transport.client)
        transport.guard = self._guard
        # These statistics are only used by `/v2/stats`.
        statistics = Statistics(self.member, transport, time.time_ns) if config.enable_v2 else None
        host.observer = statistics
        self._startup = Startup(runtime, self.peers, cluster, self.failed)
        hooks = TaskHooks(on_published=self._startup.on_published, on_lease_expired=self._on_lease_expired)
        runtime.connect(self._disk, statistics or transport, self.peers, hooks)
        self.api = runtime.api
        self._console = (
            Console(config, self.api, time.time_ns, self._metric_families) if config.has_console else None
        )
        self._statistics = statistics
        self._audit: Audit | None = None
        self.backup: Backup | None = None
        self._lost_protections = list(backup_settings.lost_protections(config, self.member.state.backend))
        for flag in self._lost_protections:
            log.warn(backup_settings.WARNINGS[flag])
        self._certificates = _member_certificates(config)
        self.lock = -1
        self.root_password = ""
        self.is_newly_forced = False
        self._login_check: LoginCheck | None = None
        self._listeners: Listeners | None = None
        self._tracing: Tracing | None = None

    def _open_log_writer(self, loop: MemberLoop) -> LogWriter:
        if self.config.unsafe_no_fsync:
            return LogWriter(loop.call_from_thread, skips_syncs=True)
        kernel = open_kernel_sync(loop.add_reader, self._loop.remove_reader)
        return LogWriter(loop.call_from_thread, kernel=kernel)

    @property
    def client_urls(self) -> list[str]:
        """URLs of the client listeners."""
        return [] if self._listeners is None else self._listeners.urls

    def attach_backup(self, backup: Backup) -> None:
        """Enable continuous backup of the changes that the member applies. Call this before `serve`."""
        backup.attach(self._runtime, self._platform)
        self.backup = backup

    def attach_audit(self, audit: Audit) -> None:
        """Record requests in an audit log, which `stop` closes. Call this before `serve`."""
        self._audit = audit

    def _reopen_audit_log(self) -> None:
        if self._audit is not None:
            self._audit.reopen()

    def _on_lease_expired(self, lease_id: int, result: Result) -> None:
        if self._audit is not None:
            self._audit.lease_expired(lease_id, result)

    def _routes(self) -> dict[str, Handler]:
        """Return the optional HTTP endpoints of the client port."""
        routes: dict[str, Handler] = {}
        if self._statistics is not None:
            observer = None if self._audit is None else self._audit.v2
            routes |= V2Api(self.api, self._statistics, observer).routes()
        routes |= routes_when_off() if self._console is None else self._console.routes()
        return routes

    async def serve(self) -> None:
        """Start the member, wait until it has published its attributes, then answer clients."""
        if self.config.enable_distributed_tracing:
            self._tracing = _open_tracing(self.config)
            self._tracing.attach(self.api)
        self._listeners = member_listeners(
            self.config,
            self.api,
            self.log,
            families=self._metric_families,
            raft_status=lambda: raft_status(self.member.node),
            routes=self._routes(),
            awaited_voters=self.peers.rollout.awaited_voters,
            methods=() if self.backup is None else self.backup.methods,
            tracing=self._tracing,
            observe=None if self._audit is None else self._audit.observer(self.api),
            is_newly_forced=self.is_newly_forced,
        )
        self._runtime.raft_loop.on_turn_end = self._listeners.port.flush_queue.flush
        self._listeners.port.recent_pause_s = self._runtime.raft_loop.pauses.recent_s
        self._runtime.ticker.riders += [self._listeners.periodic, self.peers.transport.periodic]
        await self._listeners.bind()
        await self.peers.bind(self.config.listen_peer_urls)
        if any(url.port == 0 for url in self.config.advertise_client_urls):
            self.config.advertise_client_urls = parse_urls(self._listeners.urls)
        await self._startup.prepare_raft()
        if self.failed.done():
            return
        await self._guard.check_start(None if self.backup is None else self.backup.read_revisions)
        self._startup.start_raft()
        self._guard.start(self._listeners.refuse_clients)
        await self._listeners.start_metrics()
        for url in self._listeners.metrics_urls:
            self.log.info("serving metrics", address=url)
        self.log.info(
            "now serving peer/client/metrics",
            local_member_id=f"{self.member.member_id:x}",
            initial_advertise_peer_urls=self.config.initial_advertise_peer_urls,
            listen_peer_urls=self.config.listen_peer_urls,
            advertise_client_urls=self.config.advertise_client_urls,
            listen_client_urls=self.config.listen_client_urls,
            listen_metrics_urls=self.config.listen_metrics_urls,
        )
        await self._startup.wait_until_published()
        if not self.failed.done():
            self._guard.confirm_joined()
        if not self.root_password and not self.failed.done():
            await self._unless_failed(root_user.require_login(self.member))
        if self.config.join and not self.failed.done():
            await self._become_voter()
        if self.root_password and not self.failed.done():
            await self._unless_failed(root_user.enable_authentication(self.member, self.root_password))
        if self.failed.done():
            return
        if self.config.join:
            self._login_check = LoginCheck(self.member, self.root_password)
            self._login_check.check()
            self._listeners.every(CHECK_INTERVAL_S, self._login_check.check)
        await self._listeners.start()
        if self._console is not None:
            self._console.start(self._listeners)
        self.log.info("ready to serve client requests")
        self._report_client_traffic(self._listeners)

    def _report_client_traffic(self, listeners: Listeners) -> None:
        traffic = "grpc" if listeners.http_urls else "grpc+http"
        served = [(traffic, url) for url in listeners.urls] + [("http", url) for url in listeners.http_urls]
        for traffic, url in served:
            is_secure = url.startswith(("https:", "unixs:"))
            manner = "securely" if is_secure else "insecurely; this is strongly discouraged!"
            self.log.info(
                f"serving client traffic {manner}", traffic=traffic, address=url.partition("://")[2]
            )

    async def _become_voter(self) -> None:
        """Wait for the promotion, unless this member is meant to stay a read replica.

        Clients are answered afterwards, so that a member appears healthy only in its final role.
        """
        if self.member.is_learner and wants_vote(self.config):
            await self._unless_failed(promote(self.member, self.log, self.root_password))
        if not self.member.is_learner:
            forget_vote(self.config)

    async def _unless_failed(self, step: Coroutine[Any, Any, None]) -> None:
        """Run a step of the start, and cancel it if the member fails."""
        task = self._loop.create_task(step)
        try:
            await _first(task, self.failed)
        finally:
            task.cancel()
            await asyncio.wait([task])
        if not task.cancelled():
            task.result()

    def _metric_families(self) -> Iterator[Family]:
        """Yield all metrics except the client port's."""
        runtime = self._runtime
        yield from member_families(
            self.member, runtime.background, runtime.storage, time.time_ns() // NS_PER_S
        )
        yield from self.peers.transport.metrics.families()
        yield from self._guard.families()
        if self._login_check is not None:
            yield single("etcdpy_join_login_refused", int(self._login_check.is_refused))
        yield single("etcdpy_peer_url_ignored", int(self._startup.url_check.is_flag_ignored))
        lost = set(self._lost_protections)
        if self.backup is not None:
            yield from self.backup.archiver.families()
            if self.backup.archiver.lacks_recipient:
                lost.add("backup-recipient")
            if self.backup.archiver.lacks_retention:
                lost.add("backup-retention")
        if lost or self.backup is not None:
            yield backup_settings.protection_family(lost)
        if self._audit is not None:
            yield from self._audit.families()
        if self._certificates is not None:
            yield self._certificates.family()
        yield from process_families()

    def _fail(self, error: Exception) -> None:
        if not self.failed.done():
            self.failed.set_result(error)

    # Shutdown.

    @property
    def _is_broken(self) -> bool:
        """Whether the member has hit a fatal error and must not write to disk anymore."""
        return self.failed.done() and not isinstance(self.failed.result(), PermanentlyRemoved)

    async def _transfer_leadership(self) -> None:
        """Transfer leadership before stopping, to spare the cluster an election timeout."""
        member = self.member
        if not member.is_leader or self._is_broken:
            return
        others = [voter for voter in member.node.conf_state.voters if voter != member.member_id]
        target = self.peers.transport.longest_connected(others)
        if target is None:
            return
        self.log.info("leadership transfer starting", **{"transferee-member-id": f"{target:x}"})
        error = await result_of(partial(member.transfer_leadership, target))
        if error is not None:
            self.log.warn("leadership transfer failed", error=error)

    async def stop(self) -> None:
        """Stop gracefully: reject new RPCs, finish running ones, flush, and unlock the data directory."""
        if self._console is not None:
            await self._console.stop()
        if self._listeners is not None:
            if not self.member.is_stopped:
                self.member.state.hub.drain()  # events of acknowledged writes may still be queued
            await self._listeners.stop()
        await self._transfer_leadership()
        self._startup.cancel()
        if self.backup is not None:
            await self.backup.stop()
        self.member.stop()
        await self._guard.stop()
        await self.peers.stop()
        if self._audit is not None:
            await self._audit.close()
        self._logins_pool.shutdown(wait=False, cancel_futures=True)
        self._disk.close_kernel()
        await self._loop.run_in_executor(None, self._disk.close)
        self._close_files()
        if self._tracing is not None:
            await self._tracing.close()

    def _close_files(self) -> None:
        """Flush and unlock the data directory. It is also unlocked if the disk fails."""
        backend = self.member.state.backend
        try:
            self._runtime.storage.close()
            if not self._is_broken:
                backend.close()
        except (BackendFull, BackendCorrupt) as error:
            self.log.warn("final flush failed; the latest changes are only in the WAL", error=error)
        finally:
            backend.abandon()  # unflushed changes are replayed from the WAL
            os.close(self.lock)


async def start(
    config: Config,
    log: Logger | None = None,
    srv: SrvResolver | None = None,
    *,
    root_password: str = "",
) -> Server:
    """Start a member on the running event loop. Return once it is serving or has failed (`Server.failed`).

    Args:
        root_password: if set, enables authentication before clients are served, unless the cluster has had it
            before. It is also the default password for `config.join`.
        srv: the resolver for `--discovery-srv`. The default uses the system's DNS servers.

    Raises:
        bootstrap.DataDirectoryError: the data directory cannot be used.
        BootstrapError, ConfigError: there is no data, and the settings describe no cluster to create or join.
        OSError: an address cannot be bound.
    """
    _check_settings(config, root_password)
    log = log or Logger.from_config(config)
    if config.enable_distributed_tracing:
        await _open_tracing(config).close()  # a wrong setting must fail before a member is created
        log.info("distributed tracing setup enabled")
    if has_slow_checksums():
        log.warn(slow_checksums_warning())
    for warning in find_ineffective(config):
        log.warn(warning)
    backup = _backup(config, log)
    bootstrap.check_data_directory(config, log)  # before the lock, which adds a file
    lock = bootstrap.lock_data_directory(bootstrap.layout(config))
    audit = None
    try:
        _prepare_files(config, log)
        audit = _audit(config, log)  # before a join, which changes the cluster
        has_data = bootstrap.has_data(config)
        judge_start(config, has_data=has_data, has_password=bool(root_password))
        local_address = local_address_of(config) if config.features["SetMemberLocalAddr"] else None
        fields = config_report.settings(config, is_initialized=has_data, local_address=local_address)
        log.info("starting an etcd server", **fields)
        if not has_data:
            await _check_first_start(config, log)
        tls = _peer_tls(config, log)
        is_newly_forced = has_data and config.force_new_cluster and await _check_force(config, log, tls)
        find_data = backup.find_data if backup is not None and config.refuse_empty_bootstrap else None
        if config.join:
            server = await _join(config, log, tls, root_password, find_data)
        else:
            cluster = None if has_data else await _find_cluster(config, log, tls, srv, find_data)
            server = Server(config, log, cluster, tls)
    except BaseException:
        os.close(lock)
        if audit is not None:
            await audit.close()
        raise
    server.lock = lock
    if audit is not None:
        server.attach_audit(audit)
    server.root_password = root_password
    server.is_newly_forced = is_newly_forced
    try:
        if backup is not None:
            server.attach_backup(backup)
        await server.serve()
    except BaseException:
        await server.stop()
        raise
    return server


def _prepare_files(config: Config, log: Logger) -> None:
    if config.wal_dir:
        move_restored_log(bootstrap.layout(config), _databases_before_start(config, log), log)
    bootstrap.make_files_private(config, log)


def _check_settings(config: Config, root_password: str) -> None:
    """Raise the errors that do not depend on the member's data, before its directory is created."""
    check_system(config)
    judge_start(config, has_data=True, has_password=bool(root_password))
    _check_own_chains(config)
    check_password(root_password)


async def _check_first_start(config: Config, log: Logger) -> None:
    """Try the settings of a member without data, and raise the error that would stop it later.

    A new member stores IDs that derive from its flags, and discovery and `--join` register it elsewhere.
    If it failed after that, a start with corrected flags would keep the old IDs and stay out of its cluster.
    """
    if config.force_new_cluster:
        log.warn("--force-new-cluster has no effect without data", data_dir=str(config.data_dir))
    where = bootstrap.layout(config)
    with explained(where.backend):
        bootstrap.check_no_database(where, _databases_before_start(config, log))
    check_set_aside(config, log)
    config.create_tokens()
    # A generated certificate names the listen addresses and is kept, so the addresses are checked first.
    await check_listen_urls(config)
    urls = (*config.listen_client_urls, *config.listen_client_http_urls, *config.listen_metrics_urls)
    if any(url.is_secure for url in urls):
        ServerTls(config, Logger.silent())  # the listeners log the warnings


def _audit(config: Config, log: Logger) -> Audit | None:
    if not config.audit_log_path:
        return None
    return Audit(config, log)


async def _check_force(config: Config, log: Logger, tls: PeerTls | None) -> bool:
    """Return whether this start may give up writes, because `--force-new-cluster` is new or removes voters.

    Raises BootstrapError if a leftover flag would remove a running voter.
    """
    where = bootstrap.layout(config)
    files = wal.RealFiles(unsafe_no_fsync=config.unsafe_no_fsync)
    Fence(config, files, where.wal_dir).check()  # before the wait for the other voters
    if not force_flag.is_repeated(config, files, where.wal_dir):
        return True
    with explained(where.backend):
        stored = bootstrap.read_cluster(config, log, files, _databases_before_start(config, log))
    await check_force(config, log, tls, stored)
    return bool(stored.other_voters)


def _databases_before_start(config: Config, log: Logger) -> DatabaseFiles:
    loop = MemberLoop(asyncio.get_running_loop())
    return DatabaseFiles(config, bootstrap.layout(config).backend, loop.call_from_thread, log)


async def _find_cluster(
    config: Config, log: Logger, tls: PeerTls | None, srv: SrvResolver | None, find_data: FindData | None
) -> Cluster:
    cluster = await find_cluster(config, log, tls, srv)
    if find_data is not None and not config.is_joining:
        await check_bootstrap(config, log, tls, cluster, find_data)
    return cluster


async def _join(
    config: Config, log: Logger, tls: PeerTls | None, root_password: str, find_data: FindData | None
) -> Server:
    """Create the server for `--join`. Without data, first wait until a cluster can be joined or created."""
    if bootstrap.has_data(config):
        return Server(config, log, None, tls)
    place = await find_place(config, log, tls, root_password, find_data)
    if isinstance(place, Found):
        judge_start(config, has_data=False, has_password=bool(root_password), has_login=False)
    settings = config if isinstance(place, Found) else replace(config, initial_cluster_state="existing")
    return Server(settings, log, place.cluster, tls)


def _check_own_chains(config: Config) -> None:
    if config.cert_file or config.client_cert_file or config.has_peer_tls:
        check_own_chains(config, now())


def _peer_tls(config: Config, log: Logger) -> PeerTls | None:
    """Return the TLS settings for peer connections, or None if peer TLS is not configured."""
    if not config.has_peer_tls:
        return None
    return PeerTls(config, log)


def _member_certificates(config: Config) -> MemberCertificates | None:
    if not (config.cert_file or config.auto_tls or config.has_peer_tls):
        return None
    return MemberCertificates(config)


def _backup(config: Config, log: Logger) -> Backup | None:
    """Return the continuous backup, or None if `--backup-url` is not set. Raises ConfigError."""
    if not config.backup_url:
        return None
    return Backup(config, log)


def _open_tracing(config: Config) -> Tracing:
    """Set up the export of spans. Raises StartFailed if a package is missing or a setting is wrong."""
    try:
        return Tracing(config)
    except ModuleNotFoundError as error:
        raise StartFailed(missing_tracing_error()) from error
    except Exception as error:  # OpenTelemetry's errors about its variables have no common type
        raise StartFailed(f"cannot set up distributed tracing: {error}") from error


async def _first(*futures: asyncio.Future[Any]) -> None:
    """Wait until any of the futures is done."""
    await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)
