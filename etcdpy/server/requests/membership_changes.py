"""Adds, removes, updates and promotes members: runs etcd's checks, then proposes the change.

The checks protect the quorum. They depend on this member's view of which members have started and are
connected, so they only run locally. Checks that depend only on the member list are repeated on every member
when the entry is applied.
"""

from collections.abc import Callable, Iterable
from functools import partial

from etcdpy.config.logs.logger import error_text
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import ConfChange, ConfChangeType
from etcdpy.server.interfaces.errors import (
    CallerCanceled,
    CallerDeadline,
    LearnerNotReady,
    MemberBadUrls,
    MemberNotEnoughStarted,
    ProposalDropped,
    ServerError,
    Stopped,
    Unhealthy,
)
from etcdpy.server.interfaces.proposals import Done, Proposer, Result
from etcdpy.state.cluster.bootstrap import new_member
from etcdpy.state.cluster.member import ChangeContext, MemberRecord, encode_context
from etcdpy.state.cluster.membership import MemberNotFound, MemberNotLearner, MembershipError, quorum
from etcdpy.state.cluster.urls import BadUrl, parse_urls
lazy from etcdpy.server.interfaces.peers import Connections
lazy from etcdpy.server.member.member import Member

type MemberChange = (
    pb.MemberAddRequest | pb.MemberRemoveRequest | pb.MemberUpdateRequest | pb.MemberPromoteRequest
)
type ChangeResponse = (
    pb.MemberAddResponse | pb.MemberRemoveResponse | pb.MemberUpdateResponse | pb.MemberPromoteResponse
)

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


def member_messages(members: Iterable[MemberRecord]) -> list[pb.Member]:
    """Convert members to the protobuf messages that the Cluster service returns."""
    return [
        pb.Member(
            ID=member.id,
            name=member.name,
            peerURLs=member.peer_urls,
            clientURLs=member.client_urls,
            isLearner=member.is_learner,
        )
        for member in members
    ]


