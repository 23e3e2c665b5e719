"""The order in which a member starts and stops.

A start has three parts. `_open` checks the settings, locks the data directory and finds the cluster.
`Server.__init__` opens the data and builds the components. `Server._serve` runs a list of steps, which ends
when clients are served.

Code that opens a resource also adds its release to `Shutdown`. The releases run in the order of `Stop`, both
for `Server.stop` and after a start that has raised an error or was cancelled. A start keeps no global state,
so a process can start a member again.
"""

import asyncio
import os
import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from enum import IntEnum, auto
from functools import partial
from inspect import isawaitable

from etcdpy.api.callbacks import result_of
from etcdpy.api.peer.local_member import LocalMemberAdapter
from etcdpy.api.peer.port import PeerPort
from etcdpy.api.peer.startup import Startup
from etcdpy.api.rpc.port.member_port import member_listeners
from etcdpy.api.v2.extension import V2Extension
from etcdpy.config.harms import judge_start
from etcdpy.config.logs.logger import Logger
from etcdpy.config.unmet import ROOT_PASSWORD
from etcdpy.foundation.metrics.process import process_families
from etcdpy.lifecycle import old_data, preparation
from etcdpy.lifecycle.rejoining import Rejoining
from etcdpy.operations.console.console import Console, routes_when_off
from etcdpy.operations.fencing.guard import Guard
from etcdpy.server.disk.kernel_sync import open_kernel_sync
from etcdpy.server.disk.log_writer import LogWriter
from etcdpy.server.interfaces.errors import PermanentlyRemoved
from etcdpy.server.interfaces.platform import MemberLoop, Platform, ThreadWorker
from etcdpy.server.interfaces.scheduler import Scheduler
from etcdpy.server.process.processors import processor_count
from etcdpy.server.report import backup_settings
from etcdpy.server.report.metric_names import single
from etcdpy.server.report.metrics import member_families
from etcdpy.server.report.raft_status import raft_status
from etcdpy.server.runtime import NS_PER_S, Runtime
from etcdpy.server.startup import bootstrap
from etcdpy.server.startup.databases import DatabaseFiles
from etcdpy.server.tasks.tasks import TaskHooks
from etcdpy.state.cluster.urls import parse_urls
from etcdpy.storage import wal
from etcdpy.storage.backend import BackendCorrupt, BackendFull, explained
lazy from etcdpy.api.peer.tls import PeerTls
lazy from etcdpy.api.v2.http.keys import V2Api
lazy from etcdpy.api.v2.raft_statistics import Statistics
lazy from etcdpy.config.settings import Config
lazy from etcdpy.foundation.metrics import Family
lazy from etcdpy.net.http1.messages import Handler
lazy from etcdpy.net.srv_records import SrvResolver
lazy from etcdpy.operations import root_user
lazy from etcdpy.operations.audit.audit import Audit
lazy from etcdpy.operations.backup.archiver.service import Backup
lazy from etcdpy.operations.doctor.member_certificates import MemberCertificates
lazy from etcdpy.operations.join.cluster_api import ClusterApi
lazy from etcdpy.operations.join.joiner import promote
lazy from etcdpy.operations.join.login_check import CHECK_INTERVAL_S, LoginCheck
lazy from etcdpy.operations.join.lost_vote import forget_vote, wants_vote
lazy from etcdpy.operations.tracing.tracing import Tracing
lazy from etcdpy.server.interfaces.proposals import Result
lazy from etcdpy.state.cluster.bootstrap import Cluster

type Step = Callable[[], object]  # a function or a coroutine function

# Password hashing uses one thread per available CPU, up to this limit (about 600 logins per second).
LOGIN_THREADS_MAX = 32


