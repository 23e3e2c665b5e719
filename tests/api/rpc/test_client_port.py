"""The client port: protocol detection, kinds of listeners, connections and shutdown."""

import asyncio
import json
import socket
import sys
from typing import TYPE_CHECKING
from unittest.mock import patch

import pytest

from etcdpy.api.rpc.port.listeners import UNSENT_BYTES_MAX
from etcdpy.api.rpc.port.port import PortLimits
from etcdpy.net.http2 import PREFACE, ErrorCode
from etcdpy.state.cluster.urls import Url
from tests.api.rpc.listening import (
    TIMEOUT_S,
    GrpcPeer,
    LogRecorder,
    Peer,
    client_port,
    on_both_loops,
    port_member,
)
from tests.net.http2 import wire
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from pathlib import Path

GET_VERSION = b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n"
GET_HEALTH = b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n"
STOP_GRACE_S = "etcdpy.api.rpc.port.listeners.STOP_GRACE_S"


@pytest.fixture
def endless_grace(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a shutdown that waits for its grace period outlast the test's timeout."""
    monkeypatch.setattr(STOP_GRACE_S, 2 * TIMEOUT_S)


@on_both_loops
async def test_grpc_and_http1_share_a_port(tmp_path: Path) -> None:
    async with client_port(tmp_path) as listeners:
        (url,) = listeners.urls
        grpc = await GrpcPeer.connect(url)
        grpc.send_preface()
        assert (await grpc.call()).status == (0, "")
        http = await Peer.connect(url)
        status, body = await http.http_request()
        assert (status, json.loads(body)["etcdcluster"]) == (200, "3.6.0")
        status, body = await http.http_request(GET_HEALTH)
        assert (status, json.loads(body)) == (200, {"health": "true", "reason": ""})
        assert len(listeners.port.connections) == 2
        http.close()
        grpc.close()


@on_both_loops
async def test_protocol_is_detected_from_single_bytes(tmp_path: Path) -> None:
    async with client_port(tmp_path) as listeners:
        (url,) = listeners.urls
        for first, rest in ((PREFACE, wire.settings()), (GET_VERSION, b"")):
            peer = await Peer.connect(url)
            for byte in first:
                peer.write(bytes((byte,)))
                await peer.writer.drain()
                await asyncio.sleep(0)
            peer.write(rest)
            response = await peer.read(9)
            assert response.startswith(b"HTTP/1.1") == (first is GET_VERSION)
            peer.close()


@on_both_loops
async def test_http1_requests_that_start_like_the_http2_preface(tmp_path: Path) -> None:
    """HTTP/2 starts with `PRI * HTTP/2.0`. `PRI * HTTP/1.1` and other words with P are HTTP/1.1."""
    async with client_port(tmp_path) as listeners:
        (url,) = listeners.urls
        for request, status in (
            (b"PUT /health HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n", 405),
            (b"PRI * HTTP/1.1\r\nHost: x\r\n\r\n", 400),
            (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", 400),
        ):
            peer = await Peer.connect(url)
            peer.write(request)
            assert (await peer.reader.readline()).split(b" ")[1] == str(status).encode()
            peer.abort()


@on_both_loops
async def test_http1_connections_are_reused_and_requests_may_be_pipelined(tmp_path: Path) -> None:
    async with client_port(tmp_path) as listeners:
        peer = await Peer.connect(listeners.urls[0])
        for _ in range(3):
            assert (await peer.http_request())[0] == 200
        peer.write(GET_VERSION + GET_HEALTH + b"GET /nowhere HTTP/1.1\r\nHost: x\r\n\r\n" + GET_VERSION[:20])
        assert [(await peer.http_response())[0] for _ in range(3)] == [200, 200, 404]
        peer.write(GET_VERSION[20:])
        assert (await peer.http_response())[0] == 200
        peer.write(b"GET /version HTTP/1.0\r\n\r\n")
        assert b" 200 OK" in await peer.read_to_end()


@on_both_loops
async def test_half_closed_http1_client_gets_its_response(tmp_path: Path) -> None:
    member = port_member()
    member.delays_responses = True
    async with client_port(tmp_path, member=member) as listeners:
        peer = await Peer.connect(listeners.urls[0])
        peer.write(GET_HEALTH)
        peer.writer.write_eof()
        await wait_until(lambda: member.delayed)
        member.release()
        assert b'"health":"true"' in await peer.read_to_end()


@on_both_loops
async def test_disconnected_client_is_removed_at_once(tmp_path: Path) -> None:
    async with client_port(tmp_path, has_timers=False) as listeners:
        for requests in (0, 1, 3):
            peer = await Peer.connect(listeners.urls[0])
            for _ in range(requests):
                await peer.http_request()
            await wait_until(lambda: listeners.port.connections)
            peer.close()
            await wait_until(lambda: not listeners.port.connections)


@on_both_loops
async def test_upgrade_to_h2c_is_ignored(tmp_path: Path) -> None:
    """curl offers the upgrade; etcd responds with HTTP/1.1."""
    request = (
        GET_VERSION[:-2]
        + b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAM\r\n\r\n"
    )
    async with client_port(tmp_path) as listeners:
        peer = await Peer.connect(listeners.urls[0])
        assert (await peer.http_request(request))[0] == 200
        peer.close()


@on_both_loops
async def test_http2_without_tls_serves_only_grpc(tmp_path: Path) -> None:
    async with client_port(tmp_path) as listeners:
        peer = await GrpcPeer.connect(listeners.urls[0])
        peer.send_preface()
        block = wire.encode_static(
            [(":method", "GET"), (":scheme", "http"), (":path", "/health"), (":authority", "x")]
        )
        peer.write(wire.frame(wire.HEADERS, wire.END_HEADERS | wire.END_STREAM, 1, block))
        response = await peer.response(1)
        assert response.trailers[":status"] == "415"
        assert response.status == (3, 'invalid gRPC request content-type ""')
        peer.close()


@on_both_loops
async def test_all_listeners_serve_grpc_and_http1(tmp_path: Path, socket_dir: Path) -> None:
    path = socket_dir / "client.sock"
    path.touch()  # a killed process leaves its socket behind
    urls = (f"unix://{path}", "http://127.0.0.1:0", "http://localhost:0", "http://[::1]:0")
    async with client_port(tmp_path, *urls) as listeners:
        assert len(listeners.urls) == 4
        assert listeners.urls[3].startswith("http://[::1]:")
        for url in listeners.urls:
            grpc = await GrpcPeer.connect(url)
            grpc.send_preface()
            assert (await grpc.call()).status == (0, "")
            grpc.close()
            http = await Peer.connect(url)
            assert (await http.http_request())[0] == 200
            http.close()
    assert not path.exists()


@on_both_loops
async def test_bind_fails_if_the_port_is_in_use(tmp_path: Path) -> None:
    async with client_port(tmp_path) as listeners:
        with pytest.raises(OSError, match="in use"):
            async with client_port(tmp_path, listeners.urls[0]):
                pass


@on_both_loops
async def test_http2_protocol_error_is_answered_with_goaway(tmp_path: Path) -> None:
    async with client_port(tmp_path) as listeners:
        peer = await GrpcPeer.connect(listeners.urls[0])
        peer.send_preface()
        peer.write(wire.frame(wire.PING, 0, 1, bytes(8)))
        assert await peer.until_goaway() == (ErrorCode.PROTOCOL_ERROR, b"PING on a stream")
        assert await peer.read_to_end() == b""
        assert not listeners.port.connections


@pytest.mark.usefixtures("endless_grace")
@on_both_loops
async def test_shutdown_ends_idle_and_streaming_connections_at_once(tmp_path: Path) -> None:
    async with client_port(tmp_path, has_timers=False) as listeners:
        (url,) = listeners.urls
        undecided, idle, http = [await Peer.connect(url) for _ in range(3)]
        idle.write(PREFACE[:5])
        await http.http_request()
        watching = await GrpcPeer.connect(url)
        watching.send_preface()
        stream_id = watching.open_stream("/etcdserverpb.Watch/Watch")
        await watching.call()
        ended = asyncio.ensure_future(watching.until_closed())
        await listeners.stop()
        assert await ended == (0, b"")
        assert watching.responses[stream_id].status == (14, "etcdserver: server stopped")
        for peer in (undecided, idle, http):
            assert await peer.read_to_end() == b""


@pytest.mark.usefixtures("endless_grace")
@on_both_loops
async def test_shutdown_waits_for_running_calls(tmp_path: Path) -> None:
    member = port_member()
    member.delays_responses = True
    async with client_port(tmp_path, member=member) as listeners:
        (url,) = listeners.urls
        grpc = await GrpcPeer.connect(url)
        grpc.send_preface()
        stream_id = grpc.send_request("/etcdserverpb.Lease/LeaseRevoke", b"")
        http = await Peer.connect(url)
        http.write(GET_HEALTH)
        await wait_until(lambda: len(member.delayed) >= 2)
        stopping = asyncio.ensure_future(listeners.stop())
        await grpc.until_goaway()
        assert not stopping.done()
        member.release()
        response = await grpc.response(stream_id)
        assert response.status[0] == 5  # the lease does not exist
        assert b'"health":"true"' in await http.read_to_end()
        await stopping


@on_both_loops
async def test_shutdown_aborts_calls_after_the_grace_period(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(STOP_GRACE_S, 0.01)
    member = port_member()
    member.delays_responses = True
    async with client_port(tmp_path, member=member) as listeners:
        grpc = await GrpcPeer.connect(listeners.urls[0])
        grpc.send_preface()
        grpc.send_request("/etcdserverpb.Lease/LeaseRevoke", b"")
        await wait_until(lambda: member.delayed)
        await listeners.stop()
        assert not listeners.port.connections
        member.release()


@on_both_loops
async def test_urls_without_tls_log_a_warning(tmp_path: Path) -> None:
    log = LogRecorder()
    async with client_port(tmp_path, log=log, client_cert_auth=True):
        (message,) = (text for text, _ in log.lines)
        assert "ignoring client cert auth for this URL" in message


def test_port_limits_are_consistent() -> None:
    limits = PortLimits(connections_max=1, receive_bytes_max=1)
    assert limits.closing_seconds < limits.handshake_seconds


@on_both_loops
async def test_other_listeners_serve_only_grpc_if_there_are_http_only_listeners(tmp_path: Path) -> None:
    http_urls = (Url("http://127.0.0.1:0"),)
    async with client_port(tmp_path, listen_client_http_urls=http_urls) as listeners:
        (url,), (http_url,) = listeners.urls, listeners.http_urls
        grpc = await GrpcPeer.connect(url)
        grpc.send_preface()
        assert (await grpc.call()).status == (0, "")
        http = await Peer.connect(http_url)
        assert (await http.http_request())[0] == 200
        http = await Peer.connect(url)
        http.write(GET_VERSION)
        assert await http.read_to_end() == b""
        grpc = await GrpcPeer.connect(http_url)
        grpc.send_preface()
        assert (await grpc.reader.readline()).startswith(b"HTTP/1.")


@on_both_loops
async def test_log_has_internal_errors_but_no_errors_of_clients(tmp_path: Path) -> None:
    log = LogRecorder()
    member = port_member()
    async with client_port(tmp_path, log=log, member=member) as listeners:
        for garbage in (b"GET / HTTP/1.1\r\nno colon\r\n\r\n", b"\0\0\0\0", b"GET /x\r\n\r\n"):
            peer = await Peer.connect(listeners.urls[0])
            peer.write(garbage)
            await peer.read_to_end()
        assert not log.find("failed to answer an HTTP request")

        def confirm_read(done: object) -> None:
            raise RuntimeError("a bug")

        member.confirm_read = confirm_read  # type: ignore[method-assign]  # simulates a bug
        peer = await Peer.connect(listeners.urls[0])
        peer.write(GET_HEALTH)
        assert b" 500 " in await peer.reader.readline()
        assert log.find("failed to answer an HTTP request") == [{"error": "RuntimeError('a bug')"}]


@pytest.mark.skipif(sys.platform != "linux", reason="other systems may not pass the option on")
@on_both_loops
async def test_kernel_holds_few_unsent_bytes_of_a_connection(tmp_path: Path) -> None:
    option = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
    with patch.dict(vars(socket)):
        vars(socket).pop("TCP_NOTSENT_LOWAT", None)  # as in conda's Python
        async with client_port(tmp_path) as listeners:
            await (await Peer.connect(listeners.urls[0])).http_request()
            (connection,) = listeners.port.connections
            accepted = connection.transport.get_extra_info("socket")
            assert accepted.getsockopt(socket.IPPROTO_TCP, option) == UNSENT_BYTES_MAX
