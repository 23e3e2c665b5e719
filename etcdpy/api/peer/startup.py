"""Brings a member into its cluster: checks its data, opens the peer port and starts Raft."""

import asyncio
import time
from functools import partial

from etcdpy.api.callbacks import result_of
from etcdpy.api.peer.url_check import PeerUrlCheck
from etcdpy.server.space.defragmentation import defragment, is_worthwhile
from etcdpy.server.tasks.corruption_check import check_before_start
lazy from etcdpy.api.peer.member_list_check import check_member_list
lazy from etcdpy.api.peer.port import PeerPort
lazy from etcdpy.server.runtime import Runtime
lazy from etcdpy.state.cluster.bootstrap import Cluster


class Startup:
    """The steps of a start from the checks of the data to the join. `lifecycle.steps` has their order.

    Args:
        cluster: the cluster of a new member, or None if the member has data.
    """

    def __init__(self, runtime: Runtime, peers: PeerPort, cluster: Cluster | None) -> None:
        self._runtime = runtime
        self._member = runtime.member
        self._config = runtime.member.config
        self._log = runtime.member.log
        self._peers = peers
        self._others = () if cluster is None else cluster.others
        self._had_data = cluster is None
        self._published: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._tasks: list[asyncio.Task[None]] = []
        self.url_check = PeerUrlCheck(runtime.member)
        membership = self._member.state.membership
        own = membership.get(self._member.member_id)
        is_joining = self._config.is_joining if cluster is not None else own is None or not own.is_started
        # A member that fails `compare_members` remains a learner. A restart must not skip the comparison.
        self._compares_members = is_joining or self._member.is_learner
        if cluster is not None and is_joining:
            membership.expect(cluster.local.id, (member.id for member in cluster.members))

    async def defragment(self) -> None:
        """Defragment the backend at startup if the reclaimable space reaches the configured threshold."""
        threshold_megabytes = self._config.bootstrap_defrag_threshold_megabytes
        backend = self._member.state.backend
        if not threshold_megabytes or self._member.state.damage.is_found:
            return
        if not is_worthwhile(backend, self._log, threshold_megabytes):
            return
        await result_of(partial(defragment, backend, self._log, time.monotonic))
        if backend.failure is not None:  # other errors leave the database unchanged
            raise backend.failure

    async def check_data(self) -> None:
        """Compare the data with that of the peers if `InitialCorruptCheck` is on. Raises DataInconsistent."""
        is_wanted = self._had_data and self._config.features["InitialCorruptCheck"]
        if not is_wanted or self._member.state.damage.is_found:
            return
        self._log.info("starting initial corruption check")
        hashing = self._runtime.background.hashing
        error = await result_of(partial(check_before_start, self._member, self._peers.calls, hashing))
        if error is not None:
            raise error
        self._log.info("initial corruption checking passed; no corruption")

    async def apply_forced_log(self) -> None:
        """With `--force-new-cluster`, apply all committed entries. Call this before the peer port opens.

        These entries remove the other members. Those members may still be running, and their messages must
        not be accepted.
        """
        if self._had_data and self._config.force_new_cluster:
            self._member.wakeup.wake()
            await result_of(self._member.when_caught_up)

    async def open_peer_port(self) -> None:
        """Accept connections, and connect to the other members."""
        await self._peers.start(self._others)

    def start_raft(self) -> None:
        """Start the member's timers. Call this after `open_peer_port`."""
        self._runtime.start()
        if self._config.initial_election_tick_advance:
            self._tasks.append(asyncio.create_task(self._shorten_first_election()))
        self._tasks.append(asyncio.create_task(self.url_check.run(self._published)))

    def on_published(self) -> None:
        """Record that the member's name and client URLs have been applied."""
        if not self._published.done():
            self._published.set_result(None)

    async def wait_until_published(self) -> None:
        """Wait until `on_published` is called."""
        await asyncio.shield(self._published)  # a cancel must not end `url_check`, which awaits it too

    async def compare_members(self) -> None:
        """Raise BootstrapError if the member has joined, but its peers have another member list."""
        if self._compares_members:
            await check_member_list(self._member, self._peers.transport.client)

    def cancel(self) -> None:
        """Stop waiting for the peers, because the member stops."""
        while self._tasks:
            self._tasks.pop().cancel()

    async def _shorten_first_election(self) -> None:
        """Fast-forward the election timer once the peers are connected, to speed up the first election."""
        if not self._member.node.is_alone and await self._peers.wait_for_peers():
            self._member.run(self._runtime.skip_ticks)
