"""Single RPCs through both clients, on etcd and etcdpy: responses, errors and unreachable endpoints."""

import asyncio
import time
from types import SimpleNamespace
from typing import TYPE_CHECKING

import grpc
import pytest

from etcdpy.client import (
    AsyncClient,
    BadEndpoint,
    Cancelled,
    Client,
    Closed,
    DeadlineExceeded,
    EtcdError,
    InvalidArgument,
    NotSent,
    Settings,
    rpcs,
)
from etcdpy.client.settings import Endpoint, parse_endpoints
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.ports import free_ports

if TYPE_CHECKING:
    from etcdpy.testing.servers import Etcd

pytestmark = pytest.mark.land

UNREACHABLE = "127.0.0.1:1"


def test_sync_call_returns_the_response(either_server: Etcd) -> None:
    with Client(either_server.endpoint) as client:
        put = client.call(rpcs.PUT, pb.PutRequest(key=b"raw", value=b"1"))
        response = client.call(rpcs.RANGE, pb.RangeRequest(key=b"raw"))
        assert [kv.value for kv in response.kvs] == [b"1"]
        assert response.header.revision == put.header.revision


def test_async_calls_return_the_responses(either_server: Etcd) -> None:
    async def scenario() -> None:
        async with AsyncClient(either_server.endpoint) as client:
            await client.call(rpcs.PUT, pb.PutRequest(key=b"raw", value=b"2"))
            response = await client.call(rpcs.RANGE, pb.RangeRequest(key=b"raw"))
            assert [kv.value for kv in response.kvs] == [b"2"]
            chunks = [one async for one in client.receive(rpcs.SNAPSHOT, pb.SnapshotRequest())]
            assert sum(len(chunk.blob) for chunk in chunks) > 0

    asyncio.run(scenario())


def test_error_has_code_and_text(either_server: Etcd) -> None:
    with Client(either_server.endpoint) as client:
        with pytest.raises(InvalidArgument) as caught:
            client.call(rpcs.PUT, pb.PutRequest())
        assert caught.value.code is grpc.StatusCode.INVALID_ARGUMENT
        assert caught.value.text == "etcdserver: key is not provided"
        assert not caught.value.maybe_applied


def test_server_stream_is_received_to_its_end(either_server: Etcd) -> None:
    with Client(either_server.endpoint) as client:
        chunks = list(client.receive(rpcs.SNAPSHOT, pb.SnapshotRequest()))
    assert chunks[-1].remaining_bytes == 0


def test_write_goes_to_the_next_endpoint_if_it_was_not_sent(either_server: Etcd) -> None:
    with Client([UNREACHABLE, either_server.endpoint]) as client:
        before = client.call(rpcs.RANGE, pb.RangeRequest(key=b"x")).header.revision
    with Client([UNREACHABLE, either_server.endpoint]) as client:
        assert client.call(rpcs.PUT, pb.PutRequest(key=b"x")).header.revision == before + 1


@pytest.mark.usefixtures("one_round")
@pytest.mark.usefixtures("one_round")
def test_call_can_be_sent_to_a_chosen_endpoint(either_server: Etcd) -> None:
    with Client([UNREACHABLE, either_server.endpoint]) as client:
        status = client.call(rpcs.STATUS, pb.StatusRequest(), endpoint=either_server.endpoint)
        assert status.version
        with pytest.raises(NotSent):
            client.call(rpcs.STATUS, pb.StatusRequest(), endpoint=UNREACHABLE)


@pytest.mark.parametrize("rpc", [rpcs.RANGE, rpcs.PUT])
@pytest.mark.usefixtures("one_round")
def test_call_without_a_reachable_endpoint_is_not_sent(
    rpc: rpcs.UnaryRpc[pb.RangeRequest, pb.RangeResponse],
) -> None:
    with Client([UNREACHABLE, f"127.0.0.1:{free_ports(1)[0]}"]) as client, pytest.raises(NotSent) as caught:
        client.call(rpc, rpc.request(key=b"x"))
    assert not caught.value.maybe_applied


