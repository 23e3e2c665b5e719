"""Encode the requests that a follower forwards to the leader, and parse the responses. No I/O.

`peer.forwarded_calls` queues and retries the requests, and `peer.calls` sends them over HTTP.
"""

import json
from collections.abc import Callable

from etcdpy.api.peer.forwarded_calls import RENEW, ForwardedCalls, Post
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.lease_pb2 import LeaseInternalRequest, LeaseInternalResponse
from etcdpy.server.interfaces import renewal_batches
from etcdpy.server.interfaces.errors import LearnerNotReady
from etcdpy.server.interfaces.peers import PeerHash
from etcdpy.server.interfaces.proposals import Done, Proposer, Result
from etcdpy.server.requests.membership_changes import member_messages
from etcdpy.state.cluster.member import decode_members
from etcdpy.state.cluster.membership import MemberNotFound, MemberNotLearner
lazy from etcdpy.server.peer_api import PeerApi

TIME_TO_LIVE = "/leases/internal"
PROMOTE = "/members/promote/"


class LeaderRequests(ForwardedCalls):
    """Extends `ForwardedCalls` with the requests that are never batched."""

    def lease_time_to_live(self, request: pb.LeaseTimeToLiveRequest, done: Done) -> None:
        """Forward a LeaseTimeToLive request."""

        def parse(status: int, body: bytes) -> Result | None:
            revision = self._member.state.store.revision
            if status == 404:
                return Result(pb.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1), revision=revision)
            if status != 200:
                return None
            response = LeaseInternalResponse.FromString(body).LeaseTimeToLiveResponse
            response.ClearField("header")
            return Result(response, revision=revision)

        # Drop the client's unknown fields, which an etcd 3.5 or 3.6 leader may reject.
        known = pb.LeaseTimeToLiveRequest(ID=request.ID, keys=request.keys)
        data = LeaseInternalRequest(LeaseTimeToLiveRequest=known).SerializeToString()
        self.send(Post(TIME_TO_LIVE, data), parse, done)

    def promote(self, member_id: int, token: str, done: Done, proposer: Proposer | None = None) -> None:
        """Forward a MemberPromote request.

        If the leader refuses with a status other than 404 or 412, the request times out, as it does in etcd.
        """

        def parse(status: int, body: bytes) -> Result | None:
            if status == 200:
                return Result(pb.MemberPromoteResponse(members=member_messages(decode_members(body))))
            if status == 404:
                return Result(error=MemberNotFound())
            if status == 412:
                not_ready = b"in sync with leader" in body
                return Result(error=LearnerNotReady() if not_ready else MemberNotLearner())
            return None

        self.send(Post(f"{PROMOTE}{member_id}", b"", token), parse, done, proposer)


def serve_request(leader: PeerApi, request: Post, done: Callable[[int, bytes], None]) -> None:
    """Serve a forwarded request when the leader is in this process, and call `done(status, body)`."""
    if request.path == renewal_batches.PATH:
        leader.renew_leases(request.data, done)
    elif request.path == RENEW:
        leader.renew_lease(request.data, done)
    elif request.path == TIME_TO_LIVE:
        leader.lease_time_to_live(request.data, done)
    else:
        leader.promote(int(request.path.removeprefix(PROMOTE)), request.token, done)


def parse_hash(body: bytes) -> PeerHash | None:
    """Parse the response of GET /members/hashkv. Return None if it is invalid."""
    try:
        parsed = json.loads(body)
        return PeerHash(
            int(parsed["hash"]), int(parsed["header"]["revision"]), int(parsed.get("compact_revision", 0))
        )
    except ValueError, KeyError, TypeError:
        return None
