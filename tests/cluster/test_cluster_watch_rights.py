"""What each kind of client sees when a watch loses its permission, directly and through the gRPC proxy."""

import asyncio
import subprocess
import sys
import threading
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import aiohttp
import pytest

from etcdpy.api.rpc.services.watch_rights import WITHDRAWN
from etcdpy.client import AuthFailed, Client, PermissionDenied, prefix
from etcdpy.proto.rpc_pb2 import AuthUserChangePasswordRequest
from etcdpy.state.auth import passwords
from tests.support.client import Client as RawClient
from tests.support.inprocess import cluster, isolate, leader_of, outrun, run
from tests.support.programs import clean_environment, reference_program
from tests.support.proxies import GrpcProxy
from tests.support.scrape import scrape
from tests.support.server import Server
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


WAIT_S = 60
ETCD_PROXY = pytest.param("proxy-before-etcd", marks=pytest.mark.land)


def add_users(endpoint):
    """Let alice and bob read below `a` and `b`, each through a role of their own."""
    with Client(endpoint) as client:
        for name in ("root", "alice", "bob"):
            client.role_add(name)
            client.user_add(name, "pw")
            client.user_grant_role(name, name)
            for keys in "ab":
                client.role_grant_permission(name, "read", prefix(keys))


def log_in(endpoint, name):
    return Client(endpoint, user=name, password="pw", timeout=WAIT_S)


def rehash_password(scene):
    """Give alice a new hash, which counts as a change. The text stays, so that a client can log in again."""
    hashed = passwords.encode_hash(passwords.hash_password(b"pw", 4))
    with RawClient(scene.member) as client:
        client.log_in("root", "pw").call(AuthUserChangePasswordRequest(name="alice", hashedPassword=hashed))


@pytest.fixture
def scene(request, candidate, tmp_path, route, tokens):
    """A member with users, but without authentication yet. Watchers connect to `endpoint`."""
    flags = ["--bcrypt-cost=4", "--unsafe-no-fsync"]
    if tokens == "jwt":
        (tmp_path / "key").write_text("secret")
        flags.append(f"--auth-token=jwt,sign-method=HS256,priv-key={tmp_path / 'key'}")
    is_etcd = route == "proxy-before-etcd"
    kind = request.getfixturevalue("reference") if is_etcd else candidate
    with ExitStack() as stack:
        server = front = stack.enter_context(Server(kind, tmp_path / "server", tuple(flags)))
        if route != "direct":
            front = stack.enter_context(GrpcProxy(candidate, tmp_path / "proxy", [server.endpoint]))
        add_users(server.endpoint)
        yield SimpleNamespace(
            root=stack.enter_context(log_in(server.endpoint, "root")),
            endpoint=front.endpoint,
            member=server.endpoint,
            watchers=lambda: scrape(server.endpoint).value("etcd_debugging_mvcc_watcher_total"),
            is_polled=is_etcd,
            enter=stack.enter_context,
        )


@pytest.fixture
def route():
    return "direct"


@pytest.fixture
def tokens():
    return "simple"


def read(watch, count):
    values = []
    while len(values) < count:
        values += [event.value for event in watch.next_batch(WAIT_S).events]
    return values


@contextmanager
def raw_watch(endpoint, user, key=b"a"):
    """Yield a stream that never logs in again or resumes."""
    with RawClient(endpoint) as client:
        stream = (client.log_in(user, "pw") if user else client).watch_stream()
        stream.create(key=key)
        assert stream.wait(lambda: stream.responses)
        assert not stream.responses[0].canceled
        yield stream
        stream.close()


def values(stream):
    return [event.kv.value for response in stream.responses for event in response.events]


@pytest.mark.parametrize("tokens", ["simple", "jwt"])
@pytest.mark.parametrize("route", ["direct", "proxy", ETCD_PROXY])
def test_the_python_client_resumes_the_permitted_watches_of_a_stream(scene):
    alice, root = scene.enter(log_in(scene.endpoint, "alice")), scene.root
    lost, kept = alice.watch("a"), alice.watch("b")
    root.auth_enable()
    root.put("a", "1")
    root.put("b", "1")
    assert read(lost, 1) == [b"1"]
    root.role_revoke_permission("alice", prefix("a"))
    if not scene.is_polled:
        root.put("a", "secret")
    root.put("b", "2")
    with pytest.raises(PermissionDenied):
        lost.next_batch(WAIT_S)
    root.put("b", "3")
    assert read(kept, 3) == [b"1", b"2", b"3"]
    root.user_delete("alice")
    with pytest.raises(AuthFailed):
        kept.next_batch(WAIT_S)


@pytest.mark.parametrize("loser", ["alice", "bob", None], ids=["first", "second", "anonymous"])
@pytest.mark.parametrize("route", ["proxy", ETCD_PROXY])
def test_a_client_of_the_proxy_does_not_live_on_the_rights_of_another(scene, loser):
    if loser:
        scene.root.auth_enable()
    users = ["alice", "bob", "alice", "bob"] if loser else [None, None]
    streams = [scene.enter(raw_watch(scene.endpoint, user)) for user in users]
    eventually(lambda: scene.watchers() == (1 if scene.is_polled else len(set(users))))
    scene.root.user_revoke_role(loser, loser) if loser else scene.root.auth_enable()
    if not scene.is_polled:
        scene.root.put("a", "secret")
    for user, stream in zip(users, streams, strict=True):
        if user == loser:
            assert stream.wait(lambda stream=stream: stream.ended, WAIT_S)
            assert (stream.ended.code, values(stream)) == ("UNAVAILABLE", [])
    scene.root.put("a", "later")
    for user, stream in zip(users, streams, strict=True):
        if user != loser:
            assert stream.wait(lambda stream=stream: b"later" in values(stream), WAIT_S)
            assert len(values(stream)) == (1 if scene.is_polled else 2)


