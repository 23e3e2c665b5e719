"""Auth in a cluster: tokens on all members, and members that lag behind, join or restart."""

import asyncio
import math
import time
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.state.auth.conftest import (
    BAD_TOKEN,
    DENIED,
    OLD_REVISION,
    QUICK_PASSWORDS,
    READWRITE,
    USER_EMPTY,
    grant,
    make_root,
    make_user,
)
from tests.support.client import Client, Refusal
from tests.support.inprocess import Servers, cluster, isolate, leader_of, outrun, run
from tests.support.quorum import MixedCluster
from tests.support.server import Server
from tests.support.waiting import eventually, wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from etcdpy import embed
    from tests.support.programs import Kind

pytestmark = pytest.mark.land


SMALL_LOG = ("--snapshot-count=100", "--snapshot-catchup-entries=20", "--strict-reconfig-check=false")
LOGINS = 30


@contextmanager
def clients_of(servers: list[embed.Server]) -> Iterator[list[Client]]:
    with ExitStack() as stack:
        endpoints = [server.client_urls[0].removeprefix("http://") for server in servers]
        yield [stack.enter_context(Client(endpoint)) for endpoint in endpoints]


def use_tokens_on_another_member(login: Client, other: Client) -> None:
    """The other member may not have applied the login yet. It recognises this by the token, and waits."""
    for number in range(LOGINS):
        login.log_in("ann", "annpw")
        other.token = login.token
        other.put(b"ann/%d" % number)
        assert other.range(b"ann/%d" % number).count == 1
        login.call(pb.PutRequest(key=b"ann/again"))


def check_tokens_are_invalidated(clients: list[Client]) -> None:
    token = clients[1].token
    root_token = clients[0].log_in("root", "rootpw").token
    clients[0].call(pb.AuthUserChangePasswordRequest(name="ann", password="new"))
    for client in clients:
        client.token = root_token
        client.range(
            b"ann/1"
        )  # waits until the member has applied the change; serializable reads do not wait
        client.token = token
        assert client.outcome(pb.RangeRequest(key=b"ann/1", serializable=True)) == BAD_TOKEN
        client.token = ""
        assert client.outcome(pb.RangeRequest(key=b"ann/1")) == USER_EMPTY


def test_tokens_are_valid_on_all_members_immediately(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, bcrypt_cost=4) as servers:
            leader = leader_of(servers)
            assert leader is not None
            followers = [server for server in servers if server is not leader]
            with clients_of([leader, *followers]) as clients:
                await asyncio.to_thread(make_root, clients[0])
                await asyncio.to_thread(clients[0].log_in, "root", "rootpw")
                permission = grant("ann", READWRITE, b"ann/", b"ann0")
                await asyncio.to_thread(make_user, clients[0], "ann", permission)
                await asyncio.to_thread(use_tokens_on_another_member, clients[0], clients[1])
                await asyncio.to_thread(use_tokens_on_another_member, clients[1], clients[2])
                await asyncio.to_thread(check_tokens_are_invalidated, clients)
            revisions = {server.member.state.auth.revision for server in servers}
            assert len(revisions) == 1

    run(scenario())


@pytest.mark.release
def test_token_with_a_future_index_is_refused(tmp_path: Path) -> None:
    """Any client can forge one. Its call must not wait forever or delay other calls."""

    def ask(client: Client) -> None:
        make_root(client)
        client.log_in("root", "rootpw")
        good, client.token = client.token, "abcdefghijklmnop.99999999"
        assert client.outcome(pb.RangeRequest(key=b"k")) == BAD_TOKEN
        client.token = good
        client.put(b"k")

    async def scenario() -> None:
        async with cluster(tmp_path, size=1, bcrypt_cost=4) as servers:
            with clients_of(servers) as clients:
                await asyncio.to_thread(ask, clients[0])

    run(scenario())


@pytest.mark.release
def test_lagging_member_receives_users_with_the_snapshot(tmp_path: Path) -> None:
    def fill(root: Client) -> str:
        make_root(root)
        root.log_in("root", "rootpw")
        make_user(root, "ann", grant("ann", READWRITE, b"ann/", b"ann0"))
        for number in range(300):
            root.put(b"key-%d" % (number % 7), b"%d" % number)
        return root.token

    def ask(lagging: Client, token: str) -> None:
        lagging.token = ""
        assert lagging.outcome(pb.RangeRequest(key=b"ann/1", serializable=True)) == USER_EMPTY
        # This token was created while the member was isolated. Tokens are not part of the snapshot.
        lagging.token = token
        assert lagging.outcome(pb.RangeRequest(key=b"ann/1")) == BAD_TOKEN
        lagging.log_in("ann", "annpw")
        lagging.put(b"ann/1", b"through the member that lagged")
        assert lagging.outcome(pb.RangeRequest(key=b"key-1", serializable=True)) == DENIED

    async def scenario() -> None:
        settings = {"snapshot_count": 100, "snapshot_catchup_entries": 20, "bcrypt_cost": 4}
        async with cluster(tmp_path, **settings) as servers:
            leader = leader_of(servers)
            assert leader is not None
            lagging = next(server for server in servers if server is not leader)
            isolate(servers, lagging)
            with clients_of([leader, lagging]) as (root, other):
                token = await asyncio.to_thread(fill, root)
                await outrun(leader, lagging)
                isolate(servers, lagging, heal=True)
                await wait_until(lambda: lagging.member.applied_index >= leader.member.applied_index)
                assert lagging.member.node.snapshot.index > 0
                assert lagging.member.state.auth.is_enabled
                await asyncio.to_thread(ask, other, token)

    run(scenario())


