"""A real member that has missed the deletion of a user, while another member is down."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import User
from etcdpy.storage.backend import Backend, Bucket
from tests.damage.supervised import SupervisedCluster
from tests.support.client import Client
from tests.support.scrape import fetch, scrape

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember

pytestmark = pytest.mark.release


def refusal(member: ClusterMember) -> str:
    with Client(member.endpoint) as client:
        return getattr(client.outcome(pb.RangeRequest(key=b"key", serializable=True)), "text", "")


def test_two_members_with_different_users_serve_until_the_third_decides(tmp_path: Path) -> None:
    with SupervisedCluster(tmp_path, 3) as cluster:
        wrong, right, third = cluster.members
        cluster.fill()
        cluster.settle()
        cluster.stop_member(third)
        cluster.stop_member(wrong)
        backend = Backend.open(cluster.database(wrong))
        backend.put(Bucket.AUTH_USERS, b"deleted", User(name=b"deleted").SerializeToString())
        backend.close()
        cluster.launch(wrong)
        cluster.wait(lambda: all("still serving" in member.log_path.read_text() for member in (wrong, right)))
        assert (refusal(wrong), refusal(right)) == ("", "")
        cluster.wait(lambda: fetch(right.endpoint, "/readyz").status == 200)
        assert scrape(right.endpoint).value("etcdpy_db_tie", subject="users and roles") == 1

        cluster.launch(third)
        cluster.wait(lambda: "differs from the majority" in refusal(wrong))
        cluster.put(b"key", [right])

        cluster.stop_member(wrong)
        cluster.database(wrong).rename(tmp_path / "differed.db")
        cluster.launch(wrong)
        cluster.check_whole()
        assert list(cluster.call(pb.AuthUserListRequest(), [wrong]).users) == ["alice", "bob"]
