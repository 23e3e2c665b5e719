"""`Cluster.leader()` has no token, and finds the leader of a cluster with authentication all the same."""

import pytest

from etcdpy.client import Client
from etcdpy.testing.servers import Servers

pytestmark = pytest.mark.release


def test_the_leader_is_found_with_authentication():
    with Servers() as servers, servers.cluster(3) as cluster:
        with cluster.client() as client:
            client.user_add("root", "pw")
            client.role_add("root")
            client.user_grant_role("root", "root")
            client.auth_enable()
        cluster.kill(cluster.leader())
        leader = cluster.leader()
        with Client(leader.endpoint, user="root", password="pw") as client:
            status = client.status()
        assert status.leader == status.header.member_id
        assert len(cluster.followers()) == 1
