"""Distributed tracing: etcd and etcdpy send the same spans to a collector."""

import re
import signal
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import lock_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.cluster import MemberFailed
from tests.support.client import Client
from tests.support.quorum import MixedCluster
from tests.support.scrape import fetch
from tests.support.server import Server
from tests.support.span_receiver import SpanReceiver

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from google.protobuf.message import Message

    from tests.support.programs import Kind

pytestmark = pytest.mark.release


EVERY = 1_000_000
LEASE = 7
UNKNOWN_LEASE = 8


def flags(address: str, rate: int) -> list[str]:
    return [
        "--enable-distributed-tracing",
        f"--distributed-tracing-address={address}",
        f"--distributed-tracing-sampling-rate={rate}",
    ]


def parent(trace: int, *, sampled: bool = True) -> tuple[tuple[str, str], ...]:
    """Return the metadata of a client's span."""
    return ("traceparent", f"00-{trace:032x}-{trace:016x}-{sampled:02x}"), ("tracestate", "vendor=1")


def traces(kind: Kind, directory: Path, rate: int, use: Callable[[Client, Server], None]) -> dict[int, str]:
    """Return the traces that a server has exported by its end, without its port and chosen lease ids."""
    with SpanReceiver() as receiver:
        arguments = [*flags(receiver.address, rate), "--distributed-tracing-instance-id=one"]
        with Server(kind, directory / f"{kind.name}-{rate}", arguments) as server:
            with Client(server.endpoint) as client:
                use(client, server)
            server.stop()
        chosen = re.compile(rf"\b({server.client_port}|\d{{15,}}|[0-9a-f]{{13,16}}(?='))")
        return {trace: chosen.sub("*", text) for trace, text in receiver.traces().items()}


def put_op(key: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key))


REQUESTS: tuple[Message, ...] = (
    pb.PutRequest(key=b"key", value=b"value"),
    pb.PutRequest(),
    pb.PutRequest(key=b"key", lease=UNKNOWN_LEASE),
    pb.PutRequest(key=b"key", value=bytes(2_000_000)),
    pb.RangeRequest(key=b"key"),
    pb.RangeRequest(key=b"a", range_end=b"z", limit=3, revision=2, keys_only=True, serializable=True),
    pb.RangeRequest(key=b"key", count_only=True, revision=99),
    pb.DeleteRangeRequest(key=b"a", range_end=b"b"),
    pb.DeleteRangeRequest(),
    pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"key"))]),
    pb.TxnRequest(
        compare=[pb.Compare(key=b"other"), pb.Compare(key=b"key")],
        success=[pb.RequestOp(request_txn=pb.TxnRequest()), put_op(b"a"), put_op(b"b")],
        failure=[put_op(b"key"), pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"b"))],
    ),
    pb.TxnRequest(success=[put_op(b"twice"), put_op(b"twice")]),
    pb.CompactionRequest(revision=2, physical=True),
    pb.CompactionRequest(revision=1),
    pb.LeaseGrantRequest(TTL=100),
    pb.LeaseGrantRequest(TTL=100, ID=LEASE),
    pb.LeaseGrantRequest(TTL=100, ID=LEASE),
    pb.LeaseTimeToLiveRequest(ID=LEASE),
    pb.LeaseRevokeRequest(ID=UNKNOWN_LEASE),
    lock_pb2.LockRequest(name=b"lock"),
    pb.AlarmRequest(),
    pb.AuthUserAddRequest(name="root", password="secret"),
    pb.AuthUserGrantRoleRequest(user="root", role="root"),
    pb.AuthRoleAddRequest(name="root"),
    pb.AuthUserGrantRoleRequest(user="root", role="root"),
    pb.AuthEnableRequest(),
    pb.PutRequest(key=b"key"),
    pb.RangeRequest(key=b"key"),
    pb.LeaseRevokeRequest(ID=LEASE),
    pb.CompactionRequest(revision=3),
)
UNKNOWN_TOKEN_REQUESTS: tuple[Message, ...] = (
    pb.PutRequest(key=b"key"),
    pb.RangeRequest(key=b"key"),
    pb.LeaseRevokeRequest(ID=LEASE),
    pb.CompactionRequest(revision=3),
    pb.AuthUserListRequest(),
    pb.MemberListRequest(),
)


