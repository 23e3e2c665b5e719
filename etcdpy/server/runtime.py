"""Assembles a running member: Raft, state, WAL, Raft loop, background tasks and the client API.

`lifecycle` and the simulator both use this module. They only differ in the `Platform` (clock, event loop,
disk, random numbers), so the simulator tests the code that runs in production.
"""

from collections.abc import Callable

from etcdpy.server.interfaces.errors import PermanentlyRemoved
from etcdpy.server.interfaces.extension import CorruptExtension
from etcdpy.server.loop.raft_loop import RaftLoop
from etcdpy.server.loop.ticker import Ticker
from etcdpy.server.member.member import Member
from etcdpy.server.requests.logins import Logins
from etcdpy.server.requests.member_api import MemberApi
from etcdpy.server.requests.membership_changes import Reconfiguration
from etcdpy.server.snapshots import SnapshotSender
from etcdpy.server.startup.bootstrap import bootstrap, build_state, layout
from etcdpy.server.startup.fence import Fence
from etcdpy.server.tasks.tasks import BackgroundTasks, TaskHooks
from etcdpy.state.auth import AuthError
from etcdpy.state.cluster.membership import CorruptMembership
from etcdpy.state.mvcc import MvccError
from etcdpy.storage.backend import BackendError, explained
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.raft.messages import Snapshot
lazy from etcdpy.server.disk.log_writer import Disk
lazy from etcdpy.server.interfaces.peers import Peers, Transport
lazy from etcdpy.server.interfaces.platform import Platform
lazy from etcdpy.server.member.state import State
lazy from etcdpy.state.cluster.bootstrap import Cluster

NS_PER_S = 1_000_000_000
NO_HOOKS = TaskHooks()


class Runtime:
    """A member together with the components that run it.

    `connect` adds the components that depend on peers, and `start` starts the ticks.

    Args:
        cluster: the cluster that the member bootstraps or joins; None for a member with existing data.
        on_failure: see `Member.on_failure`.
    """

    background: BackgroundTasks
    raft_loop: RaftLoop
    snapshots: SnapshotSender
    api: MemberApi

    # The simulator replaces these with subclasses that report their steps to its checkers.
    member_type = Member
    loop_type = RaftLoop

    def __init__(
        self,
        config: Config,
        log: Logger,
        cluster: Cluster | None,
        platform: Platform,
        on_failure: Callable[[Exception], None],
    ) -> None:
        self._platform = platform
        parts = bootstrap(config, log, cluster, platform)
        self.storage = parts.storage
        self.fence = Fence(config, platform.files, layout(config).wal_dir)
        self._force_flag = parts.force_flag
        self.member = self.member_type(
            config, parts.identity, parts.node, parts.state, parts.history_id, platform, log, on_failure
        )
        platform.loop.attach(self.member.run)
        platform.scheduler.guard = self._run_job
        self.ticker = Ticker(platform.loop, platform.clock, config.heartbeat_interval_ms / 1000, self._tick)

    def connect(self, disk: Disk, transport: Transport, peers: Peers, hooks: TaskHooks = NO_HOOKS) -> None:
        """Create the components that need the WAL writer or the peer port. The port needs `member` first."""
        member = self.member
        platform = self._platform
        storage = self.storage
        loop = self._platform.loop
        tasks = BackgroundTasks(
            member,
            storage,
            disk,
            platform,
            peers,
            self._force_flag,
            hooks,
            self._install_repair,
            self._resume_applying,
        )
        self.background = tasks
        self.raft_loop = self.loop_type(
            member,
            tasks,
            storage,
            disk,
            transport,
            peers,
            self._install_snapshot,
            loop.call_soon,
            self.ticker,
        )
        space = tasks.space
        self.snapshots = SnapshotSender(member, loop, platform.worker, lambda: space.volumes.writable_bytes)
        changes = Reconfiguration(member, peers.transport, lambda: platform.unix_ns() // NS_PER_S)
        logins = Logins(member, platform.login_worker, platform.login_threads)
        self.api = MemberApi(member, changes, peers.calls, space, self.snapshots, tasks.hashing, logins)

    def start(self) -> None:
        """Start the ticks. A member that was removed before its last shutdown fails immediately."""
        if self.member.state.membership.is_removed(self.member.member_id):
            self.member.on_failure(PermanentlyRemoved())
        self.ticker.start()
        self.member.wakeup.wake()
        # Campaign after the Raft loop's first turn, because that turn applies the configuration.
        self._platform.loop.call_soon(self.campaign_if_alone)

    def _tick(self, delay_s: float) -> bool:
        if self.member.is_stopped:
            return False
        self.raft_loop.check_delay(delay_s)
        self.raft_loop.tick()
        return True

    def _run_job(self, step: Callable[[], None]) -> None:
        """Run one step of a job. Skip it if the member has stopped, since the backend may be closed."""
        if not self.member.is_stopped:
            self.member.run(step)

    def _install_repair(self, head: Snapshot) -> None:
        """Forward to the Raft loop, which is created after the tasks because it calls them."""
        self.raft_loop.repair_state(head)

    def _resume_applying(self) -> None:
        self.raft_loop.committed.resume()

    def campaign_if_alone(self) -> None:
        """If this member is the only voter, campaign now instead of waiting for an election timeout."""
        if self.member.node.is_alone and not self.member.leader_id:
            self.member.node.campaign()
            self.member.wakeup.wake()

    def skip_ticks(self) -> None:
        """Fast-forward the first election timeout once a starting member has reached its peers."""
        if not self.member.leader_id:
            for _ in range(self.member.config.election_ticks - 2):
                self.member.node.tick()
            self.member.wakeup.wake()

    def _install_snapshot(self, snapshot: Snapshot) -> State:
        """Replace the backend with the received database, and return the new state."""
        member = self.member
        databases = self._platform.databases
        old = member.state
        self.snapshots.state_replaced()
        old.backend.abandon()
        try:
            if self.background.comparison.standing.is_in_doubt:
                databases.keep_differing(snapshot.index)
            elif old.damage.is_found:
                databases.keep_damaged()
            databases.install(snapshot.index)
            with explained(old.backend.path):
                backend = databases.open(old.backend.metrics)
                state = build_state(member.config, backend, self._platform, old)
        except (OSError, BackendError, MvccError, CorruptMembership, CorruptExtension, AuthError) as error:
            member.fail("failed to install a snapshot", error)
            raise
        assert backend.consistent_index == snapshot.index, f"{backend.consistent_index} in {snapshot.index}"
        if old.damage.is_found or state.auth.revision != old.auth.revision:
            state.auth.end_sessions()  # the skipped entries may have deleted users or changed passwords
        databases.clean(snapshot.index)
        member.history_id.snapshot_installed(snapshot.index)
        member.log.info(
            "applied snapshot", **{"snapshot-index": snapshot.index, "revision": state.store.revision}
        )
        if old.damage.is_found:
            member.log.warn("repaired the database", index=snapshot.index)
        self.api.state = state
        return state
