"""Clusters of etcdpy and etcd 3.6 and 3.7: restarts, imported data, and auth tokens."""

import time
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from etcdpy.commands.utl.main import main as utl
from etcdpy.proto import rpc_pb2 as pb
from tests.state.auth.conftest import QUICK_PASSWORDS, make_root
from tests.support.client import Client, Refusal
from tests.support.programs import built_kind
from tests.support.quorum import MixedCluster
from tests.support.releases import kinds_of, mix, wait_for_version
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember
    from tests.support.programs import Kind

pytestmark = pytest.mark.release


def test_member_restarts_with_entries_of_a_newer_leader(candidate: Kind, tmp_path: Path) -> None:
    newer = built_kind("3.7")
    with MixedCluster(tmp_path, [newer, newer, candidate]) as cluster:
        leader, _, ours = cluster.members
        cluster.move_leader(leader)
        wait_for_version(cluster, "3.7")
        with Client(leader.endpoint) as client:
            for number in range(50):
                client.put(b"before%d" % number, b"x" * number)
            cluster.wait_for_revision(client.revision())
            cluster.kill(ours)
            for number in range(50):
                client.put(b"meanwhile%d" % number, b"x" * number)
            cluster.start_member(ours)
            client.put(b"after")
            revision = client.revision()
        cluster.wait_for_revision(revision)
        assert len(cluster.hashes(revision)) == 1


def test_data_of_a_newer_release_is_imported(candidate: Kind, tmp_path: Path) -> None:
    with MixedCluster(tmp_path, [built_kind("3.7"), candidate]) as cluster:
        theirs, ours = cluster.members
        with Client(ours.endpoint) as client:
            for number in range(50):
                client.put(b"before%d" % number, b"x" * number)
            cluster.wait_for_revision(client.revision())
            cluster.stop_member(theirs)
            directory = tmp_path / theirs.name
            source = directory.rename(tmp_path / "imported")
            assert utl(["import", f"--from={source}", f"--data-dir={directory}"]) == 0
            cluster.replace_kind(theirs, candidate)
            cluster.start_member(theirs)
            client.put(b"after")
            revision = client.revision()
        cluster.wait_for_revision(revision)
        assert len(cluster.hashes(revision)) == 1


# Members of 3.5.1 and of later releases accept each other's tokens only while a member of etcdpy leads.
@pytest.mark.parametrize(
    ("releases", "leaders"),
    [
        mix("3.5.1 ours ours", "012"),
        mix("3.5 ours ours", "012"),
        mix("3.7 ours ours", "012"),
        mix("3.6 ours ours", "012", slow=True),
        mix("3.7 3.6 ours", "012", slow=True),
        mix("3.5.1 3.7 ours", "2"),
        mix("3.5.1 3.6 3.7 ours ours", "34", slow=True),
    ],
)
def test_token_of_any_member_is_valid_at_all_members(tmp_path: Path, releases: str, leaders: str) -> None:
    with MixedCluster(tmp_path, kinds_of(releases), (QUICK_PASSWORDS,)) as cluster:
        wait_for_version(cluster, releases)
        for leader in leaders:
            check_tokens(cluster, cluster.members[int(leader)], cluster.members)


@pytest.mark.explore
def test_tokens_of_etcdpy_are_valid_under_every_leader(tmp_path: Path) -> None:
    with MixedCluster(tmp_path, kinds_of("3.5.1 3.7 ours"), (QUICK_PASSWORDS,)) as cluster:
        for leader in cluster.members[:2]:
            check_tokens(cluster, leader, cluster.members[2:])


def check_tokens(
    cluster: MixedCluster, leader: ClusterMember, login_members: Sequence[ClusterMember]
) -> None:
    """Log in at each of `login_members` and write at all members with the token."""
    cluster.move_leader(leader)
    with ExitStack() as stack:
        clients = {member.name: stack.enter_context(Client(member.endpoint)) for member in cluster.members}
        root = clients[leader.name]
        if b"root" not in root.ask(pb.AuthUserListRequest(), pb.AuthUserListResponse).SerializeToString():
            make_root(root)
        else:
            root.call(pb.AuthEnableRequest())
        for login_member in login_members:
            token = log_in(clients[login_member.name])
            for name, client in clients.items():
                client.token = token
                assert is_valid(client), f"{leader.name} leads: {login_member.name}'s {token} at {name}"
        root.call(pb.AuthDisableRequest())


def log_in(client: Client) -> str:
    """Log in as root and return the token. Wait until the member has applied that auth is enabled."""
    client.token = ""
    eventually(lambda: client.log_in("root", "rootpw") is client)
    return client.token


def is_valid(client: Client) -> bool:
    """Return whether a member accepts the client's token.

    Members of etcd refuse it until they have applied the login.
    """
    for _ in range(50):
        if not isinstance(client.outcome(pb.PutRequest(key=b"k")), Refusal):
            return True
        time.sleep(0.02)
    return False
