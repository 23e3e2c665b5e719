"""The client port closes the open connections of a revoked certificate, and no others."""

import asyncio
import datetime

import pytest

from etcdpy.net import revoked_connections
from etcdpy.net.revoked_connections import CLOSED
from etcdpy.net.tls import verifier
from tests.api.rpc.listening import GrpcPeer, LogRecorder, Peer, client_port, on_both_loops
from tests.support.pki import Authority
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


def port_with_list(authority, crl, log):
    server = authority.server()
    files = {
        "cert_file": server.cert,
        "key_file": server.key,
        "trusted_ca_file": authority.ca,
        "client_crl_file": crl,
    }
    settings = {name: str(path) for name, path in files.items()}
    return client_port(authority.directory, "https://127.0.0.1:0", log=log, **settings)


async def connect(url, authority, identity):
    """Return a gRPC and an HTTP/1.1 connection that have been served."""
    grpc = await GrpcPeer.connect(url, authority.trust(identity, ["h2"]))
    grpc.send_preface()
    http = await Peer.connect(url, authority.trust(identity))
    await check_served(grpc, http)
    return grpc, http


async def check_served(grpc, http):
    assert (await grpc.call()).status == (0, "")
    assert (await http.http_request())[0] == 200


@on_both_loops
async def test_only_a_revocation_closes_connections(authority, monkeypatch):
    monkeypatch.setattr(revoked_connections, "STEP_CONNECTIONS_MAX", 1)
    monkeypatch.setattr("etcdpy.api.rpc.port.listeners.TICK_S", 0.05)
    alice, bob, log = authority.client("alice"), authority.client("bob"), LogRecorder()
    crl = authority.revoke()
    async with port_with_list(authority, crl, log) as listeners:
        (url,) = listeners.urls
        revoked = await connect(url, authority, alice)
        good = await connect(url, authority, bob)
        lists = listeners.port.transports[0].get_extra_info("ssl_object")._generation.verifier.revocations

        crl.write_text("damaged")
        await wait_until(lambda: lists._polled.data == b"damaged")
        monkeypatch.setattr(verifier, "now", lambda: datetime.datetime(2999, 1, 1, tzinfo=datetime.UTC))
        await check_served(*revoked)

        authority.revoke(alice)
        await asyncio.gather(*(peer.read_to_end() for peer in revoked))
        await check_served(*good)
        assert [f"{alice.serial:x}" in line["error"] for line in log.find(CLOSED)] == [True, True]