def use_all_methods(client: Client, server: Server) -> None:
    """Make calls with the trace ids 1, 2, 3 and so on."""
    trace = 0

    def next_trace() -> None:
        nonlocal trace
        trace += 1
        client.metadata = parent(trace)

    next_trace()
    client.stream("/etcdserverpb.KV/RangeStream", pb.RangeRequest(key=b"key"), pb.RangeStreamResponse)
    next_trace()
    client.stream("/etcdserverpb.KV/RangeStream", pb.RangeRequest(), pb.RangeStreamResponse)
    next_trace()
    client.keep_alive(UNKNOWN_LEASE)
    next_trace()
    use_watches(client)
    client.metadata = parent(99, sampled=False)
    client.put(b"not sampled")
    client.metadata = ()
    client.put(b"root span")
    headers = {"Grpc-Metadata-Traceparent": parent(100)[0][1]}
    fetch(server.endpoint, "/v3/maintenance/status", "POST", headers)
    for request in REQUESTS:
        next_trace()
        client.outcome(request)
    client.token = "unknown"
    for request in UNKNOWN_TOKEN_REQUESTS:
        next_trace()
        client.outcome(request)
    next_trace()
    client.keep_alive(LEASE)


def use_watches(client: Client) -> None:
    stream = client.watch_stream()
    stream.create(range_end=b"\0", progress_notify=True)
    stream.create(key=b"b", range_end=b"a")
    stream.create(key=b"c", range_end=b"d", watch_id=5, start_revision=1, prev_kv=True, fragment=True)
    stream.create(key=b"c", watch_id=5)
    stream.create(key=b"c", start_revision=-1)
    stream.cancel_watch(5)
    assert stream.wait(lambda: len(stream.responses) == 6), stream.responses
    stream.close()


def test_all_methods_have_the_spans_of_etcd(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    theirs, ours = (traces(kind, tmp_path, EVERY, use_all_methods) for kind in (reference, candidate))
    named = len(REQUESTS) + len(UNKNOWN_TOKEN_REQUESTS) + 5
    assert set(range(1, named + 1)) | {100} == {trace for trace in theirs if trace <= 100}
    for trace in (*range(1, named + 1), 100):
        assert ours.pop(trace) == theirs.pop(trace)
    # The put without a parent is left. On a busy machine, etcd can have further traces without one.
    assert ours
    assert set(ours.values()) <= set(theirs.values())


def test_without_sampling_only_the_traces_of_clients_are_continued(
    reference: Kind, candidate: Kind, tmp_path: Path
) -> None:
    def use(client: Client, _: Server) -> None:
        client.put(b"key")
        client.metadata = parent(1, sampled=False)
        client.put(b"key")
        client.metadata = parent(2)
        client.put(b"key")

    theirs, ours = (traces(kind, tmp_path, 0, use) for kind in (reference, candidate))
    assert ours == theirs
    assert list(ours) == [2]


def test_put_through_a_follower(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    with (
        SpanReceiver() as receiver,
        MixedCluster(tmp_path, [reference, candidate, candidate], flags(receiver.address, 0)) as cluster,
    ):
        cluster.move_leader(cluster.members[2])
        for trace, member in enumerate(cluster.members[:2], start=1):
            with Client(member.endpoint) as client:
                client.metadata = parent(trace)
                client.put(b"key")
            cluster.stop_member(member)
        theirs, ours = (
            text.replace(str(member.client_port), "*").replace(f"{trace:016x}", "*")
            for (trace, text), member in zip(receiver.traces().items(), cluster.members, strict=False)
        )
    assert ours == theirs


def test_member_works_and_stops_without_a_collector(
    candidate: Kind, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The exporter then tries for longer than `stop` waits.
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "600")
    with SpanReceiver() as receiver:
        pass  # nothing listens on its port any more
    with Server(candidate, tmp_path, flags(receiver.address, EVERY)) as server:
        with Client(server.endpoint) as client:
            client.put(b"key")
        assert server.stop() == -signal.SIGTERM


def test_packages_are_needed_only_if_enabled(
    candidate: Kind, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "opentelemetry").mkdir()
    (tmp_path / "opentelemetry" / "__init__.py").touch()
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    with Server(candidate, tmp_path):
        pass
    with pytest.raises(MemberFailed, match=r"install .*opentelemetry-sdk"):
        Server(candidate, tmp_path, ["--enable-distributed-tracing"]).start()
