"""A leader that is frozen (SIGSTOP) and resumed does not revoke leases that have expired only in its view.

`tests/server/requests/test_frozen_leader.py` tests the same with renewals, on the simulated clock.
"""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from etcdpy.testing.cluster import Cluster

pytestmark = pytest.mark.release


LEASES = range(1, 11)
RENEWED = 11
SHORT_TTL_S, LONG_TTL_S = 2, 600


def lease_ids(client: Client) -> list[int]:
    return sorted(lease.ID for lease in client.ask(pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse).leases)


def test_live_leases_survive_a_frozen_leader(etcd_cluster: Cluster) -> None:
    """The leases are granted again with a long TTL, so that they need no renewals that could come late."""
    leader = etcd_cluster.leader()
    follower = next(member for member in etcd_cluster.members if member is not leader)
    with Client(follower.endpoint) as client, Client(leader.endpoint) as former:
        client.call(pb.LeaseGrantRequest(ID=RENEWED, TTL=LONG_TTL_S))
        for lease in LEASES:
            client.call(pb.LeaseGrantRequest(ID=lease, TTL=SHORT_TTL_S))
        etcd_cluster.pause(leader)
        try:
            # The follower forwards this to the frozen leader first, and has to repeat it at the new one.
            assert getattr(client.keep_alive(RENEWED), "TTL", 0) == LONG_TTL_S
            # A new leader has expired the others, so their deadlines at the frozen one have passed too.
            eventually(lambda: lease_ids(client) == [RENEWED])
            for lease in LEASES:
                client.call(pb.LeaseGrantRequest(ID=lease, TTL=LONG_TTL_S))
        finally:
            etcd_cluster.resume(leader)
        # The former leader has to forward these requests to the new one.
        assert getattr(former.keep_alive(LEASES[0]), "TTL", 0) == LONG_TTL_S
        # Revocations that it has forwarded would be in the log before this write.
        eventually(lambda: former.put(b"resumed"))
        assert (
            former.ask(pb.LeaseTimeToLiveRequest(ID=LEASES[0]), pb.LeaseTimeToLiveResponse).TTL > SHORT_TTL_S
        )
        assert lease_ids(former) == [*LEASES, RENEWED]
