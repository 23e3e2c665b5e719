"""MemberPromote with auth enabled: followers forward the call and its token to the leader."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.state.auth.conftest import DENIED, QUICK_PASSWORDS, USER_EMPTY, make_root, make_user
from tests.support.client import Client, Refusal
from tests.support.programs import old_kind
from tests.support.quorum import MixedCluster
from tests.support.scrape import fetch
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember
    from tests.support.programs import Kind

pytestmark = pytest.mark.release


# A forwarded promotion times out after 5 s plus two election timeouts.
FLAGS = (
    QUICK_PASSWORDS,
    "--strict-reconfig-check=false",
    "--election-timeout=500",
    "--heartbeat-interval=50",
)
REFUSED = (500, '{"message":"Internal Server Error"}')


@contextmanager
def cluster_with_learner(
    directory: Path, kinds: list[Kind], learner: Kind
) -> Iterator[tuple[MixedCluster, int, str, str]]:
    """Run a cluster with auth enabled whose first member leads.

    Yields the cluster, the learner's id, and the tokens of root and of ann.
    """
    with MixedCluster(directory, kinds, FLAGS) as cluster:
        cluster.move_leader(cluster.members[0])
        joining = cluster.new_member("learner", learner)
        cluster.join(joining, learner=True)
        identity = cluster.id_of(joining)
        with Client(cluster.members[0].endpoint) as client, Client(cluster.members[0].endpoint) as ann:
            make_root(client)
            make_user(client.log_in("root", "rootpw"), "ann")
            yield cluster, identity, client.token, ann.log_in("ann", "annpw").token


def promote_at(member: ClusterMember, identity: int, token: str) -> object:
    with Client(member.endpoint) as client:
        client.token = token
        return client.outcome(pb.MemberPromoteRequest(ID=identity))


def promote_at_peer_port(member: ClusterMember, identity: int, token: str) -> tuple[int, str]:
    headers = {"Authorization": token} if token else {}
    endpoint = member.peer_url.removeprefix("http://")
    page = fetch(endpoint, f"/members/promote/{identity}", "POST", headers)
    return page.status, page.text


def is_promoted(outcome: object) -> bool:
    return isinstance(outcome, pb.MemberPromoteResponse)


def test_token_is_forwarded_to_the_leader(candidate: Kind, tmp_path: Path) -> None:
    """etcd 3.7 does the same."""
    with cluster_with_learner(tmp_path, [candidate] * 2, candidate) as (cluster, identity, root, ann):
        leader, follower, learner = cluster.members
        for member in (leader, follower):
            assert promote_at(member, identity, ann) == DENIED
            assert promote_at(member, identity, "") == USER_EMPTY
        assert promote_at_peer_port(leader, identity, ann) == REFUSED
        assert promote_at_peer_port(leader, identity, f"{root}x") == REFUSED
        # A former leader also receives forwarded calls, and forwards them again.
        assert promote_at_peer_port(follower, 404, root)[0] == 404
        eventually(lambda: is_promoted(promote_at(follower, identity, root)))
        eventually(lambda: not is_learner(learner, root))


def is_learner(member: ClusterMember, token: str) -> bool:
    with Client(member.endpoint) as client:
        client.token = token
        return client.ask(pb.StatusRequest(), pb.StatusResponse).isLearner


def test_promotion_without_a_token_is_refused(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    for kind in (reference, candidate):
        with cluster_with_learner(tmp_path / kind.name, [kind], kind) as (cluster, identity, root, _):
            assert promote_at_peer_port(cluster.members[0], identity, "") == REFUSED
            assert promote_at_peer_port(cluster.members[0], 404, "") == REFUSED
            eventually(lambda: is_promoted(promote_at(cluster.members[0], identity, root)))


@pytest.mark.explore
def test_leader_of_3_5_1_refuses_forwarded_promotions(candidate: Kind, tmp_path: Path) -> None:
    """It ignores the token of forwarded calls, so the calls time out at followers of both kinds."""
    kinds = [old_kind(), old_kind(), candidate]
    with cluster_with_learner(tmp_path, kinds, candidate) as (cluster, identity, root, ann):
        leader, go, python, _ = cluster.members
        assert promote_at(python, identity, ann) == DENIED
        with ThreadPoolExecutor(2) as pool:
            calls = [pool.submit(promote_at, member, identity, root) for member in (go, python)]
        assert {call.result() for call in calls} == {Refusal("UNAVAILABLE", "etcdserver: request timed out")}
        eventually(lambda: is_promoted(promote_at(leader, identity, root)))
