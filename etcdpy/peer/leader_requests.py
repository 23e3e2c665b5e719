"""Encodes the requests that a follower forwards to the leader, and parses the responses; no I/O.

`peer.calls` sends them over HTTP. In the simulator they are function calls (`testing.simulation.peers`).
"""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

from etcdpy.cluster.member import decode_members
from etcdpy.cluster.membership import MemberNotFound, MemberNotLearner
from etcdpy.lease import LeaseNotFound
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.lease_pb2 import LeaseInternalRequest, LeaseInternalResponse
from etcdpy.server.background.corruption_check import PeerHash
from etcdpy.server.errors import LearnerNotReady
from etcdpy.server.proposals import Result

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.server.member import Member
    from etcdpy.server.proposals import Done

    # Converts status and body of a response to a result; None if the request has to be repeated.
    ParseResponse = Callable[[int, bytes], Result | None]

RENEW, TIME_TO_LIVE, PROMOTE = "/leases", "/leases/internal", "/members/promote/"


class LeaderRequests(ABC):
    """Implements `server.member_api.Forwarding`. Subclasses define how a request is sent to the leader."""

    def __init__(self, member: Member) -> None:
        self._member = member

    @abstractmethod
    def _send_to_leader(
        self, path: str, data: bytes, parse: ParseResponse, done: Done, token: str = ""
    ) -> None:
        """Repeat a request until the response is final or the request timeout has passed."""

    def renew_lease(self, lease_id: int, done: Done) -> None:
        """Forward a LeaseKeepAlive request."""

        def parse(status: int, body: bytes) -> Result | None:
            if status == 404:
                return Result(error=LeaseNotFound(f"lease {lease_id:x}"))
            return Result(pb.LeaseKeepAliveResponse.FromString(body)) if status == 200 else None

        self._send_to_leader(RENEW, pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString(), parse, done)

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

        # Without the client's unknown fields, which leaders of etcd 3.5 and 3.6 may refuse.
        known = pb.LeaseTimeToLiveRequest(ID=request.ID, keys=request.keys)
        data = LeaseInternalRequest(LeaseTimeToLiveRequest=known).SerializeToString()
        self._send_to_leader(TIME_TO_LIVE, data, parse, done)

    def promote(self, member_id: int, token: str, done: Done) -> None:
        """Forward a MemberPromote request.

        If the leader refuses for a reason other than those below, the call times out; etcd does the same.
        """

        def parse(status: int, body: bytes) -> Result | None:
            if status == 200:
                members = [
                    pb.Member(
                        ID=member.id,
                        name=member.name,
                        peerURLs=member.peer_urls,
                        clientURLs=member.client_urls,
                        isLearner=member.is_learner,
                    )
                    for member in decode_members(body)
                ]
                return Result(pb.MemberPromoteResponse(members=members))
            if status == 404:
                return Result(error=MemberNotFound())
            if status == 412:
                not_ready = b"in sync with leader" in body
                return Result(error=LearnerNotReady() if not_ready else MemberNotLearner())
            return None

        self._send_to_leader(f"{PROMOTE}{member_id}", b"", parse, done, token)


def parse_hash(body: bytes) -> PeerHash | None:
    """Parse the response of GET /members/hashkv. Return None if it is invalid."""
    try:
        parsed = json.loads(body)
        return PeerHash(
            int(parsed["hash"]), int(parsed["header"]["revision"]), int(parsed.get("compact_revision", 0))
        )
    except (ValueError, KeyError, TypeError):
        return None
