"""Adds, removes, updates and promotes members: runs etcd's checks, then proposes the change.

The checks protect the quorum. They depend on this member's view of which members have started and are
connected, so they only run locally. Checks of the membership itself are repeated on every member when the
entry is applied.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.config.logs.logger import error_text
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import ConfChange, ConfChangeType
from etcdpy.server.errors import (
    CallerCanceled,
    CallerDeadline,
    LearnerNotReady,
    MemberBadUrls,
    MemberNotEnoughStarted,
    ProposalDropped,
    Stopped,
    Unhealthy,
)
from etcdpy.server.proposals import Result
from etcdpy.state.cluster.bootstrap import new_member
from etcdpy.state.cluster.member import ChangeContext, encode_context
from etcdpy.state.cluster.member import Member as ClusterMember
from etcdpy.state.cluster.membership import MemberNotFound, MemberNotLearner, quorum
from etcdpy.state.cluster.urls import BadUrl, parse_urls

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from etcdpy.server.member import Member
    from etcdpy.server.peers import Connections
    from etcdpy.server.proposals import Done

# A member counts as connected after its connection has lasted this long.
CONNECTED_S = 5.0
# A learner may be promoted once it has replicated this fraction of the leader's log.
READY_SHARE = 0.9

NOT_READY = "etcdserver: can only promote a learner member which is in sync with leader"
# Reason labels for the failed promotions metric. They match etcd's internal error messages.
_REASONS: dict[type[Exception], str] = {
    LearnerNotReady: NOT_READY,
    MemberNotEnoughStarted: "etcdserver: re-configuration failed due to not enough started members",
    Stopped: "etcdserver: server stopped",
    CallerDeadline: "context deadline exceeded",
    CallerCanceled: "context canceled",
    ProposalDropped: "raft proposal dropped",
}


class Reconfiguration:
    """Handles the membership changes that clients request from this member."""

    def __init__(self, member: Member, connections: Connections, unix_s: Callable[[], int]) -> None:
        self._member = member
        self._connections = connections
        self._unix_s = unix_s
        self._strict = member.config.strict_reconfig_check

    def add(self, request: pb.MemberAddRequest, done: Done) -> None:
        """Add a voter or a learner. Its id is a hash of its URLs and the time."""
        try:
            urls = parse_urls(request.peerURLs)
            added = new_member(urls, self._unix_s(), is_learner=request.isLearner)
        except BadUrl:
            done(Result(error=MemberBadUrls()))
            return
        refusal = self._check_add(is_learner=request.isLearner)
        if refusal is not None:
            done(Result(error=refusal))
            return
        kind = ConfChangeType.ADD_LEARNER_NODE if request.isLearner else ConfChangeType.ADD_NODE
        context = encode_context(ChangeContext(added))

        def make_response() -> Message:
            response = pb.MemberAddResponse(members=self.member_list())
            response.member.ID = added.id
            response.member.peerURLs.extend(added.peer_urls)
            response.member.isLearner = added.is_learner
            return response

        self._propose(ConfChange(kind, added.id, context), make_response, done)

    def remove(self, request: pb.MemberRemoveRequest, done: Done) -> None:
        """Remove a member permanently."""
        refusal = self._check_remove(request.ID)
        if refusal is not None:
            done(Result(error=refusal))
            return
        self._propose(
            ConfChange(ConfChangeType.REMOVE_NODE, request.ID),
            lambda: pb.MemberRemoveResponse(members=self.member_list()),
            done,
        )

    def update(self, request: pb.MemberUpdateRequest, done: Done) -> None:
        """Replace a member's peer URLs.

        etcd does not validate them here, and its members crash when they apply an entry with invalid URLs.
        """
        try:
            parse_urls(request.peerURLs)
        except BadUrl:
            done(Result(error=MemberBadUrls()))
            return
        context = encode_context(ChangeContext(ClusterMember(request.ID, tuple(request.peerURLs))))
        self._propose(
            ConfChange(ConfChangeType.UPDATE_NODE, request.ID, context),
            lambda: pb.MemberUpdateResponse(members=self.member_list()),
            done,
        )

    def promote(self, member_id: int, done: Done) -> None:
        """Promote a learner to voter. Must run on the leader, which alone tracks the learner's progress."""
        done = self._count_promotion(done)
        refusal = self._check_promote(member_id)
        if refusal is not None:
            done(Result(error=refusal))
            return
        context = encode_context(ChangeContext(ClusterMember(member_id, ()), is_promote=True))
        self._propose(
            ConfChange(ConfChangeType.ADD_NODE, member_id, context),
            lambda: pb.MemberPromoteResponse(members=self.member_list()),
            done,
        )

    def _count_promotion(self, done: Done) -> Done:
        metrics = self._member.metrics

        def counted(result: Result) -> None:
            if result.error is None:
                metrics.promotions += 1
            else:
                reason = _REASONS.get(type(result.error)) or error_text(result.error)
                metrics.failed_promotions[reason] = metrics.failed_promotions.get(reason, 0) + 1
            done(result)

        return counted

    def member_list(self) -> list[pb.Member]:
        """Return all members, sorted by id."""
        return [
            pb.Member(
                ID=member.id,
                name=member.name,
                peerURLs=member.peer_urls,
                clientURLs=member.client_urls,
                isLearner=member.is_learner,
            )
            for member in self._member.state.membership.members
        ]

    def _propose(self, change: ConfChange, make_response: Callable[[], Message], done: Done) -> None:
        def applied(result: Result) -> None:
            done(result if result.error is not None else Result(make_response()))

        self._member.propose_conf_change(change, applied)

    # Precondition checks, which return the error for the client. Most need --strict-reconfig-check.

    def _check_add(self, *, is_learner: bool) -> Exception | None:
        membership = self._member.state.membership
        if not self._strict:
            return None
        if not is_learner and not membership.can_add_voter():
            return MemberNotEnoughStarted()
        voters = [member.id for member in membership.voters]
        # As in etcd, an added learner counts here as if it were a voter.
        if len(voters) > 1 and self._connected(voters) < quorum(len(voters) + 1):
            return Unhealthy()
        return None

    def _check_remove(self, member_id: int) -> Exception | None:
        membership = self._member.state.membership
        target = membership.get(member_id)
        if target is None:
            return MemberNotFound()
        if not self._strict or target.is_learner:
            return None
        if not membership.can_remove_voter(member_id):
            return MemberNotEnoughStarted()
        if member_id != self._member.member_id and self._connections.active_since(member_id) is None:
            return None
        voters = [member.id for member in membership.voters]
        if self._connected(voters) - 1 < 1 + (len(voters) - 1) // 2 and len(voters) > 1:
            return Unhealthy()
        return None

    def _check_promote(self, member_id: int) -> Exception | None:
        membership = self._member.state.membership
        target = membership.get(member_id)
        if target is None:
            return MemberNotFound()
        if not target.is_learner:
            return MemberNotLearner()
        progress = self._member.node.status().progress_by_id
        leader = progress.get(self._member.member_id)
        # A removed leader keeps running briefly, but is no longer in the progress map.
        leader_match = self._member.node.last_index if leader is None else leader.match
        if member_id not in progress or progress[member_id].match < leader_match * READY_SHARE:
            return LearnerNotReady()
        if self._strict and not membership.can_promote():
            return MemberNotEnoughStarted()
        return None

    def _connected(self, voters: list[int]) -> int:
        """Return how many voters are connected, including this member."""
        now = self._member.clock()
        count = 0
        for member_id in voters:
            since = self._connections.active_since(member_id)
            count += member_id == self._member.member_id or (since is not None and now - since >= CONNECTED_S)
        return count