class Stop(IntEnum):
    """The steps of a stop, in their order. A step is skipped if the start has not opened its resource."""

    CONSOLE = auto()  # close the web console's connections to other members
    WATCH_EVENTS = auto()  # events of acknowledged writes may still be queued; send them
    CLIENT_PORT = auto()  # reject new RPCs, and let the running ones finish
    LEADERSHIP = auto()  # transfer it, to spare the cluster an election timeout
    STARTUP_TASKS = auto()  # cancel the background tasks of the start that still wait for peers
    BACKUP = auto()  # upload the last changes, which needs a running member
    MEMBER = auto()  # stop Raft, and fail the pending requests
    REJOINING = auto()  # stop looking for a reason to join again
    FENCING = auto()  # stop asking the peers whether a recovery has replaced this cluster
    PEER_PORT = auto()
    AUDIT_LOG = auto()  # after the member, so that it has the outcome of each request
    LOGIN_THREADS = auto()
    LOG_WRITER = auto()  # finish the writes to the WAL
    FILES = auto()  # close the WAL, then flush and close the database
    OLD_DATA = auto()  # set it aside, if the member will join again
    LOCK = auto()  # unlock the data directory
    TRACING = auto()  # export the remaining spans
    LOGGER = auto()  # only if `start` has created it


class Shutdown:
    """The releases of the resources that one start has opened."""

    def __init__(self) -> None:
        self._releases: dict[Stop, Step] = {}

    def add(self, step: Stop, release: Step) -> None:
        """Set the function that a step of the stop calls."""
        self._releases[step] = release

    async def release(self) -> None:
        """Run each release once. If one raises an error, run the others before the error propagates."""
        async with AsyncExitStack() as stack:  # it runs the last callback first
            for step in sorted(self._releases, reverse=True):
                stack.push_async_callback(_run_step, self._releases.pop(step))


async def _run_step(step: Step) -> None:
    result = step()
    if isawaitable(result):
        await result


async def start(
    config: Config,
    log: Logger | None = None,
    srv: SrvResolver | None = None,
    *,
    root_password: str = "",
    is_program: bool = False,
) -> Server:
    """Start a member on the running event loop. Return once it is serving or has failed (`Server.failed`).

    Args:
        root_password: if set, enables authentication before clients are served, unless the cluster has had it
            before. It is also the default password for `config.join`.
        srv: the resolver for `--discovery-srv`. The default uses the system's DNS servers.
        is_program: whether the caller starts the member again if it ends with `Server.will_rejoin`.

    Raises:
        bootstrap.DataDirectoryError: the data directory cannot be used.
        BootstrapError, ConfigError: there is no data, and the settings describe no cluster to create or join.
        OSError: an address cannot be bound.
    """
    shutdown = Shutdown()
    try:
        server = await _open(config, log, srv, root_password, shutdown)
        server._rejoining.is_program = is_program
        await server._serve()
    except BaseException:
        await shutdown.release()
        raise
    return server


async def _open(
    config: Config, log: Logger | None, srv: SrvResolver | None, root_password: str, shutdown: Shutdown
) -> Server:
    """Check the settings, lock the data directory, find the cluster, and create the server."""
    preparation.check_settings(config, root_password)
    if log is None:
        log = Logger.from_config(config)
        shutdown.add(Stop.LOGGER, log.close)
    tracing = None
    if config.enable_distributed_tracing:  # a wrong setting must fail before a member is created
        tracing = preparation.open_tracing(config)
        shutdown.add(Stop.TRACING, tracing.close)
        log.info("distributed tracing setup enabled")
    preparation.warn_about_settings(config, log)
    backup = Backup(config, log) if config.backup_url else None

    old_data.finish_interrupted(config)
    bootstrap.check_data_directory(config, log)  # first: the lock would add a file to a refused directory
    lock = bootstrap.lock_data_directory(bootstrap.layout(config))
    shutdown.add(Stop.LOCK, partial(os.close, lock))
    preparation.prepare_files(config, log)
    audit = None
    if config.audit_log_path:  # a wrong path must fail before a join, which changes the cluster
        audit = Audit(config, log)
        shutdown.add(Stop.AUDIT_LOG, audit.close)

    has_data = bootstrap.has_data(config)
    judge_start(config, has_data=has_data, has_password=bool(root_password))
    preparation.log_settings(config, log, has_data=has_data)
    if not has_data:
        await preparation.check_first_start(config, log)
    tls = PeerTls(config, log) if config.has_peer_tls else None
    cluster = None
    is_newly_forced = False
    if not has_data:
        config, cluster = await preparation.choose_cluster(config, log, tls, srv, root_password, backup)
    elif config.force_new_cluster:
        is_newly_forced = await preparation.check_forced_start(config, log, tls)
    return Server(config, log, cluster, tls, root_password, is_newly_forced, audit, backup, tracing, shutdown)


