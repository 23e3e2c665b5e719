"""OpenSSL caches only the latest few sessions of a server, whatever its clients do."""

import asyncio
import contextlib
import ssl

import pytest

from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.contexts import Observer, ReloadingContext
from etcdpy.net.tls.settings import Setup
from tests.api.rpc.listening import on_both_loops
from tests.net.tls.handshakes import client_port_tls, handshake, peer_port_tls
from tests.support.pki import Authority

pytestmark = pytest.mark.land

LIMIT = 4
OP_NO_EXTENDED_MASTER_SECRET = 1  # Python does not export it


class Failures(Observer):
    count = 0

    def failed(self, remote, error):
        self.count += 1


@pytest.fixture
def authority(tmp_path, monkeypatch):
    monkeypatch.setattr("etcdpy.net.tls.sessions.SESSIONS_MAX", LIMIT)
    return Authority(tmp_path, "root")


def server_context(authority, kind="client port"):
    own = authority.member()
    if kind == "client port":  # also that of the metrics and of the proxy
        return client_port_tls(own, authority.ca).context
    if kind == "peer port":
        return peer_port_tls(own, authority.ca).server_context
    return ReloadingContext(Setup(is_server=True, cert=own.cert, key=own.key, verifies=False))


def client_context(authority, version=ssl.TLSVersion.TLSv1_2):
    context = authority.trust()
    user = authority.client()
    context.load_cert_chain(user.cert, user.key)
    context.maximum_version = version
    return context


def cached_sessions(context):
    return context._current.first.session_stats()["number"]


@pytest.mark.release
@pytest.mark.parametrize("kind", ["client port", "peer port", "without client certificates"])
@pytest.mark.parametrize("options", [0, ssl.OP_NO_TICKET, OP_NO_EXTENDED_MASTER_SECRET])
def test_only_the_latest_sessions_are_kept(authority, kind, options):
    ours = server_context(authority, kind)
    ours.observer = Failures()
    theirs = client_context(authority)
    theirs.options |= options
    connections = [handshake(theirs, ours) for _ in range(3 * LIMIT)]
    assert cached_sessions(ours) == LIMIT
    for client, _ in connections[-LIMIT:] * 2:
        connections.append(handshake(theirs, ours, client.session))  # freeing it may drop the session
        assert connections[-1][1].session_reused
    client, server = connections[0]
    assert not handshake(theirs, ours, client.session)[1].session_reused
    client.write(b"still open")
    assert server.read(100) == b"still open"
    assert ours.observer.count == 0


def test_sessions_of_tls13_are_not_kept(authority):
    ours = server_context(authority)
    connection = handshake(client_context(authority, ssl.TLSVersion.TLSv1_3), ours)
    assert connection[1].version() == "TLSv1.3"
    assert cached_sessions(ours) == 0


def test_sessions_count_even_if_the_client_is_refused_at_the_end(authority, monkeypatch):
    refused = []

    def refuse(connection):
        refused.append(connection)  # OpenSSL may drop the session when the connection is freed
        raise BadCertificate("refused")

    ours = server_context(authority)
    theirs = client_context(authority)
    monkeypatch.setattr("etcdpy.net.tls.contexts.Connection._finish", refuse)
    for _ in range(3 * LIMIT):
        with pytest.raises(ssl.SSLError, match="refused"):
            handshake(theirs, ours)
    assert cached_sessions(ours) == LIMIT


@on_both_loops
async def test_the_limit_holds_with_the_tls_layer_of_the_event_loop(authority):
    ours = server_context(authority, "peer port")
    theirs = client_context(authority)

    class Closing(asyncio.Protocol):
        def connection_made(self, transport):
            transport.close()

    async with await asyncio.get_running_loop().create_server(Closing, "127.0.0.1", 0, ssl=ours) as server:
        for _ in range(3 * LIMIT):
            reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname(), ssl=theirs)
            await reader.read()
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()
    assert cached_sessions(ours) == LIMIT
