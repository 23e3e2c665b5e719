"""With authentication, an endpoint of another cluster refuses the first cluster's token."""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.operations.doctor.stage import BY_LOAD, codes, finding
from tests.support.client import Client
from tests.support.console import PASSWORD, enable_auth

pytestmark = pytest.mark.release


LOGIN = f"--user=root:{PASSWORD}"


@pytest.fixture
def servers(own_stage):
    servers = [own_stage.server(), own_stage.server()]
    for server in servers:
        enable_auth(own_stage.client(server))
    return servers


def test_a_second_cluster_with_the_same_password_is_found(own_stage, servers):
    report = own_stage.doctor(",".join(server.endpoint for server in servers), LOGIN)
    assert codes(report) - BY_LOAD == {"different-clusters"}


def test_an_endpoint_that_refuses_a_given_token_is_reported(own_stage, servers):
    with Client(servers[0].endpoint) as client:
        token = client.call(pb.AuthenticateRequest(name="root", password=PASSWORD)).token
    report = own_stage.doctor(",".join(server.endpoint for server in servers), f"--auth-jwt-token={token}")
    assert report["status"] == "warning"
    assert servers[1].endpoint in str(finding(report, "not-examined"))