class Server:
    """A running member with its listeners. Created by `start`.

    Attributes:
        member: the `Member` instance.
        client_urls: the URLs of the client listeners, with the ports that were actually bound.
        failed: a future that resolves with the error when the member cannot continue.
        will_rejoin: whether it has ended to join again. `stop` then sets its data aside.
        backup: the continuous backup, if `--backup-url` is set.
        peers: the peer listener and the connections to other members.
    """

    def __init__(
        self,
        config: Config,
        log: Logger,
        cluster: Cluster | None,
        tls: PeerTls | None,
        root_password: str,
        is_newly_forced: bool,
        audit: Audit | None,
        backup: Backup | None,
        tracing: Tracing | None,
        shutdown: Shutdown,
    ) -> None:
        self.config = config
        self.log = log
        self.backup = backup
        self._audit = audit
        self._root_password = root_password
        self._shutdown = shutdown
        self._loop = asyncio.get_running_loop()
        self.failed: asyncio.Future[Exception] = self._loop.create_future()
        self.will_rejoin = False
        self._starting: asyncio.Timeout | None = None
        self._login_check: LoginCheck | None = None
        platform = self._open_data(cluster)
        self._create_peer_port(platform, cluster, tls)
        self._lost_protections = list(backup_settings.lost_protections(config, self.member.state.backend))
        for flag in self._lost_protections:
            log.warn(backup_settings.WARNINGS[flag])
        has_certificates = config.cert_file or config.auto_tls or config.has_peer_tls
        self._certificates = MemberCertificates(config) if has_certificates else None
        if backup is not None:
            backup.attach(self._runtime, platform)
            shutdown.add(Stop.BACKUP, backup.stop)
        self._create_client_port(tracing, is_newly_forced)

    async def _serve(self) -> None:
        """Run the remaining steps of the start. If the member fails, cancel the current step and return."""
        startup = self._startup
        steps: list[Step] = [
            self._bind_ports,  # first, so that an unavailable address is reported early
            startup.defragment,  # with --bootstrap-defrag-threshold-megabytes
            startup.check_data,  # with the feature gate InitialCorruptCheck
            startup.apply_forced_log,  # --force-new-cluster removes the others before they can connect
            startup.open_peer_port,
            self._check_recovery,  # a recovered member must not compete with the cluster that it replaces
            self._start_raft,  # the metrics are served from here on, also without a quorum
            startup.wait_until_published,  # waits for a quorum to commit this member's name and URLs
            startup.compare_members,  # after a join, the peers must have the same member list
            self._rejoining.confirm_joined,  # deletes the data that this replica had as a voter
            self._guard.confirm_joined,  # removes the marker file that `recover --set-aside` has left
            self._require_login,  # fail if the settings require authentication, but it is disabled
            self._become_voter,  # with --join
            self._enable_authentication,  # with a root password
            self._serve_clients,  # last, so that no client is served before authentication is enabled
        ]
        # This timeout has no deadline. `_fail` makes it expire, which cancels the step that is waiting.
        starting = asyncio.timeout(None)
        try:
            async with starting as self._starting:
                for step in steps:
                    if self.failed.done():
                        break
                    await _run_step(step)
        except TimeoutError:
            if not starting.expired():
                raise
        finally:
            self._starting = None

    def _fail(self, error: Exception) -> None:
        if not isinstance(error, PermanentlyRemoved):
            self._may_write = False  # the state in memory may be wrong, so the stop must not flush it
        if not self.failed.done():
            self.failed.set_result(error)
            if cluster_id := self._rejoining.cluster_to_join(error):
                self.will_rejoin = True
                set_aside = partial(old_data.set_aside, self.config, self.log, cluster_id)
                self._shutdown.add(Stop.OLD_DATA, set_aside)
            if self._starting is not None:
                self._starting.reschedule(0)

    async def stop(self) -> None:
        """Stop gracefully: reject new RPCs, finish running ones, flush, and unlock the data directory."""
        await self._shutdown.release()

    @property
    def client_urls(self) -> list[str]:
        """URLs of the client listeners."""
        return self._listeners.urls

    # Building the components.

    def _open_data(self, cluster: Cluster | None) -> Platform:
        """Open the WAL and the database, and recover the member from them."""
        config = self.config
        loop = MemberLoop(self._loop)
        login_threads = min(processor_count(), LOGIN_THREADS_MAX)
        logins = ThreadPoolExecutor(login_threads, "login")
        self._shutdown.add(Stop.LOGIN_THREADS, partial(logins.shutdown, wait=False, cancel_futures=True))
        self._databases = DatabaseFiles(
            config, bootstrap.layout(config).backend, loop.call_from_thread, self.log
        )
        platform = Platform(
            loop=loop,
            clock=time.monotonic,
            unix_ns=time.time_ns,
            randrange=random.SystemRandom().randrange,
            files=wal.RealFiles(unsafe_no_fsync=config.unsafe_no_fsync),
            databases=self._databases,
            tokens=config.create_tokens(),
            worker=ThreadWorker(loop),
            login_worker=ThreadWorker(loop, logins),
            login_threads=login_threads,
            scheduler=Scheduler(self._loop.call_soon),
            extension=V2Extension,
        )
        with explained(self._databases.path):
            self._runtime = Runtime(config, self.log, cluster, platform, self._fail)
        self.member = self._runtime.member
        # Creating the log writer can fail for lack of descriptors or threads. The final flush of the database
        # would then fail too, so `_close_files` skips it unless the writer has been created.
        self._may_write = False
        self._shutdown.add(Stop.FILES, self._close_files)
        if config.unsafe_no_fsync:
            self._disk = LogWriter(loop.call_from_thread, skips_syncs=True)
        else:
            kernel = open_kernel_sync(loop.add_reader, self._loop.remove_reader)
            self._disk = LogWriter(loop.call_from_thread, kernel=kernel)
        self._shutdown.add(Stop.LOG_WRITER, self._close_log_writer)
        self._shutdown.add(Stop.MEMBER, self.member.stop)
        self._may_write = True
        return platform

    def _create_peer_port(self, platform: Platform, cluster: Cluster | None, tls: PeerTls | None) -> None:
        """Create the peer port, and the parts of the member that need it."""
        runtime = self._runtime
        host = LocalMemberAdapter(runtime, self._databases.received)
        self.peers = PeerPort(host, self.member, self.log, tls)
        self._shutdown.add(Stop.PEER_PORT, self.peers.stop)
        transport = self.peers.transport
        self._guard = Guard(runtime, platform.files, transport.client)
        self._shutdown.add(Stop.FENCING, self._guard.stop)
        transport.guard = self._guard
        self._rejoining = Rejoining(runtime, self._guard, self._root_password)
        self._shutdown.add(Stop.REJOINING, self._rejoining.stop)
        # These statistics are only used by `/v2/stats`.
        self._statistics = Statistics(self.member, transport, time.time_ns) if self.config.enable_v2 else None
        host.observer = self._statistics
        self._startup = Startup(runtime, self.peers, cluster)
        self._shutdown.add(Stop.STARTUP_TASKS, self._startup.cancel)
        hooks = TaskHooks(on_published=self._startup.on_published, on_lease_expired=self._on_lease_expired)
        runtime.connect(self._disk, self._statistics or transport, self.peers, hooks)
        self._shutdown.add(Stop.LEADERSHIP, self._transfer_leadership)
        self.api = runtime.api

    def _create_client_port(self, tracing: Tracing | None, is_newly_forced: bool) -> None:
        routes: dict[str, Handler] = {}
        if self._statistics is not None:
            observer = None if self._audit is None else self._audit.v2
            routes |= V2Api(self.api, self._statistics, observer).routes()
        self._console = None
        if self.config.has_console:
            self._console = Console(self.config, self.api, time.time_ns, self._metric_families)
            self._shutdown.add(Stop.CONSOLE, self._console.stop)
        routes |= routes_when_off() if self._console is None else self._console.routes()
        if tracing is not None:
            tracing.attach(self.api)
        self._listeners = member_listeners(
            self.config,
            self.api,
            self.log,
            families=self._metric_families,
            raft_status=lambda: raft_status(self.member.node),
            routes=routes,
            awaited_voters=self.peers.rollout.awaited_voters,
            methods=[*self._rejoining.methods(), *(() if self.backup is None else self.backup.methods)],
            tracing=tracing,
            observe=None if self._audit is None else self._audit.observer(self.api),
            is_newly_forced=is_newly_forced,
        )
        self._shutdown.add(Stop.WATCH_EVENTS, self._send_watch_events)
        self._shutdown.add(Stop.CLIENT_PORT, self._listeners.stop)
        self._runtime.raft_loop.on_turn_end = self._listeners.port.flush_queue.flush
        self._listeners.port.recent_pause_s = self._runtime.raft_loop.pauses.recent_s
        self._runtime.ticker.riders += [self._listeners.periodic, self.peers.transport.periodic]

    def _on_lease_expired(self, lease_id: int, result: Result) -> None:
        if self._audit is not None:
            self._audit.lease_expired(lease_id, result)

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

    # The steps of the start.

    async def _bind_ports(self) -> None:
        await self._listeners.bind()
        await self.peers.bind(self.config.listen_peer_urls)
        if any(url.port == 0 for url in self.config.advertise_client_urls):
            self.config.advertise_client_urls = parse_urls(self._listeners.urls)

    async def _check_recovery(self) -> None:
        await self._guard.check_start(self.backup)

    async def _start_raft(self) -> None:
        self._rejoining.start()
        self._startup.start_raft()
        self._guard.start(
            self._listeners.refuse_clients, self.backup, lambda: ClusterApi(self.config, self._root_password)
        )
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

    async def _require_login(self) -> None:
        # `require_login` checks the settings too, but most members need not import its module.
        if not self._root_password and self.config.requests(ROOT_PASSWORD):
            await root_user.require_login(self.member)

    async def _become_voter(self) -> None:
        """Wait for the promotion, unless this member is meant to stay a read replica.

        Clients are answered afterwards, so that a member appears healthy only in its final role.
        """
        if not self.config.join:
            return
        if self.member.is_learner and wants_vote(self.config):
            await promote(self.member, self.log, self._root_password)
        if not self.member.is_learner:
            forget_vote(self.config)

    async def _enable_authentication(self) -> None:
        if self._root_password:
            await root_user.enable_authentication(self.member, self._root_password)

    async def _serve_clients(self) -> None:
        listeners = self._listeners
        if self.config.join:
            self._login_check = LoginCheck(self.member, self._root_password)
            self._login_check.check()
            listeners.every(CHECK_INTERVAL_S, self._login_check.check)
        await listeners.start()
        if self._console is not None:
            self._console.start(listeners)
        self.log.info("ready to serve client requests")
        traffic = "grpc" if listeners.http_urls else "grpc+http"
        served = [(traffic, url) for url in listeners.urls] + [("http", url) for url in listeners.http_urls]
        for traffic, url in served:
            is_secure = url.startswith(("https:", "unixs:"))
            manner = "securely" if is_secure else "insecurely; this is strongly discouraged!"
            self.log.info(
                f"serving client traffic {manner}", traffic=traffic, address=url.partition("://")[2]
            )

    # The steps of the stop.

    def _send_watch_events(self) -> None:
        if not self.member.is_stopped:
            self.member.state.hub.drain()

    async def _transfer_leadership(self) -> None:
        member = self.member
        if not member.is_leader or not self._may_write:
            return
        others = [voter for voter in member.node.conf_state.voters if voter != member.member_id]
        target = self.peers.transport.longest_connected(others)
        if target is None:
            return
        self.log.info("leadership transfer starting", **{"transferee-member-id": f"{target:x}"})
        error = await result_of(partial(member.transfer_leadership, target))
        if error is not None:
            self.log.warn("leadership transfer failed", error=error)

    async def _close_log_writer(self) -> None:
        try:
            self._disk.close_kernel()
            await self._loop.run_in_executor(None, self._disk.close)
        finally:
            # After an error or a cancellation, the thread may still write to the WAL, which is closed next.
            self._disk.close()

    def _close_files(self) -> None:
        """Close the WAL and flush the database. The database is also closed if the disk fails."""
        backend = self.member.state.backend
        try:
            self._runtime.storage.close()
            if self._may_write:
                backend.close()
        except (BackendFull, BackendCorrupt) as error:
            self.log.warn("final flush failed; the latest changes are only in the WAL", error=error)
        finally:
            backend.abandon()  # unflushed changes are replayed from the WAL
