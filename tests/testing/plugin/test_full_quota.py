"""A server with a full quota serves clients, although its `/health` fails."""

import pytest

from etcdpy.client import NoSpace

pytestmark = pytest.mark.land


def test_a_server_with_a_full_quota_can_be_restarted(etcd_servers):
    with etcd_servers.single("--quota-backend-bytes=500000") as server, server.client(timeout=30) as client:
        with pytest.raises(NoSpace):
            client.put("key", bytes(1_000_000))
        server.restart()
        assert [alarm.kind for alarm in client.alarms()] == ["nospace"]
