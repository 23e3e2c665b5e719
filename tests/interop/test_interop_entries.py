"""Log entries that etcd 3.5 accepts and protobuf rejects, in a cluster with etcdpy."""

import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.state.auth.conftest import QUICK_PASSWORDS, READWRITE, grant, make_root
from tests.support.client import Client, Refusal
from tests.support.nested_txns import nested_put
from tests.support.programs import built_kind
from tests.support.quorum import MixedCluster
from tests.support.raw_grpc import raw_call, raw_response

if TYPE_CHECKING:
    from pathlib import Path

    from google.protobuf.message import Message

    from etcdpy.testing.cluster import ClusterMember
    from tests.support.programs import Kind

pytestmark = pytest.mark.release


@pytest.fixture(scope="module")
def reference() -> Kind:
    """3.7 refuses names that are not UTF-8."""
    return built_kind("3.5")


OK = Refusal("OK", "")
# Nesting levels of a Txn: `--max-txn-ops` of the etcd member, and the limit of etcdpy's client port.
GO_LEVELS_MAX, OUR_LEVELS_MAX = 128, 49
TOO_DEEP = Refusal("INVALID_ARGUMENT", "etcdserver: txns are nested more than 49 levels deep")


def check_equal(cluster: MixedCluster, revision: int) -> None:
    cluster.wait_for_revision(revision)
    assert len(cluster.hashes(revision)) == 1


@pytest.mark.parametrize("leader", [0, 2])
def test_deeply_nested_txns_of_etcd_are_applied(
    reference: Kind, candidate: Kind, tmp_path: Path, leader: int
) -> None:
    path = "/etcdserverpb.KV/Txn"
    with MixedCluster(tmp_path, [reference, candidate, candidate]) as cluster:
        cluster.move_leader(cluster.members[leader])
        go, follower, python = (member.endpoint for member in cluster.members)
        assert raw_call(python, path, nested_put(OUR_LEVELS_MAX, b"a")) == OK
        for levels in (OUR_LEVELS_MAX + 1, OUR_LEVELS_MAX + 2, GO_LEVELS_MAX):
            assert raw_call(python, path, nested_put(levels)) == TOO_DEEP
        assert raw_call(go, path, nested_put(GO_LEVELS_MAX, b"b")) == OK
        check_equal(cluster, 3)
        for member in cluster.members[1:]:
            cluster.kill(member)
            cluster.start_member(member)
        check_equal(cluster, 3)
        with Client(follower) as client:
            assert [kv.key for kv in client.range(b"\0", b"\0").kvs] == [b"a", b"b"]


def send(member: ClusterMember, method: str, request: Message, *fields: tuple[str, str]) -> bytes:
    """Call a method; question marks in the request become a byte that is not UTF-8."""
    data = request.SerializeToString().replace(b"?", b"\xff")
    status, body = raw_response(member.endpoint, "/etcdserverpb." + method, data, *fields)
    assert status == OK, method
    return body[5:]


def test_auth_dump_explains_a_name_that_is_not_utf8(reference, candidate, tmp_path):
    with MixedCluster(tmp_path, [reference, candidate]) as cluster:
        send(cluster.members[0], "Auth/RoleAdd", pb.AuthRoleAddRequest(name="r?"))
        for member in cluster.members:
            flags = (f"--endpoints={member.endpoint}", "--command-timeout=30s")
            command = [sys.executable, "-m", "etcdpy.commands.ctl.main", *flags, "auth", "dump"]
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            assert (done.returncode, done.stdout) == (1, "")
            assert "the name of a user or role is not UTF-8" in done.stderr


def test_names_that_are_not_utf8_are_applied(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    with MixedCluster(tmp_path, [reference, candidate, candidate], (QUICK_PASSWORDS,)) as cluster:
        go, python = cluster.members[0], cluster.members[2]
        send(go, "Auth/RoleAdd", pb.AuthRoleAddRequest(name="r?"))
        send(go, "Auth/RoleGrantPermission", grant("r?", READWRITE, b"k"))
        send(go, "Auth/UserAdd", pb.AuthUserAddRequest(name="u?", password="pw"))
        send(go, "Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user="u?", role="r?"))
        with Client(go.endpoint) as client:
            make_root(client)
        response = send(go, "Auth/Authenticate", pb.AuthenticateRequest(name="u?", password="pw"))
        token = ("token", pb.AuthenticateResponse.FromString(response).token)
        for member in (go, python):  # both requests have the user's name in their raft header
            send(member, "KV/Put", pb.PutRequest(key=b"k"), token)
            put = pb.PutRequest(key=b"other").SerializeToString()
            assert raw_call(member.endpoint, "/etcdserverpb.KV/Put", put, token).code == "PERMISSION_DENIED"
        cluster.kill(python)
        cluster.start_member(python)
        with Client(python.endpoint) as client:
            client.log_in("root", "rootpw")
            users = client.ask(pb.AuthUserListRequest(), pb.AuthUserListResponse).users
            roles = client.ask(pb.AuthRoleListRequest(), pb.AuthRoleListResponse).roles
            assert (users, roles) == (["root", "u\ufffd"], ["root", "r\ufffd"])
            assert not isinstance(client.snapshot(), Refusal)
            client.call(pb.AuthDisableRequest())
        check_equal(cluster, 3)
