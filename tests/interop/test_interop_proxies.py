"""Proxies in front of etcdpy: `etcd gateway` (TCP), `etcd grpc-proxy`, and our own."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client, Refusal
from tests.support.proxies import Gateway, GrpcProxy
from tests.support.server import Server
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.release


PROXIES = [(maker, proxy) for maker in ("reference", "candidate") for proxy in (Gateway, GrpcProxy)]


@pytest.mark.parametrize(("maker", "proxy"), PROXIES)
def test_calls_through_a_proxy_succeed(
    request: pytest.FixtureRequest,
    candidate: Kind,
    tmp_path: Path,
    maker: str,
    proxy: type[Gateway | GrpcProxy],
) -> None:
    kind: Kind = request.getfixturevalue(maker)
    with (
        Server(candidate, tmp_path / "server") as server,
        proxy(kind, tmp_path / "proxy", [server.endpoint]) as proxied,
        Client(server.endpoint) as direct,
        Client(proxied.endpoint) as client,
    ):
        eventually(lambda: not isinstance(client.outcome(pb.RangeRequest(key=b"k"), 1.0), Refusal))
        stream = client.watch_stream()
        stream.create(key=b"k", range_end=b"l")
        assert stream.wait(lambda: bool(stream.responses))
        client.put(b"k1", b"through")
        assert direct.range(b"k1").kvs[0].value == b"through"
        direct.put(b"k2", b"beside")
        assert client.range(b"k2").kvs[0].value == b"beside"
        put = pb.RequestOp(request_put=pb.PutRequest(key=b"k3"))
        assert client.ask(pb.TxnRequest(success=[put]), pb.TxnResponse).succeeded
        assert stream.wait(lambda: sum(len(one.events) for one in stream.responses) == 3)
        stream.close()
        lease = client.ask(pb.LeaseGrantRequest(TTL=60), pb.LeaseGrantResponse).ID
        eventually(lambda: getattr(client.keep_alive(lease), "TTL", 0) == 60)
        refused = client.outcome(pb.PutRequest())
        assert isinstance(refused, Refusal)
        assert (
            refused.text == "etcdserver: key is not provided"
        )  # grpc-proxy does not forward the status code