@pytest.mark.release
def test_leases_expire_while_auth_is_enabled(tmp_path: Path) -> None:
    """The revocation is proposed by the member itself, without a user's request."""

    def attach(root: Client, servers: Servers) -> None:
        make_root(root)
        root.log_in("root", "rootpw")
        make_user(root, "ann", grant("ann", READWRITE, b"ann/", b"ann0"))
        lease = root.ask(pb.LeaseGrantRequest(TTL=100), pb.LeaseGrantResponse).ID
        revision = root.put(b"secret", lease=lease).header.revision
        root.keep_alive(lease)  # sets the deadline, which the leader otherwise does at its next tick
        for server in servers:
            if (found := server.member.state.lessor.lookup(lease)) is not None:
                found.stall_mark = math.inf  # the jump of the clock must not count as a stall
            server.member.clock = lambda: time.monotonic() + 101
        stream = root.watch_stream()
        try:
            stream.create(key=b"secret", start_revision=revision + 1)
            assert stream.wait(lambda: any(response.events for response in stream.responses))
        finally:
            stream.close()
        assert root.range(b"secret").count == 0

    async def scenario() -> None:
        async with cluster(tmp_path, bcrypt_cost=4) as servers:
            follower = next(server for server in servers if server is not leader_of(servers))
            with clients_of([follower]) as clients:
                await asyncio.to_thread(attach, clients[0], servers)

    run(scenario())


@pytest.mark.release
def test_auth_is_enforced_by_a_new_member_and_after_force_new_cluster(
    candidate: Kind, tmp_path: Path
) -> None:
    flags = (*SMALL_LOG, QUICK_PASSWORDS)
    with MixedCluster(tmp_path, [candidate] * 2, flags) as members:
        newcomer = members.new_member("newcomer", candidate)
        with Client(members.members[0].endpoint) as root:
            make_root(root)
            root.log_in("root", "rootpw")
            make_user(root, "ann", grant("ann", READWRITE, b"ann/", b"ann0"))
            for number in range(300):
                root.put(b"key-%d" % (number % 7), b"%d" % number)
            root.call(pb.MemberAddRequest(peerURLs=[newcomer.peer_url]))
            revision = root.range(b"key-1").header.revision
        members.members.append(newcomer)
        members.start_member(newcomer)
        assert "applied snapshot" in newcomer.log_path.read_text()
        with Client(newcomer.endpoint) as client:
            assert client.outcome(pb.RangeRequest(key=b"key-1", serializable=True)) == USER_EMPTY
            client.log_in("ann", "annpw")
            assert client.outcome(pb.PutRequest(key=b"key-1")) == DENIED
            client.put(b"ann/1")
        for member in members.members:
            members.kill(member)
        members.flags = (*flags, "--force-new-cluster")
        members.start_member(newcomer)
        with Client(newcomer.endpoint) as client:
            assert client.outcome(pb.RangeRequest(key=b"key-1")) == USER_EMPTY
            client.log_in("root", "rootpw")
            assert client.range(b"key-1").header.revision == revision + 1
            assert len(client.ask(pb.MemberListRequest(), pb.MemberListResponse).members) == 1
        members.members = [newcomer]


@pytest.mark.release
def test_restart_keeps_users_and_signed_tokens_but_not_simple_tokens(candidate: Kind, tmp_path: Path) -> None:
    """Signed tokens are valid until users or roles change. The quota alarm needs no user."""
    secret = tmp_path / "secret"
    secret.write_bytes(b"a secret of all members, in one file")
    jwt_flag = f"--auth-token=jwt,sign-method=HS256,priv-key={secret}"
    server = Server(candidate, tmp_path, (QUICK_PASSWORDS,))
    with server, Client(server.endpoint) as first:
        make_root(first)
        simple = first.log_in("root", "rootpw").token
        make_user(first, "ann", grant("ann", READWRITE, b"ann/", b"ann0"))
        server.restart()
        with Client(server.endpoint, simple) as client:
            assert client.outcome(pb.RangeRequest(key=b"k")) == BAD_TOKEN
            client.token = ""
            assert client.outcome(pb.RangeRequest(key=b"k")) == USER_EMPTY
        server.flags = (QUICK_PASSWORDS, jwt_flag, "--quota-backend-bytes=400000")
        server.restart()
        with Client(server.endpoint, simple) as client:
            assert client.outcome(pb.RangeRequest(key=b"k")) == BAD_TOKEN
            signed = client.log_in("ann", "annpw").token
            assert signed.count(".") == 2
            client.put(b"ann/1")
        server.restart()
        with Client(server.endpoint, signed) as client, Client(server.endpoint) as root:
            client.put(b"ann/2")
            root.log_in("root", "rootpw")
            root.call(pb.AuthRoleAddRequest(name="more"))
            assert client.outcome(pb.PutRequest(key=b"ann/3")) == OLD_REVISION
            assert client.outcome(pb.RangeRequest(key=b"ann/1")) == OLD_REVISION
            assert client.outcome(pb.RangeRequest(key=b"ann/1", serializable=True)) == OLD_REVISION
            client.log_in("ann", "annpw")
            refused = client.outcome(pb.PutRequest(key=b"ann/4", value=bytes(400_000)))
            assert isinstance(refused, Refusal)
            assert refused.code == "RESOURCE_EXHAUSTED"
            root.log_in("root", "rootpw")
            eventually(lambda: len(root.ask(pb.AlarmRequest(), pb.AlarmResponse).alarms) == 1)
