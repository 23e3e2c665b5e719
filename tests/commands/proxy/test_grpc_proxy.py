"""`etcdpy grpc-proxy` in front of real servers, used by real clients."""

import random
import subprocess
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING

import pytest

from etcdpy.client import Client as EtcdClient
from etcdpy.client import PermissionDenied, Tls, prefix
from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client, Refusal
from tests.support.differential_run import DifferentialRun, revision_of
from tests.support.pki import Authority
from tests.support.programs import clean_environment
from tests.support.proxies import GrpcProxy
from tests.support.quorum import MixedCluster
from tests.support.response_comparison import comparable
from tests.support.scrape import fetch, scrape
from tests.support.sequence import Sequence, UnaryCall
from tests.support.server import Server
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from google.protobuf.message import Message

    from tests.support.programs import Kind

pytestmark = pytest.mark.land


WAIT_S = 60.0
WATCHERS = 1000
STREAMS = 20


# The same responses as without a proxy, and as through etcd's.


def test_responses_through_the_proxy_are_those_of_a_member(
    reference: Kind, candidate: Kind, seed: int, tmp_path: Path, either_kind: Kind
) -> None:
    with (
        Server(reference, tmp_path / "reference") as direct,
        Server(either_kind, tmp_path / "behind") as member,
        GrpcProxy(candidate, tmp_path / "proxy", [member.endpoint]) as proxy,
        closing(DifferentialRun(direct, proxy, seed)) as run,
    ):
        run.play(400)


def operations(request: Message) -> Iterator[pb.RequestOp]:
    """Yield the operations of a Txn, also of nested ones."""
    if isinstance(request, pb.TxnRequest):
        for operation in (*request.success, *request.failure):
            yield operation
            yield from operations(operation.request_txn)


@pytest.mark.release
def test_responses_are_those_of_etcds_proxy(
    reference: Kind, candidate: Kind, seed: int, tmp_path: Path, either_kind: Kind
) -> None:
    """Only the status codes of errors differ: etcd's proxy replaces most of them by UNKNOWN."""
    sequence = Sequence(random.Random(seed))
    with ExitStack() as stack:
        clients = []
        for kind, name in ((reference, "left"), (candidate, "right")):
            member = stack.enter_context(Server(either_kind, tmp_path / name))
            proxy = stack.enter_context(GrpcProxy(kind, tmp_path / f"{name}-proxy", [member.endpoint]))
            clients.append(stack.enter_context(Client(proxy.endpoint)))
        left, right = clients
        for _ in range(300):
            action = sequence.next()
            if not isinstance(action, UnaryCall):
                continue
            request = action.request
            if any(one.WhichOneof("request") is None for one in operations(request)):
                continue  # this ends etcd's proxy
            expected, found = left.outcome(request), right.outcome(request)
            if isinstance(expected, Refusal):
                assert isinstance(found, Refusal)
                assert found.text == expected.text, request
                continue
            assert comparable(request, found) == comparable(request, expected), request
            sequence.record_revision(revision_of(expected))
            sequence.record_success(request)


@pytest.mark.release
@pytest.mark.parametrize(
    "flags",
    [
        ["--resolver-prefix=/proxies"],
        ["--resolver-ttl=60"],
        ["--auto-tls", "--self-signed-cert-validity=0"],
        ["--listen-addr=127.0.0.1"],
        ["--unknown"],
    ],
)
def test_invalid_settings_end_it_like_etcds(
    reference: Kind, candidate: Kind, tmp_path: Path, flags: list[str]
) -> None:
    assert refusal(candidate, tmp_path, flags) == refusal(reference, tmp_path, flags)


@pytest.mark.release
def test_a_client_certificate_with_a_name_is_refused(
    reference: Kind, candidate: Kind, tmp_path: Path
) -> None:
    identity = Authority(tmp_path).client("root")
    flags = [f"--cert={identity.cert}", f"--key={identity.key}"]
    expected = f"cert has non empty Common Name (root): {identity.cert}"
    for kind in (reference, candidate):
        assert refusal(kind, tmp_path, flags) == (1, expected)


def refusal(kind: Kind, directory: Path, flags: list[str]) -> tuple[int, str]:
    """Run the proxy with invalid settings; return its exit code and its message, without log lines."""
    done = subprocess.run(
        [*kind.command, "grpc-proxy", "start", *flags],
        cwd=directory,
        env=clean_environment(),
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        check=False,
    )
    return done.returncode, next(line for line in done.stderr.splitlines() if not line.startswith("{"))


