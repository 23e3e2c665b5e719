"""Assembles a running member: Raft, state, WAL, Raft loop, background tasks and the client API.

`embed` and the simulator both use this module. They only differ in the `Platform` (clock, event loop, disk,
random numbers), so the simulator tests the code that runs in production.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Protocol

from etcdpy.foundation.durations import duration_text
from etcdpy.server.background.cluster_version import PeerVersions
from etcdpy.server.background.corruption_check import CorruptionMonitor, PeerHashes
from etcdpy.server.background.hashing import Hashing
from etcdpy.server.background.tasks import BackgroundTasks
from etcdpy.server.errors import PermanentlyRemoved
from etcdpy.server.extension import CorruptExtension
from etcdpy.server.logins import Logins
from etcdpy.server.member import Member
from etcdpy.server.member_api import Forwarding, MemberApi
from etcdpy.server.membership_changes import Reconfiguration
from etcdpy.server.proposals import RequestIds
from etcdpy.server.raft_loop import RaftLoop
from etcdpy.server.snapshots import SnapshotSender
from etcdpy.server.space.reports import PeerSpace
from etcdpy.server.space.space import Space
from etcdpy.server.startup.bootstrap import bootstrap, build_state
from etcdpy.state.auth import AuthError
from etcdpy.state.cluster.membership import CorruptMembership
from etcdpy.state.mvcc import MvccError
from etcdpy.storage.backend import BackendError, explained

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.config.logs.logger import Logger
    from etcdpy.config.settings import Config
    from etcdpy.raft.messages import Snapshot
    from etcdpy.server.disk.log_writer import Disk
    from etcdpy.server.membership_changes import Connections
    from etcdpy.server.platform import Platform
    from etcdpy.server.raft_loop import Transport
    from etcdpy.server.state import State
    from etcdpy.state.cluster.bootstrap import Cluster

NS_PER_S = 1_000_000_000
# Work that blocks the event loop for longer than this is logged.
BLOCKED_S = 0.1


class PeerCalls(Forwarding, PeerVersions, PeerHashes, PeerSpace, Protocol):
    """Sends requests other than raft messages to the other members. `peer.calls` implements it."""


class Runtime:
    """A member together with the components that run it.

    `connect` adds the components that depend on peers, and `start` starts the ticks.

    Args:
        cluster: the cluster that the member bootstraps or joins; None for a member with existing data.
        member_type: the member's class. The simulator's subclass reports its steps to the checkers.
    """

    api: MemberApi
    raft_loop: RaftLoop

    def __init__(
        self,
        config: Config,
        log: Logger,
        cluster: Cluster | None,
        platform: Platform,
        member_type: type[Member] = Member,
    ) -> None:
        self._platform = platform
        parts = bootstrap(config, log, cluster, platform)
        self.storage = parts.storage
        self._force_flag = parts.force_flag
        self.member = member_type(
            config,
            parts.identity,
            parts.node,
            parts.state,
            RequestIds(parts.identity.member_id, platform.unix_ns() // 1_000_000),
            platform,
            log,
        )
        self.member.history = parts.history
        platform.loop.attach(self.member.run)
        platform.scheduler.guard = self._run_job
        self.member.install_snapshot = self._install_snapshot
        self.hashing = Hashing(self.member)
        self.snapshots = SnapshotSender(self.member, platform.loop, platform.worker)

    def connect(self, disk: Disk, transport: Transport, connections: Connections, calls: PeerCalls) -> None:
        """Create the components that depend on the peer connections or the WAL writer."""
        member, platform = self.member, self._platform
        member.connections = connections
        self.raft_loop = RaftLoop(member, self.storage, disk, transport, platform.loop.call_soon)
        corruption = CorruptionMonitor(member, calls, self.hashing)
        space = Space(member, self.storage, calls, platform)
        member.background = BackgroundTasks(
            member, self.storage, disk, platform, calls, corruption, space, self._force_flag
        )
        self.api = MemberApi(
            member,
            Reconfiguration(member, connections, lambda: platform.unix_ns() // NS_PER_S),
            calls,
            self.snapshots,
            self.hashing,
            Logins(member, platform.login_worker, platform.login_threads),
        )

    def start(self) -> None:
        """Start the ticks. A member that was removed before its last shutdown fails immediately."""
        if self.member.state.membership.is_removed(self.member.member_id):
            self.member.on_failure(PermanentlyRemoved())
        self._tick_at(self._platform.clock())
        self.raft_loop.wake()
        # The raft loop's first turn applies the configuration, so it runs before the campaign.
        self._platform.loop.call_soon(self._maybe_campaign)

    def _tick_at(self, when: float) -> None:
        member, clock = self.member, self._platform.clock
        if member.is_stopped:
            return
        self._check_delay(clock() - when)
        self.raft_loop.tick()
        interval_s, now = member.config.heartbeat_interval_ms / 1000, clock()
        # Missed ticks are not replayed after a process pause, because they would depose the leader. The
        # minimum delay of half an interval lets messages that arrived during the pause be read before the
        # next tick, which may revoke leases.
        next_at = max(when + interval_s, now + interval_s / 2)
        self._platform.loop.call_later(next_at - now, partial(self._tick_at, next_at))

    def _check_delay(self, delay_s: float) -> None:
        """Record how late a tick is. If the event loop was blocked, log which work blocked it."""
        member = self.member
        member.metrics.loop_delays_s.observe(max(delay_s, 0.0))
        work, took_s = member.scheduler.take_longest()
        if max(delay_s, took_s) > BLOCKED_S:
            if took_s < delay_s / 2:
                work, took_s = "requests, or a pause of the process", delay_s
            member.log.warn("event loop was blocked", work=work, took=duration_text(took_s))

    def _run_job(self, step: Callable[[], None]) -> None:
        """Run one step of a job, unless the member has stopped and its backend may be closed."""
        if not self.member.is_stopped:
            self.member.run(step)

    def _maybe_campaign(self) -> None:
        """Campaign at once if this member is the only voter, instead of after an election timeout."""
        if self.member.node.is_alone and not self.member.leader_id:
            self.member.node.campaign()
            self.raft_loop.wake()

    def skip_ticks(self) -> None:
        """Fast-forward the first election timeout once a starting member has reached its peers."""
        if not self.member.leader_id:
            for _ in range(self.member.config.election_ticks - 2):
                self.member.node.tick()
            self.raft_loop.wake()

    def _install_snapshot(self, snapshot: Snapshot) -> State:
        """Replace the backend with the received database, and return the state built on it."""
        member, databases = self.member, self._platform.databases
        old = member.state
        self.snapshots.state_replaced()
        old.backend.abandon()
        try:
            databases.install(snapshot.index)
            with explained(old.backend.path):
                backend = databases.open(old.backend.metrics)
                state = build_state(member.config, backend, self._platform, old)
        except (OSError, BackendError, MvccError, CorruptMembership, CorruptExtension, AuthError) as error:
            member.fail("failed to install a snapshot", error)
            raise
        assert backend.consistent_index == snapshot.index, f"{backend.consistent_index} in {snapshot.index}"
        databases.clean(snapshot.index)
        member.history.snapshot_installed(snapshot.index)
        member.log.info(
            "applied snapshot", **{"snapshot-index": snapshot.index, "revision": state.store.revision}
        )
        self.api.state = state
        return state