class Reconfiguration:
    """Handles the membership changes that clients request from this member."""

    def __init__(self, member: Member, connections: Connections, unix_s: Callable[[], int]) -> None:
        self._member = member
        self._connections = connections
        self._unix_s = unix_s
        self._strict = member.config.strict_reconfig_check

    def change(self, request: MemberChange, done: Done, proposer: Proposer | None = None) -> None:
        """Check and propose a change. Only the leader can promote, as only it tracks a learner's progress."""
        try:
            if isinstance(request, pb.MemberAddRequest):
                change, response = self._add(request)
            elif isinstance(request, pb.MemberRemoveRequest):
                change, response = self._remove(request.ID)
            elif isinstance(request, pb.MemberUpdateRequest):
                change, response = self._update(request)
            else:
                done = self._count_promotion(done)
                change, response = self._promote(request.ID)
        except BadUrl:
            done(Result(error=MemberBadUrls()))
        except (ServerError, MembershipError) as refusal:
            done(Result(error=refusal))
        else:
            respond = partial(self._respond, response, done)
            if change.type is ConfChangeType.ADD_LEARNER_NODE:
                self._member.confirm_read(partial(self._propose_learner, change, respond, proposer))
            else:
                self._member.propose_conf_change(change, respond, proposer)

    def _propose_learner(
        self, change: ConfChange, done: Done, proposer: Proposer | None, error: Exception | None
    ) -> None:
        """Propose a learner if the current member list has a place for it.

        A refused learner must stay out of the log. `--max-learners` is a local flag, so a member that replays
        the entry with a higher limit would add the learner.
        """
        if error is not None:
            done(Result(error=error))
            return
        try:
            self._member.state.membership.check(change)
        except MembershipError as refusal:
            done(Result(error=refusal))
        else:
            self._member.propose_conf_change(change, done, proposer)

    def _respond(self, response: ChangeResponse, done: Done, result: Result) -> None:
        if result.error is None:
            response.members.extend(self.member_list())
            result = Result(response)
        done(result)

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
        """Return all members, sorted by ID."""
        return member_messages(self._member.state.membership.members)

    # Each method below returns the change and its response, or raises the error for the client. Most checks
    # run only with --strict-reconfig-check.

    def _add(self, request: pb.MemberAddRequest) -> tuple[ConfChange, ChangeResponse]:
        """Add a voter or a learner. Its ID is a hash of its URLs and the current time."""
        added = new_member(parse_urls(request.peerURLs), self._unix_s(), is_learner=request.isLearner)
        if self._strict:
            membership = self._member.state.membership
            if not added.is_learner and not membership.can_add_voter():
                raise MemberNotEnoughStarted
            voters = len(membership.voters)
            # As in etcd, an added learner counts here as if it were a voter.
            if voters > 1 and self._connected_voters() < quorum(voters + 1):
                raise Unhealthy
        kind = ConfChangeType.ADD_LEARNER_NODE if added.is_learner else ConfChangeType.ADD_NODE
        shown = pb.Member(ID=added.id, peerURLs=added.peer_urls, isLearner=added.is_learner)
        return ConfChange(kind, added.id, encode_context(ChangeContext(added))), pb.MemberAddResponse(
            member=shown
        )

    def _remove(self, member_id: int) -> tuple[ConfChange, ChangeResponse]:
        membership = self._member.state.membership
        target = membership.get(member_id)
        if target is None:
            raise MemberNotFound
        if self._strict and not target.is_learner:
            if not membership.can_remove_voter(member_id):
                raise MemberNotEnoughStarted
            is_up = (
                member_id == self._member.member_id or self._connections.active_since(member_id) is not None
            )
            voters = len(membership.voters)
            if is_up and voters > 1 and self._connected_voters() - 1 < 1 + (voters - 1) // 2:
                raise Unhealthy
        return ConfChange(ConfChangeType.REMOVE_NODE, member_id), pb.MemberRemoveResponse()

    def _update(self, request: pb.MemberUpdateRequest) -> tuple[ConfChange, ChangeResponse]:
        # etcd does not validate the URLs here, and its members crash when they apply invalid ones.
        parse_urls(request.peerURLs)
        context = encode_context(ChangeContext(MemberRecord(request.ID, tuple(request.peerURLs))))
        return ConfChange(ConfChangeType.UPDATE_NODE, request.ID, context), pb.MemberUpdateResponse()

    def _promote(self, member_id: int) -> tuple[ConfChange, ChangeResponse]:
        membership = self._member.state.membership
        target = membership.get(member_id)
        if target is None:
            raise MemberNotFound
        if not target.is_learner:
            raise MemberNotLearner
        progress = self._member.node.status().progress_by_id
        leader = progress.get(self._member.member_id)
        # A removed leader keeps running briefly, but is no longer in the progress map.
        leader_match = self._member.node.last_index if leader is None else leader.match
        if member_id not in progress or progress[member_id].match < leader_match * READY_SHARE:
            raise LearnerNotReady
        # A learner that is cut off keeps its share of a long log. As a voter, it could cost the quorum.
        if progress[member_id].silent_ticks >= self._member.config.election_ticks:
            raise LearnerNotReady
        if self._strict and not membership.can_promote():
            raise MemberNotEnoughStarted
        context = encode_context(ChangeContext(MemberRecord(member_id, ()), is_promote=True))
        return ConfChange(ConfChangeType.ADD_NODE, member_id, context), pb.MemberPromoteResponse()

    def _connected_voters(self) -> int:
        """Return how many voters are connected, including this member."""
        now = self._member.clock()
        count = 0
        for voter in self._member.state.membership.voters:
            since = self._connections.active_since(voter.id)
            count += voter.id == self._member.member_id or (since is not None and now - since >= CONNECTED_S)
        return count
