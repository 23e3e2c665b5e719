"""TLS handshakes run in a thread, and share OpenSSL's buffers with the established connections."""

import socket
import ssl
import threading
from contextlib import asynccontextmanager, suppress

import pytest

from etcdpy.api.rpc.port import tls_handshakes, tls_transport
from etcdpy.api.rpc.port.connection import Connection
from etcdpy.api.rpc.port.tls_handshakes import Buffers, HandshakeThread
from etcdpy.net.tls import contexts
from tests.api.rpc.listening import GrpcPeer, Peer, client_port, on_both_loops
from tests.support.pki import Authority
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.land, pytest.mark.patches]

SERVER_HELLO = b"\x16"
HANG_S = 30


class Gate:
    """Holds the next step of a handshake, with its input in the buffer, until the event loop waits for it."""

    def __init__(self, monkeypatch):
        self.is_reached = False
        self.is_passed = False
        self.opened = threading.Event()
        do_handshake = contexts.Connection.do_handshake
        wait = HandshakeThread.wait

        def held(connection):
            self.is_reached = True
            self.opened.wait(HANG_S)
            self.is_passed = True
            do_handshake(connection)

        def open_and_wait(thread):
            if self.is_reached:
                self.opened.set()
            wait(thread)

        monkeypatch.setattr(contexts.Connection, "do_handshake", held)
        monkeypatch.setattr(HandshakeThread, "wait", open_and_wait)


class Site:
    """A TLS port with one established connection: `client` is one end, and `transport` the other."""

    def __init__(self, authority, listeners, client):
        self.authority = authority
        self.listeners = listeners
        self.client = client
        (connection,) = listeners.port.connections
        assert isinstance(connection, Connection)
        self.transport = connection.transport

    async def send_hello(self):
        outgoing = ssl.MemoryBIO()
        with suppress(ssl.SSLWantReadError):
            self.authority.trust().wrap_bio(ssl.MemoryBIO(), outgoing, False, "localhost").do_handshake()
        newcomer = await Peer.connect(self.listeners.urls[0])
        newcomer.write(outgoing.read())
        return newcomer

    async def hold_handshake(self, monkeypatch):
        gate = Gate(monkeypatch)
        newcomer = await self.send_hello()
        await wait_until(lambda: gate.is_reached)
        return gate, newcomer


@asynccontextmanager
async def serve(tmp_path, monkeypatch):
    monkeypatch.setattr(tls_handshakes, "HURRY_S", 2 * HANG_S)
    authority = Authority(tmp_path)
    identity = authority.server()
    files = {"cert_file": str(identity.cert), "key_file": str(identity.key)}
    async with client_port(tmp_path, "https://127.0.0.1:0", **files) as listeners:
        client = await GrpcPeer.connect(listeners.urls[0], authority.trust(alpn=["h2"]))
        client.send_preface()
        await client.call()
        yield Site(authority, listeners, client)


@pytest.mark.skipif(not hasattr(socket, "TCP_QUICKACK"), reason="needs Linux's TCP_QUICKACK")
@on_both_loops
async def test_a_last_message_without_an_answer_is_acknowledged_at_once(tmp_path, monkeypatch):
    """A client with Nagle's algorithm holds its first request back until then."""
    async with serve(tmp_path, monkeypatch) as site:
        connections = site.listeners.port.connections
        await Peer.connect(site.listeners.urls[0], site.authority.trust())
        await wait_until(lambda: sum(isinstance(other, Connection) for other in connections) == 2)
        (transport,) = {connection.transport for connection in connections} - {site.transport}
        assert transport.get_extra_info("ssl_object").version() == "TLSv1.3"
        assert transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK)


@on_both_loops
async def test_a_request_does_not_wait_for_a_handshake(tmp_path, monkeypatch):
    async with serve(tmp_path, monkeypatch) as site:
        gate, newcomer = await site.hold_handshake(monkeypatch)
        assert (await site.client.call()).status == (0, "")
        assert not gate.is_passed
        gate.opened.set()
        assert await newcomer.read(1) == SERVER_HELLO


