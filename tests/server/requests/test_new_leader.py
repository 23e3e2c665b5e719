"""Lease requests to a leader that has been elected, but has not yet applied the first entry of its term."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.lease_pb2 import LeaseInternalRequest
from tests.server.three_members import LEASE, ThreeMembers

if TYPE_CHECKING:
    from etcdpy.server.interfaces.proposals import Result
    from tests.simulation.machine import Process

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member

TTL_S = 60


def change_leader(cluster: ThreeMembers) -> Process:
    """Grant a lease, transfer the leadership, and return the new leader at the moment of its election."""
    old = cluster.elect()
    cluster.propose(old, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=TTL_S))
    new = next(process for process in cluster.processes if process is not old)
    old.member.transfer_leadership(new.member.member_id, lambda error: None)
    old.run_pending()
    while not new.member.is_leader:
        handler, argument = cluster.clock.next()
        handler(argument)
    assert not new.member.state.lessor.is_primary
    return new


def test_forwarded_lease_requests_are_refused() -> None:
    """If the leader forwarded a renewal again, to itself, that would use up all its connections."""
    peer_api = change_leader(ThreeMembers()).peer_api
    renewal = pb.LeaseKeepAliveRequest(ID=LEASE)
    lookup = LeaseInternalRequest(LeaseTimeToLiveRequest=pb.LeaseTimeToLiveRequest(ID=LEASE))
    answers: list[tuple[int, bytes]] = []

    def answered(status: int, body: bytes) -> None:
        answers.append((status, body))

    peer_api.renew_lease(renewal.SerializeToString(), answered)
    peer_api.lease_time_to_live(lookup.SerializeToString(), answered)
    assert answers == [(400, b"not a primary lessor")] * 2


def test_requests_of_clients_wait_for_the_first_entry() -> None:
    cluster = ThreeMembers()
    renewed: list[Result] = []
    found: list[Result] = []
    new = change_leader(cluster)
    new.peers.calls.post = lambda *arguments: pytest.fail("the leader has forwarded a request")
    new.api.renew_lease(LEASE, renewed.append)
    new.api.lease_time_to_live(pb.LeaseTimeToLiveRequest(ID=LEASE), found.append)
    cluster.run_until(lambda: bool(renewed and found))
    assert renewed[0].response == pb.LeaseKeepAliveResponse(ID=LEASE, TTL=TTL_S)
    assert (found[0].error, found[0].response.grantedTTL) == (None, TTL_S)