def test_a_pause_beyond_the_deadline_keeps_the_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [time.monotonic()]

    async def oversleep(seconds: float) -> None:
        now[0] += 3600

    monkeypatch.setattr("etcdpy.client.transport.caller.time", SimpleNamespace(monotonic=lambda: now[0]))
    with Client(UNREACHABLE) as client:
        monkeypatch.setattr(client._caller.transport, "sleep", oversleep)
        sent = []
        send = client._caller.transport.send
        monkeypatch.setattr(client._caller.transport, "send", lambda *call: (sent.append(1), send(*call))[1])
        with pytest.raises(NotSent):
            client.put("key", "value")
    assert len(sent) == 1


def test_write_that_times_out_may_have_been_applied(either_server: Etcd) -> None:
    with Client(either_server.endpoint) as client:
        client.call(rpcs.RANGE, pb.RangeRequest(key=b"x"))
        with pytest.raises(DeadlineExceeded) as caught:
            client.call(rpcs.LOCK, rpcs.LOCK.request(name=acquire_lock(client), lease=0), timeout=0.2)
        assert caught.value.maybe_applied


class StreamReset(grpc.RpcError):
    """The error of grpcio for a stream that the server has cancelled."""

    def code(self) -> grpc.StatusCode:
        return grpc.StatusCode.CANCELLED

    def details(self) -> str:
        return "Stream removed"


@pytest.mark.parametrize(("timeout", "expected"), [(0.01, DeadlineExceeded), (60, Cancelled)])
def test_reset_at_the_deadline_is_a_timeout(
    monkeypatch: pytest.MonkeyPatch, timeout: float, expected: type[EtcdError]
) -> None:
    """The server's timer may end a call before the client's."""

    async def send(*_: object) -> None:
        time.sleep(0.01)  # past the shorter deadline
        raise StreamReset

    with Client(UNREACHABLE) as client:
        monkeypatch.setattr(client._caller.transport, "send", send)
        with pytest.raises(expected):
            client.call(rpcs.PUT, pb.PutRequest(key=b"x"), timeout=timeout)


def acquire_lock(client: Client) -> bytes:
    client.call(rpcs.LOCK, rpcs.LOCK.request(name=b"held"))
    return b"held"


def test_closed_client_refuses_calls(either_server: Etcd) -> None:
    client = Client(either_server.endpoint)
    client.close()
    with pytest.raises(Closed):
        client.call(rpcs.RANGE, pb.RangeRequest(key=b"x"))
    with pytest.raises(Closed):
        next(client.receive(rpcs.SNAPSHOT, pb.SnapshotRequest()))


@pytest.mark.parametrize(
    ("text", "target", "secure"),
    [
        ("localhost", "localhost:2379", False),
        ("127.0.0.1:1234", "127.0.0.1:1234", False),
        ("http://[::1]:99", "[::1]:99", False),
        ("https://etcd.example:443/", "etcd.example:443", True),
        ("unix:///run/etcd.sock", "unix:/run/etcd.sock", False),
        ("unixs:relative", "unix:relative", True),
        ("unix:///run/#1/grün", "unix:/run/%231/gr%C3%BCn", False),
        ("unix:/run/etcd.sock", "unix:/run/etcd.sock", False),
        ("unix:2379", "unix:2379", False),
        (":99", "localhost:99", False),
        ("HTTPS://:99/v3/kv?a=b", "localhost:99", True),
        ("http://a:1\r", "a:1", False),
        ("a:1 b:2", None, None),
        ("a;b:2", None, None),
        ("::1", None, None),
        ("ftp://x", None, None),
        ("http://", None, None),
        ("host:port", None, None),
        ("host:1/path", None, None),
        ("user@host:1", None, None),
    ],
)
def test_endpoint_is_parsed_or_refused(text: str, target: str | None, secure: bool | None) -> None:
    if target is None:
        with pytest.raises(BadEndpoint):
            Client(text)
        return
    endpoint = Endpoint.parse(text)
    assert (endpoint.target, endpoint.is_secure(None)) == (target, secure)


def test_endpoint_list_is_split_and_must_not_be_empty() -> None:
    assert parse_endpoints(" a:1, b:2,,") == ("a:1", "b:2")
    for quoted in ("a:1,b:2\r", '"a:1", "b:2"'):
        assert parse_endpoints(quoted) == ("a:1", "b:2")
    with pytest.raises(BadEndpoint):
        Settings(endpoints=())


def test_error_text_says_when_the_outcome_is_unknown() -> None:
    assert str(EtcdError("gone", maybe_applied=True)) == "gone (whether it took effect is not known)"
