"""Maintains the cluster version: the lowest version of all members, or the target of a downgrade.

Every few seconds, the leader polls the versions of all members and proposes a new cluster version if it has
changed. It ends a downgrade when all members run the target release. If a member does not respond, the
cluster version is left unchanged. A cluster that has no version yet gets the lowest version among the members
that respond.

A member can only change its version by restarting, which breaks its connections. So the polls pause while the
connections last.

An etcd 3.5.1 leader announces the version in a form that 3.7 members ignore. While the cluster may contain
3.5 members, each new leader therefore announces the version again, even if it has not changed.
"""

from collections.abc import Mapping

from etcdpy.proto.membership_pb2 import ClusterVersionSetRequest, DowngradeInfoSetRequest
from etcdpy.proto.version import ETCD_VERSION
from etcdpy.state.cluster.version import Version, decide_cluster_version, minimum_version
lazy from etcdpy.server.interfaces.peers import Connections, PeerRequests
lazy from etcdpy.server.interfaces.proposals import Result
lazy from etcdpy.server.member.member import Member

CHECK_INTERVAL_S = 4.0
# The longest pause, in case a proxy between the members hides a restart.
PAUSE_S_MAX = 60.0


class VersionMonitor:
    """Logs changes of the cluster version, and proposes them while this member is the leader."""

    def __init__(self, member: Member, peers: PeerRequests, connections: Connections) -> None:
        self._member = member
        self._peers = peers
        self._connections = connections
        self._due_at = 0.0
        self._paused_until = 0.0
        self._polled: tuple[object, ...] = ()  # `_circumstances` at the start of the last poll
        self._is_checking = False
        self._has_announced = False
        self._downgrade_interval_s = member.config.downgrade_check_time_s
        self._downgrade_due_at = 0.0
        self._is_ending_downgrade = False
        self._known: Version | None = None

    def tick(self, now: float) -> None:
        """Start the checks that are due."""
        version = self._member.state.membership.cluster_version
        if version != self._known and version is not None:
            self._known = version
            # Scripts wait for this etcd log line.
            self._member.log.info("enabled capabilities for version", **{"cluster-version": version.short})
        if not self._member.is_leader:
            self._due_at = 0.0
            self._paused_until = 0.0
            self._has_announced = False
        elif now >= self._due_at and not self._is_checking:
            self._due_at = now + CHECK_INTERVAL_S
            self._maybe_poll(now)
        elif self._downgrade_interval_s > 0 and self._member.state.membership.downgrade_target is not None:
            self._check_downgrade(now)

    def _maybe_poll(self, now: float) -> None:
        circumstances = self._circumstances()
        if now >= self._paused_until or circumstances != self._polled:
            self._is_checking = True
            self._polled = circumstances
            self._paused_until = 0.0
            self._peers.fetch_versions(self._maybe_propose)

    def _circumstances(self) -> tuple[object, ...]:
        """Return a value that changes whenever a poll could lead to another decision."""
        membership = self._member.state.membership
        connected = {record.id: self._connections.active_since(record.id) for record in membership.members}
        return membership.cluster_version, membership.downgrade_target, connected

    def _check_downgrade(self, now: float) -> None:
        if now >= self._downgrade_due_at and not self._is_ending_downgrade:
            self._downgrade_due_at = now + self._downgrade_interval_s
            self._peers.fetch_versions(self._maybe_end_downgrade)

    def _maybe_end_downgrade(self, versions: Mapping[int, Version | None]) -> None:
        """End the downgrade if all members run the target release."""
        wanted = self._member.state.membership.downgrade_target
        if wanted is None or self._is_ending_downgrade or not self._member.is_leader:
            return
        target = wanted.without_patch
        if any(version is None or version.without_patch != target for version in self._with_own(versions)):
            return
        self._member.log.info("the cluster has been downgraded", **{"cluster-version": target.short})
        self._is_ending_downgrade = True
        self._member.propose_as_leader("downgrade_info_set", DowngradeInfoSetRequest(), self._downgrade_ended)

    def _downgrade_ended(self, result: Result) -> None:
        self._is_ending_downgrade = False
        if result.error is not None:
            self._member.log.warn("failed to cancel downgrade", error=result.error)

    def _with_own(self, versions: Mapping[int, Version | None]) -> list[Version | None]:
        """Return the versions of all members, including this one."""
        members = self._member.state.membership.members
        others = (versions.get(member.id) for member in members if member.id != self._member.member_id)
        return [Version.parse(ETCD_VERSION), *others]

    def _maybe_propose(self, versions: Mapping[int, Version | None]) -> None:
        membership = self._member.state.membership
        lowest = minimum_version(self._with_own(versions))
        wanted = decide_cluster_version(membership.cluster_version, lowest, membership.downgrade_target)
        if wanted is None and not self._has_announced and membership.may_include_3_5:
            wanted = membership.cluster_version
        if wanted is None and self._are_all_known(versions):
            self._paused_until = self._due_at + PAUSE_S_MAX
        if wanted is None or not self._member.is_leader:
            self._is_checking = False
            return
        self._has_announced = True
        self._member.log.info("setting the cluster version", **{"cluster-version": wanted.short})
        request = ClusterVersionSetRequest(ver=str(wanted))
        self._member.propose_as_leader("cluster_version_set", request, self._applied)

    def _are_all_known(self, versions: Mapping[int, Version | None]) -> bool:
        """Return whether each peer has responded and is connected, so that its restart would be noticed."""
        return all(
            version is not None and self._connections.active_since(member_id) is not None
            for member_id, version in versions.items()
        )

    def _applied(self, result: Result) -> None:
        self._is_checking = False
        if result.error is not None:
            self._member.log.warn("failed to update cluster version", error=result.error)