# Watches.


def test_a_thousand_watchers_of_a_key_cost_the_cluster_one_watch(server: Server, proxy: GrpcProxy) -> None:
    with Client(server.endpoint) as direct, ExitStack() as stack:
        streams = []
        for _ in range(STREAMS):
            stream = stack.enter_context(Client(proxy.endpoint)).watch_stream()
            stack.callback(stream.close)
            for _ in range(WATCHERS // STREAMS):
                stream.create(key=b"k")
            streams.append(stream)
        for stream in streams:
            assert stream.wait(lambda one=stream: len(one.responses) == WATCHERS // STREAMS)
        eventually(lambda: scrape(server.endpoint).value("etcd_debugging_mvcc_watcher_total") == 1)
        direct.put(b"k", b"v")
        for stream in streams:
            assert stream.wait(lambda one=stream: len(one.responses) == 2 * WATCHERS // STREAMS)
            events = stream.responses[WATCHERS // STREAMS :]
            assert {response.watch_id for response in events} == set(range(WATCHERS // STREAMS))
            assert {event.kv.value for response in events for event in response.events} == {b"v"}
    eventually(lambda: scrape(server.endpoint).value("etcd_debugging_mvcc_watcher_total") == 0)


@pytest.mark.release
def test_a_slow_client_gets_every_event_and_delays_no_other(server: Server, proxy: GrpcProxy) -> None:
    count, value = 200, bytes(300_000)
    with (
        EtcdClient(proxy.endpoint) as slow,
        EtcdClient(proxy.endpoint) as fast,
        Client(server.endpoint) as direct,
        slow.watch("k") as unread,
        fast.watch("k") as watch,
    ):
        # This lock stops the thread that reads the stream.
        with unread._stream.lock:
            for _ in range(count):
                direct.put(b"k", value)
            seen = [next(watch).revision for _ in range(count)]
        assert [next(unread).revision for _ in range(count)] == seen


@pytest.mark.release
def test_a_watch_continues_when_its_member_fails(candidate: Kind, member_kind: Kind, tmp_path: Path) -> None:
    with (
        MixedCluster(tmp_path, [member_kind] * 3) as cluster,
        GrpcProxy(candidate, tmp_path / "proxy", [one.endpoint for one in cluster.members]) as proxy,
        EtcdClient(proxy.endpoint) as client,
        client.watch(prefix("")) as watch,
    ):
        client.put("k", "1")
        assert next(watch).value == b"1"
        cluster.kill(cluster.members[0])  # the first endpoint
        eventually(lambda: client.put("k", "2"))  # the client does not repeat a write of unknown outcome
        assert next(watch).value == b"2"


@pytest.mark.release
def test_watches_that_require_a_leader_end_without_one(
    candidate: Kind, member_kind: Kind, tmp_path: Path
) -> None:
    with (
        MixedCluster(tmp_path, [member_kind] * 3) as cluster,
        GrpcProxy(candidate, tmp_path / "proxy", [one.endpoint for one in cluster.members]) as proxy,
        Client(proxy.endpoint) as client,
    ):
        client.metadata = (("hasleader", "true"),)
        stream = client.watch_stream()
        stream.create(key=b"k")
        assert stream.wait(lambda: len(stream.responses) == 1)
        for member in cluster.members[:2]:
            cluster.kill(member)
        assert stream.wait(lambda: stream.ended is not None)
        assert stream.ended == Refusal("UNAVAILABLE", "etcdserver: no leader")


# Users.


def test_tokens_decide_what_is_read_and_watched(server: Server, proxy: GrpcProxy) -> None:
    with EtcdClient(proxy.endpoint) as client:
        client.put("a/1", "secret")
        for name, role in (("root", "root"), ("alice", "reader"), ("bob", "nobody")):
            client.user_add(name, "pw")
            client.role_add(role)
            client.user_grant_role(name, role)
        client.role_grant_permission("reader", "read", prefix("a/"))
        client.auth_enable()
    with (
        EtcdClient(proxy.endpoint, user="alice", password="pw") as alice,
        EtcdClient(proxy.endpoint, user="bob", password="pw") as bob,
        EtcdClient(server.endpoint, user="root", password="pw") as root,
        alice.watch("a/1") as watch,
    ):
        for _ in range(2):
            assert alice.get("a/1", serializable=True).value == b"secret"
        for read in (lambda: bob.get("a/1", serializable=True), lambda: bob.watch("a/1")):
            with pytest.raises(PermissionDenied):
                read()
        root.put("a/1", "changed")
        assert next(watch).value == b"changed"


# Settings.


@pytest.mark.release
def test_a_namespace_separates_the_keys(candidate: Kind, server: Server, tmp_path: Path) -> None:
    with (
        GrpcProxy(candidate, tmp_path / "proxy", [server.endpoint], ["--namespace=app/"]) as proxy,
        EtcdClient(proxy.endpoint) as inside,
        EtcdClient(server.endpoint) as outside,
        inside.watch(prefix("")) as watch,
    ):
        outside.put("other", "1")
        inside.put("k", "2")
        assert outside.get("app/k").value == b"2"
        assert [kv.key for kv in inside.get(prefix(""))] == [b"k"]
        assert next(watch).key == b"k"
        with inside.lock("mutex") as lock:
            assert [kv.key for kv in outside.get(prefix("app/mutex"))] == [b"app/" + lock.key]
        with inside.lease(60) as lease:
            inside.put("leased", "3", lease=lease)
            outside.put("beside", "4", lease=lease.id)
            assert inside.time_to_live(lease, keys=True).keys == [b"leased"]
        assert inside.delete(prefix("")).deleted == 1
        assert outside.get("other").value == b"1"


@pytest.mark.release
def test_tls_on_both_sides(candidate: Kind, member_kind: Kind, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "pki")
    identity, client = authority.server(), authority.client("")
    member = Server(member_kind, tmp_path / "server")
    member.flags = (
        f"--listen-client-urls=https://{member.endpoint}",
        f"--advertise-client-urls=https://{member.endpoint}",
        *identity.server_flags,
        f"--trusted-ca-file={authority.ca}",
    )
    flags = [
        *identity.server_flags,
        f"--trusted-ca-file={authority.ca}",
        f"--cacert={authority.ca}",
        f"--cert={client.cert}",
        f"--key={client.key}",
    ]
    tls = Tls(ca=authority.ca, cert=client.cert, key=client.key)
    with (
        member,
        GrpcProxy(candidate, tmp_path / "proxy", [f"https://{member.endpoint}"], flags) as proxy,
        EtcdClient(f"https://{proxy.endpoint}", tls=tls) as through,
    ):
        assert through.put("k", "v").header.revision == 2
        assert through.get("k").value == b"v"


@pytest.mark.release
def test_proxies_of_both_kinds_list_each_other(
    reference: Kind, candidate: Kind, server: Server, tmp_path: Path
) -> None:
    flags = ["--resolver-prefix=/proxies", "--resolver-ttl=5"]
    with (
        GrpcProxy(reference, tmp_path / "left", [server.endpoint], flags) as left,
        GrpcProxy(candidate, tmp_path / "right", [server.endpoint], flags) as right,
        EtcdClient(left.endpoint) as one,
        EtcdClient(right.endpoint) as other,
    ):
        expected = {left.endpoint, right.endpoint}
        for client in (one, other):
            eventually(lambda c=client: {url for m in c.member_list() for url in m.client_urls} == expected)
        right.stop()
        eventually(lambda: [m.client_urls for m in one.member_list()] == [[left.endpoint]])


@pytest.mark.release
@pytest.mark.parametrize("has_auth", [False, True])
def test_health_and_metrics(server: Server, proxy: GrpcProxy, has_auth: bool) -> None:
    if has_auth:
        with EtcdClient(server.endpoint) as client:
            client.user_add("root", "pw")
            client.role_add("root")
            client.user_grant_role("root", "root")
            client.auth_enable()
    assert fetch(proxy.endpoint, "/metrics").text.startswith("# HELP etcd_")
    for path in ("/health", "/proxy/health"):
        assert fetch(proxy.endpoint, path).text == '{"health":"true","reason":""}'
    server.kill()
    for path in ("/health", "/proxy/health"):
        page = fetch(proxy.endpoint, path)
        assert page.status == 503
        assert '"reason":"GET ERROR:' in page.text
    assert "etcd_grpc_proxy_cache_hits_total 0" in fetch(proxy.endpoint, "/proxy/metrics").text


@pytest.mark.release
def test_a_signal_ends_it(proxy: GrpcProxy) -> None:
    assert proxy.stop() == -15