@pytest.mark.parametrize(("route", "tokens"), [("direct", "jwt"), ("proxy", "jwt"), ("proxy", "simple")])
def test_a_stream_does_not_notice_changes_of_other_accounts(scene):
    scene.root.auth_enable()
    bob = scene.enter(raw_watch(scene.endpoint, "bob"))
    scene.root.user_change_password("alice", "new")  # bob's JWT could now not create the watch again
    scene.root.user_delete("alice")
    scene.root.put("a", "1")
    scene.root.role_delete("alice")
    scene.root.put("a", "2")
    assert bob.wait(lambda: len(values(bob)) == 2, WAIT_S)
    assert (len([response for response in bob.responses if response.created]), bob.ended) == (1, None)


@pytest.mark.parametrize(("route", "tokens"), [("direct", "jwt"), ("proxy", "jwt"), ("proxy", "simple")])
def test_a_new_password_cuts_off_only_those_who_do_not_know_it(scene):
    root = scene.root
    root.auth_enable()
    old = scene.enter(raw_watch(scene.endpoint, "alice"))
    watch = scene.enter(log_in(scene.endpoint, "alice")).watch("a")
    rehash_password(scene)
    root.put("a", "1")
    root.put("a", "2")
    assert read(watch, 2) == [b"1", b"2"]
    assert old.wait(lambda: old.ended, WAIT_S)
    assert (old.ended.code, values(old)) == ("UNAVAILABLE", [])
    root.user_change_password("alice", "new")
    root.put("a", "secret")
    with pytest.raises(AuthFailed):
        watch.next_batch(WAIT_S)


@pytest.mark.parametrize("tokens", ["simple", "jwt"])
@pytest.mark.parametrize("program", ["etcdpyctl", pytest.param("etcdctl", marks=pytest.mark.land)])
def test_a_command_logs_in_again_and_names_a_lost_permission(scene, program):
    ours = [sys.executable, "-m", "etcdpy.commands.ctl.main"]
    command = ours if program == "etcdpyctl" else [reference_program(program)]
    root = scene.root
    root.put("a", "1")
    with subprocess.Popen(
        [*command, f"--endpoints={scene.endpoint}", "--user=alice:pw", "watch", "a", "--rev=1"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=clean_environment(),
    ) as process:
        alarm = threading.Timer(WAIT_S, process.kill)
        alarm.start()
        try:
            assert [process.stdout.readline() for _ in range(3)] == ["PUT\n", "a\n", "1\n"]
            root.auth_enable()
            root.put("a", "2")
            assert [process.stdout.readline() for _ in range(3)] == ["PUT\n", "a\n", "2\n"]
            rehash_password(scene)
            root.put("a", "3")
            assert [process.stdout.readline() for _ in range(3)] == ["PUT\n", "a\n", "3\n"]
            root.user_revoke_role("alice", "alice")
            root.put("a", "secret")
            assert (process.stdout.read(), process.wait()) == ("", 5)
            assert "permission denied" in process.stderr.read()
        finally:
            alarm.cancel()
            process.kill()


@pytest.mark.parametrize("change", ["user_revoke_role", "user_change_password"])
@pytest.mark.parametrize("is_websocket", [False, True], ids=["post", "websocket"])
def test_a_watch_of_the_gateway_ends(scene, is_websocket, change):
    scene.root.auth_enable()
    headers = {"Authorization": scene.enter(RawClient(scene.endpoint)).log_in("alice", "pw").token}
    url, request = f"http://{scene.endpoint}/v3/watch", '{"create_request": {"key": "YQ=="}}'

    async def messages(session):
        if is_websocket:
            async with session.ws_connect(url, headers=headers) as socket:
                await socket.send_str(request)
                async for message in socket:
                    yield message.data
        else:
            async with session.post(url, data=request, headers=headers) as response:
                async for line in response.content:
                    yield line.decode()

    async def scenario():
        async with asyncio.timeout(WAIT_S), aiohttp.ClientSession() as session:
            received = messages(session)
            assert '"created":true' in await anext(received)
            getattr(scene.root, change)("alice", "alice")
            scene.root.put("a", "secret")
            return [message async for message in received]

    (error,) = asyncio.run(scenario())
    assert WITHDRAWN in error


def test_a_snapshot_ends_the_watches_whose_rights_it_takes_away(tmp_path):
    async def scenario():
        settings = {"snapshot_count": 100, "snapshot_catchup_entries": 20, "bcrypt_cost": 4}
        async with cluster(tmp_path, **settings) as servers:
            leader = leader_of(servers)
            lagging = next(server for server in servers if server is not leader)
            here, there = (server.client_urls[0].removeprefix("http://") for server in (leader, lagging))
            with ExitStack() as stack:
                root = stack.enter_context(log_in(here, "root"))
                await asyncio.to_thread(add_users, here)
                await asyncio.to_thread(root.auth_enable)
                alice = await asyncio.to_thread(stack.enter_context, raw_watch(there, "alice"))
                bob = await asyncio.to_thread(stack.enter_context, raw_watch(there, "bob"))
                isolate(servers, lagging)
                await asyncio.to_thread(root.user_revoke_role, "alice", "alice")
                await asyncio.to_thread(root.put, "a", "secret")
                await outrun(leader, lagging)
                isolate(servers, lagging, heal=True)
                assert await asyncio.to_thread(bob.wait, lambda: values(bob) == [b"secret"], WAIT_S)
                assert await asyncio.to_thread(alice.wait, lambda: alice.ended, WAIT_S)
                assert (alice.ended.code, values(alice), bob.ended) == ("UNAVAILABLE", [], None)

    run(scenario())