@pytest.mark.parametrize("action", ["read", "write", "close"])
@on_both_loops
async def test_a_connection_waits_for_a_handshake_that_has_its_buffers(tmp_path, monkeypatch, action):
    monkeypatch.setattr(tls_transport, "BUFFER_PAIRS", 1)
    async with serve(tmp_path, monkeypatch) as site:
        gate, newcomer = await site.hold_handshake(monkeypatch)
        if action == "read":
            assert (await site.client.call()).status == (0, "")
        elif action == "write":
            site.transport.write(b"more")
        else:
            site.transport.close()
        assert gate.is_passed
        assert await newcomer.read(1) == SERVER_HELLO


@on_both_loops
async def test_the_event_loop_waits_for_a_step_that_makes_no_progress(tmp_path, monkeypatch):
    async with serve(tmp_path, monkeypatch) as site:
        monkeypatch.setattr(tls_handshakes, "HURRY_S", 0.0)
        gate = Gate(monkeypatch)
        waits = []
        monkeypatch.setattr(HandshakeThread, "wait", lambda thread: waits.append(thread))
        newcomer = await site.send_hello()
        await wait_until(lambda: len(waits) == 2)  # before the step, and for it
        gate.opened.set()
        assert await newcomer.read(1) == SERVER_HELLO


@on_both_loops
async def test_a_connection_may_be_evicted_during_its_step(tmp_path, monkeypatch):
    monkeypatch.setattr(tls_transport, "BUFFER_PAIRS", 1)
    async with serve(tmp_path, monkeypatch) as site:
        _, newcomer = await site.hold_handshake(monkeypatch)
        connections = site.listeners.port.connections
        (transport,) = (other for other in connections if isinstance(other, tls_transport.TlsTransport))
        transport.evict()
        assert await newcomer.read_to_end() == b""
        assert (await site.client.call()).status == (0, "")
        assert len(connections) == 1


@pytest.mark.parametrize("error", [MemoryError, BaseException])
@on_both_loops
async def test_an_error_in_the_thread_ends_only_its_handshake(tmp_path, monkeypatch, error):
    def fail(connection):
        raise error

    monkeypatch.setattr(tls_transport, "BUFFER_PAIRS", 1)
    async with serve(tmp_path, monkeypatch) as site:
        with monkeypatch.context() as patches:
            patches.setattr(contexts.Connection, "do_handshake", fail)
            assert await (await site.send_hello()).read_to_end() == b""
        assert (await site.client.call()).status == (0, "")
        assert await (await site.send_hello()).read(1) == SERVER_HELLO


@on_both_loops
async def test_a_large_write_does_not_enlarge_the_buffers(tmp_path, monkeypatch):
    sizes = []
    empty = Buffers.empty

    def measured(buffers):
        sizes.append(buffers.outgoing.pending)
        return empty(buffers)

    data = bytes(range(251)) * 4000
    async with serve(tmp_path, monkeypatch) as site:
        monkeypatch.setattr(Buffers, "empty", measured)
        site.transport.write(data)
        site.transport.close()
        assert (await site.client.read_to_end()).endswith(data)
    assert max(sizes) < 70_000


@on_both_loops
async def test_all_of_a_large_unread_write_counts_as_memory(tmp_path, monkeypatch):
    async with serve(tmp_path, monkeypatch) as site:
        site.transport.write(bytes(16 << 20))
        buffered_bytes = site.transport.get_write_buffer_size()
        assert site.listeners.port.backpressure.socket_bytes >= buffered_bytes > 1 << 20


@on_both_loops
async def test_the_thread_ends_with_the_port(tmp_path, monkeypatch):
    before = set(threading.enumerate())
    async with serve(tmp_path, monkeypatch):
        (thread,) = (new for new in set(threading.enumerate()) - before if new.name == "etcdpy-handshakes")
    assert not thread.is_alive()
