"""Users, roles and tokens in clusters of etcd and etcdpy, with leaders of both kinds."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from etcdpy.proto import rpc_pb2 as pb
from tests.state.auth.conftest import (
    BAD_TOKEN,
    DENIED,
    OLD_REVISION,
    QUICK_PASSWORDS,
    READ,
    READWRITE,
    USER_EMPTY,
    grant,
    make_root,
    make_user,
)
from tests.support.client import Client, Refusal
from tests.support.quorum import MixedCluster, local_revision
from tests.support.releases import OLD, kinds_of, mix
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from google.protobuf.message import Message

    from etcdpy.testing.cluster import ClusterMember
    from tests.support.programs import Kind

pytestmark = pytest.mark.release


FREQUENT_SNAPSHOTS = ("--snapshot-count=100", "--strict-reconfig-check=false")
# Number of entries that etcd keeps in its log behind a raft snapshot.
CATCH_UP_ENTRIES = 5000


@pytest.fixture(params=[mix("3.5"), mix("3.5.1", slow=True), mix("3.6", slow=True), mix("3.7", slow=True)])
def reference(request: pytest.FixtureRequest) -> Kind:
    return kinds_of(request.param)[0]


@contextmanager
def clients_of(members: list[ClusterMember]) -> Iterator[list[Client]]:
    with ExitStack() as stack:
        yield [stack.enter_context(Client(member.endpoint)) for member in members]


def common_outcome(clients: list[Client], request: Message) -> object:
    """Send a request to all members, check that the results are equal, and return the result."""
    outcomes = [client.outcome(request) for client in clients]
    for outcome in outcomes:
        if not isinstance(outcome, Refusal):
            outcome.ClearField("header")
    assert all(outcome == outcomes[0] for outcome in outcomes), outcomes
    return outcomes[0]


def use_token(clients: list[Client], token: str) -> None:
    """Use this token for all further calls. Wait until all members accept it.

    An etcd member refuses the token until it has applied the entry of the login.
    """
    for client in clients:
        client.token = token
    eventually(lambda: BAD_TOKEN not in [client.outcome(pb.RangeRequest(key=b"k")) for client in clients])


@pytest.mark.parametrize("leader", [pytest.param(0, marks=pytest.mark.release), 2])
def test_users_and_tokens_are_valid_on_both_kinds(
    reference: Kind, candidate: Kind, tmp_path: Path, leader: int
) -> None:
    kinds = [reference, candidate, candidate] if leader else [reference, reference, candidate]
    with MixedCluster(tmp_path, kinds, (QUICK_PASSWORDS,)) as cluster:
        cluster.move_leader(cluster.members[leader])
        with clients_of(cluster.members) as clients:
            go, python = clients[0], clients[2]
            make_root(go)
            python.log_in("root", "rootpw")
            make_user(python, "ann", grant("ann", READWRITE, b"ann/", b"ann0"))
            go.log_in("root", "rootpw")
            make_user(go, "bob", grant("bob", READ, b"ann/", b"ann0"), grant("bob", READWRITE, b"bob"))
            for name, login_at in (("ann", go), ("bob", python)):
                use_token(clients, login_at.log_in(name, f"{name}pw").token)
                assert common_outcome(clients, pb.PutRequest(key=b"other")) == DENIED
                assert common_outcome(clients, pb.RangeRequest(key=b"ann/", range_end=b"\0")) == DENIED
                for number, client in enumerate(clients):
                    # Ann has written one key through each member so far.
                    assert client.range(b"ann/", b"ann0").count == (number if name == "ann" else len(clients))
                    client.put(b"bob" if name == "bob" else b"ann/%d" % number)
                common_outcome(clients, pb.AuthUserGetRequest(name=name))
                assert common_outcome(clients, pb.AuthUserListRequest()) == DENIED
            for client in clients:
                client.token = ""
            assert common_outcome(clients, pb.RangeRequest(key=b"ann/1")) == USER_EMPTY
            use_token(clients, python.log_in("root", "rootpw").token)
            for request in (
                pb.AuthUserListRequest(),
                pb.AuthRoleListRequest(),
                pb.AuthStatusRequest(),
                pb.AuthRoleGetRequest(role="bob"),
            ):
                common_outcome(clients, request)
            # A new password invalidates the user's tokens on both kinds.
            token = go.log_in("ann", "annpw").token
            python.call(pb.AuthUserChangePasswordRequest(name="ann", password="new"))
            for client in clients:
                client.token = token
            assert common_outcome(clients, pb.RangeRequest(key=b"ann/1")) == BAD_TOKEN
            for client in clients:
                client.log_in("ann", "new").put(b"ann/new")
            revision = clients[0].log_in("root", "rootpw").revision()
            for client in clients:
                client.log_in("root", "rootpw")
                eventually(lambda client=client: local_revision(client) >= revision)  # type: ignore[misc]
            assert len({client.hash_kv(revision).hash for client in clients}) == 1
            lease = python.ask(pb.LeaseGrantRequest(TTL=2), pb.LeaseGrantResponse).ID
            python.put(b"leased", lease=lease)
            # The leader revokes the expired lease, with the permissions of root.
            eventually(lambda: python.range(b"leased").count == 0)
            python.call(pb.AuthDisableRequest())
            for client in clients:
                client.token = ""
            eventually(
                lambda: all(client.outcome(pb.RangeRequest(key=b"a")) != USER_EMPTY for client in clients)
            )


SLOW_METHODS = [pytest.param(method, marks=pytest.mark.release) for method in ("PS384", "HS512")]


@pytest.mark.parametrize("method", ["RS256", "ES256", *SLOW_METHODS])
def test_jwt_of_one_kind_is_valid_on_the_other(
    reference: Kind, candidate: Kind, tmp_path: Path, method: str
) -> None:
    (tmp_path / "key").write_bytes(key_file(method))
    flag = f"--auth-token=jwt,sign-method={method},priv-key={tmp_path / 'key'}"
    members = MixedCluster(tmp_path, [reference, candidate], (QUICK_PASSWORDS, flag))
    with members as cluster, clients_of(cluster.members) as (go, python):
        make_root(go)
        for signer, other in ((go, python), (python, go)):
            other.token = signer.log_in("root", "rootpw").token
            assert other.token.count(".") == 2
            other.put(b"k")
            signer.put(b"k")
        python.call(pb.AuthRoleAddRequest(name="r"))
        # A token contains the auth revision at which it was signed. That revision is outdated now.
        is_old = reference.name == f"etcd-{OLD}"
        from_go = Refusal("UNKNOWN", "auth: revision in header is old") if is_old else OLD_REVISION
        for request in (pb.RangeRequest(key=b"k"), pb.PutRequest(key=b"k")):
            assert go.outcome(request) == from_go
            assert python.outcome(request) == OLD_REVISION


def key_file(method: str) -> bytes:
    if method.startswith("HS"):
        return b"secret shared by all members"
    private_key = (
        ec.generate_private_key(ec.SECP256R1())
        if method.startswith("ES")
        else rsa.generate_private_key(65537, 2048)
    )
    return private_key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )


def test_snapshots_between_members_contain_users(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    """With auth enabled, etcdpy joins a member of etcd, then another etcd joins. Both receive a snapshot."""
    flags = (*FREQUENT_SNAPSHOTS, QUICK_PASSWORDS)
    with MixedCluster(tmp_path, [reference], flags) as cluster:
        newcomers = [cluster.new_member("python", candidate), cluster.new_member("go", reference)]
        with Client(cluster.members[0].endpoint) as root:
            make_root(root)
            root.log_in("root", "rootpw")
            make_user(root, "ann", grant("ann", READWRITE, b"ann/", b"ann0"))
            with ThreadPoolExecutor(16) as pool:
                list(pool.map(lambda _: root.put(b"k"), range(CATCH_UP_ENTRIES + 300)))
            for newcomer in newcomers:
                root.call(pb.MemberAddRequest(peerURLs=[newcomer.peer_url]))
                cluster.members.append(newcomer)
                cluster.launch(newcomer)
                eventually(lambda: "applied snapshot" in newcomer.log_path.read_text())  # noqa: B023
                # After a snapshot of 5000 entries, etcd refuses proposals until it applies another one.
                root.put(b"k")
                cluster.wait_ready(newcomer)
                if cluster.kind_of(newcomer) is reference:
                    # After a snapshot 3.5.1 has auth enabled, but accepts no tokens until it is restarted.
                    cluster.kill(newcomer)
                    cluster.start_member(newcomer)
                with Client(newcomer.endpoint) as client:
                    assert client.outcome(pb.RangeRequest(key=b"k", serializable=True)) == USER_EMPTY
                    client.log_in("ann", "annpw")
                    assert client.outcome(pb.RangeRequest(key=b"k", serializable=True)) == DENIED, (
                        newcomer.name
                    )
                    client.put(b"ann/" + newcomer.name.encode())
                    root.log_in("root", "rootpw")
                    common_outcome([root, client], pb.AuthRoleGetRequest(role="ann"))
