"""Downgrades: validation of the target, and the cluster version while a downgrade is active."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client, Refusal
from tests.support.quorum import MixedCluster
from tests.support.server import Server
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.release


VALIDATE, ENABLE, CANCEL = (
    pb.DowngradeRequest.VALIDATE,
    pb.DowngradeRequest.ENABLE,
    pb.DowngradeRequest.CANCEL,
)
# No version, invalid versions, and versions that are not exactly one minor version lower.
BAD_TARGETS = ("", "x", "3", "3.x", "3.4.5.6", "v3.5", "2.9", "3.2.0", "4.0", "3.5", "3.7", "99.99")


def downgrade(
    client: Client, action: pb.DowngradeRequest.DowngradeAction, version: str = ""
) -> str | Refusal:
    """Send a Downgrade request. Return the cluster version in the response, or the refusal."""
    response = client.outcome(pb.DowngradeRequest(action=action, version=version))
    if isinstance(response, Refusal):
        return response
    assert isinstance(response, pb.DowngradeResponse)
    assert response.header.revision > 0
    return response.version


def status(client: Client) -> pb.StatusResponse:
    return client.ask(pb.StatusRequest(), pb.StatusResponse)


def test_invalid_targets_are_refused_like_by_etcd(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    with (
        Server(reference, tmp_path / "etcd") as one,
        Server(candidate, tmp_path / "etcdpy") as other,
        Client(one.endpoint) as left,
        Client(other.endpoint) as right,
    ):
        eventually(lambda: downgrade(right, VALIDATE, "3.6") == "3.7")
        assert downgrade(right, VALIDATE, "3.6.7") == "3.7"
        eventually(lambda: downgrade(left, VALIDATE, "3.6") == "3.7")
        assert downgrade(left, VALIDATE, "3.6.7") == "3.7"
        for target in BAD_TARGETS:
            for action in (VALIDATE, ENABLE):
                assert downgrade(right, action, target) == downgrade(left, action, target), target


def test_downgrade_is_enabled_kept_after_a_restart_and_canceled(candidate: Kind, tmp_path: Path) -> None:
    flags = ["--downgrade-check-time=100ms"]
    with Server(candidate, tmp_path, flags) as server:
        with Client(server.endpoint) as client:
            eventually(lambda: downgrade(client, VALIDATE, "3.6") == "3.7")
            assert downgrade(client, ENABLE, "3.6") == "3.7"
            info = status(client).downgradeInfo
            assert (info.enabled, info.targetVersion) == (True, "3.6.0")
            refusal = downgrade(client, ENABLE, "3.6")
            assert isinstance(refusal, Refusal)
            assert refusal.text == "etcdserver: cluster has a downgrade job in progress"
            eventually(lambda: status(client).storageVersion == "3.6.0")
        # The downgrade and the lower version are stored.
        server.restart()
        with Client(server.endpoint) as client:
            assert status(client).downgradeInfo.enabled
            assert downgrade(client, CANCEL) == "3.6"
            assert not status(client).downgradeInfo.enabled
            assert downgrade(client, CANCEL) == "3.6"
            eventually(lambda: status(client).storageVersion == "3.7.0")


def test_cluster_version_of_three_members_falls_and_rises_again(candidate: Kind, tmp_path: Path) -> None:
    with MixedCluster(tmp_path, [candidate] * 3) as cluster:
        follower = next(member for member in cluster.members if member is not cluster.leader())
        with Client(follower.endpoint) as client:
            eventually(lambda: downgrade(client, VALIDATE, "3.6") == "3.7")
            assert downgrade(client, ENABLE, "3.6.1") == "3.7"
            eventually(lambda: set(cluster.versions()) == {"3.6.0"})
            # A member of etcd 3.6 without data requests this before it joins.
            assert cluster.http(follower, "/downgrade/enabled") == "true"
            assert downgrade(client, CANCEL) == "3.6"
            eventually(lambda: set(cluster.versions()) == {"3.7.0"})
