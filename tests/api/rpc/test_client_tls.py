"""TLS on the client port: client certificates, versions, cipher suites, and certificate files that change."""

import asyncio
import json
import socket
import ssl
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.port.http2_requests import REQUEST_BYTES
from etcdpy.api.rpc.port.port import PortLimits
from etcdpy.api.rpc.port.tls import REJECTIONS_LOGGED_PER_S, ServerTls
from etcdpy.config.settings import Config
from etcdpy.config.validation import CIPHER_SUITES
from etcdpy.net.http1.messages import head_bytes
from etcdpy.net.tls.settings import OPENSSL_NAMES, SUITES_OF_TLS13, BadTls
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.cluster.urls import Url
from etcdpy.testing.ports import free_ports
from tests.api.rpc.grpc_wire import MemoryClient, pack_message
from tests.api.rpc.listening import (
    STATUS,
    WATCH,
    GrpcPeer,
    LogRecorder,
    Peer,
    client_port,
    on_both_loops,
    port_member,
    run_on,
)
from tests.net.http2 import wire
from tests.support.pki import Authority, Identity
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land

URL = "https://127.0.0.1:0"
REJECTED = "rejected connection on client endpoint"


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("pki"))


@pytest.fixture(scope="module")
def server(authority: Authority) -> Identity:
    return authority.server()


@pytest.fixture(scope="module")
def client(authority: Authority) -> Identity:
    return authority.client("alice", ["alice.example"])


def tls_settings(server: Identity, **more: Any) -> dict[str, Any]:
    return {"cert_file": str(server.cert), "key_file": str(server.key)} | more


async def grpc_status(url: str, tls: ssl.SSLContext) -> int:
    """Connect, make one call and return its status code."""
    peer = await GrpcPeer.connect(url, tls)
    peer.send_preface()
    code, _ = (await peer.call()).status
    peer.close()
    return code


async def is_refused(url: str, tls: ssl.SSLContext) -> bool:
    """Return whether the server refuses connections with this context.

    In TLS 1.3 the client's handshake ends before the server has verified the client's certificate. Only the
    first response shows whether it was accepted.
    """
    try:
        await grpc_status(url, tls)
    except ssl.SSLError, ConnectionError, asyncio.IncompleteReadError:
        return True
    return False


# Protocols and addresses.


@on_both_loops
async def test_grpc_and_http1_are_served_over_tls(
    tmp_path: Path, authority: Authority, server: Identity
) -> None:
    async with client_port(tmp_path, URL, **tls_settings(server)) as listeners:
        (url,) = listeners.urls
        assert url.startswith("https://127.0.0.1:")
        for protocols in (["h2"], ["h2", "http/1.1"], []):
            assert await grpc_status(url, authority.trust(alpn=protocols)) == 0
        for protocols in (["http/1.1"], []):
            peer = await Peer.connect(url, authority.trust(alpn=protocols))
            status, body = await peer.http_request()
            assert (status, json.loads(body)["etcdcluster"]) == (200, "3.6.0")
            peer.close()


@on_both_loops
async def test_unix_sockets_can_use_tls(
    tmp_path: Path, socket_dir: Path, authority: Authority, server: Identity
) -> None:
    url = f"unixs://{socket_dir}/secure.sock"
    async with client_port(tmp_path, url, **tls_settings(server)):
        assert await grpc_status(url, authority.trust(alpn=["h2"])) == 0


@on_both_loops
async def test_http_and_https_urls_may_have_different_addresses(
    tmp_path: Path, authority: Authority, server: Identity
) -> None:
    async with client_port(tmp_path, "http://127.0.0.1:0", URL, **tls_settings(server)) as listeners:
        plain, secure = listeners.urls
        assert await grpc_status(secure, authority.trust(alpn=["h2"])) == 0
        peer = await Peer.connect(plain)
        assert (await peer.http_request())[0] == 200
        peer = await Peer.connect(secure)
        peer.write(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
        assert b"200" not in await peer.read_to_end()


@on_both_loops
@pytest.mark.parametrize("address", ["127.0.0.1", "unix"])
async def test_http_and_https_urls_may_have_the_same_address(
    tmp_path: Path, socket_dir: Path, authority: Authority, server: Identity, address: str
) -> None:
    if address == "unix":
        plain, secure = f"unix://{socket_dir}/both.sock", f"unixs://{socket_dir}/both.sock"
    else:
        (port,) = free_ports(1)
        plain, secure = f"http://{address}:{port}", f"https://{address}:{port}"
    async with client_port(tmp_path, plain, secure, **tls_settings(server)) as listeners:
        assert listeners.urls == [plain, secure]
        assert await grpc_status(secure, authority.trust(alpn=["h2"])) == 0
        for url, tls in ((plain, None), (secure, authority.trust(alpn=["http/1.1"]))):
            peer = await Peer.connect(url, tls)
            assert (await peer.http_request())[0] == 200
            peer.close()
        grpc = await GrpcPeer.connect(plain)
        grpc.send_preface()
        assert (await grpc.call()).status == (0, "")
        grpc.close()
        await wait_until(lambda: not listeners.port.connections)


@on_both_loops
async def test_silent_connection_at_a_shared_address_is_closed(tmp_path: Path, server: Identity) -> None:
    (port,) = free_ports(1)
    urls = (f"http://127.0.0.1:{port}", f"https://127.0.0.1:{port}")
    async with client_port(tmp_path, *urls, **tls_settings(server)) as listeners:
        silent = await Peer.connect(urls[0])
        await wait_until(lambda: listeners.port.connections)
        (undecided,) = listeners.port.connections
        now = asyncio.get_running_loop().time()
        undecided.tick(now)
        assert undecided in listeners.port.connections
        undecided.tick(now + 60)
        assert await silent.read_to_end() == b""
        await wait_until(lambda: not listeners.port.connections)


@on_both_loops
async def test_two_names_of_one_address_are_refused(tmp_path: Path, server: Identity) -> None:
    (port,) = free_ports(1)
    with pytest.raises(OSError, match=f":{port}: bind: address already in use"):
        async with client_port(
            tmp_path, f"http://127.0.0.1:{port}", f"https://localhost:{port}", **tls_settings(server)
        ):
            pass


@on_both_loops
async def test_large_messages_are_sent_and_received(
    tmp_path: Path, authority: Authority, server: Identity
) -> None:
    member = port_member()
    value = bytes(range(256)) * 4000
    async with client_port(tmp_path, URL, member=member, **tls_settings(server)) as listeners:
        peer = await GrpcPeer.connect(listeners.urls[0], authority.trust(alpn=["h2"]))
        peer.send_preface()
        stream_id = peer.open_stream("/etcdserverpb.KV/Put")
        body = pack_message(pb.PutRequest(key=b"k", value=value).SerializeToString())
        for start in range(0, len(body), 16_384):
            peer.write(wire.body(stream_id, body[start : start + 16_384], end=start + 16_384 >= len(body)))
        assert (await peer.response(stream_id)).status == (0, "")
        response = await peer.call("/etcdserverpb.KV/Range", b"\x0a\x01k")
        assert response.status == (0, "")
        assert value in response.data


@on_both_loops
async def test_request_may_arrive_together_with_the_end_of_the_handshake(
    tmp_path: Path, authority: Authority, server: Identity
) -> None:
    """The last message of the client's handshake and its first request arrive together."""
    async with client_port(tmp_path, URL, **tls_settings(server)) as listeners:
        _, _, number = listeners.urls[0].rpartition(":")
        context = authority.trust(alpn=["h2"])
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        tls = context.wrap_bio(incoming, outgoing, server_hostname="localhost")
        peer = await Peer.connect(f"http://127.0.0.1:{number}")
        while True:
            try:
                tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                peer.write(outgoing.read())
                incoming.write(await peer.reader.read(65_536))
        tls.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + wire.settings())
        peer.write(outgoing.read())
        incoming.write(await peer.reader.read(65_536))
        assert tls.read(9)[3] == wire.SETTINGS


# Requests over HTTP/2 that are not gRPC.


async def http2_request(
    peer: GrpcPeer, path: str, method: str = "GET", *, body: list[bytes] | None = None
) -> tuple[str, dict[str, str], bytes]:
    stream_id = peer.next_id
    peer.next_id += 2
    pairs = [(":method", method), (":scheme", "https"), (":path", path), (":authority", "x")]
    flags = wire.END_HEADERS | (wire.END_STREAM if body is None else 0)
    peer.write(wire.frame(wire.HEADERS, flags, stream_id, wire.encode_static([*pairs, ("accept", "*/*")])))
    for number, piece in enumerate(body or ()):
        peer.write(wire.body(stream_id, piece, end=number == len(body or ()) - 1))
    response = await peer.response(stream_id)
    assert response.reset is None, response

    # Without a body, the headers end the stream and are stored as trailers.
    headers = response.headers or response.trailers
    return headers[":status"], headers, bytes(response.data)


@on_both_loops
async def test_malformed_http1_over_tls_is_refused(
    tmp_path: Path, authority: Authority, server: Identity
) -> None:
    async with client_port(tmp_path, URL, **tls_settings(server)) as listeners:
        for request, status in (
            (b"nonsense\r\n\r\n", b"400"),
            (b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999\r\n\r\n", b"429"),
        ):
            peer = await Peer.connect(listeners.urls[0], authority.trust(alpn=["http/1.1"]))
            peer.write(request)
            assert (await peer.read_to_end()).startswith(b"HTTP/1.1 " + status)


@on_both_loops
async def test_http2_requests_without_grpc_reach_the_http_handlers(
    tmp_path: Path, authority: Authority, server: Identity
) -> None:
    async with client_port(tmp_path, URL, **tls_settings(server)) as listeners:
        peer = await GrpcPeer.connect(listeners.urls[0], authority.trust(alpn=["h2"]))
        peer.send_preface()
        status, headers, body = await http2_request(peer, "/health")
        assert (status, json.loads(body)) == ("200", {"health": "true", "reason": ""})
        assert headers["content-type"] == "text/plain; charset=utf-8"
        assert not {"connection", "transfer-encoding"} & headers.keys()
        assert (await http2_request(peer, "/version?x=1"))[0] == "200"
        assert (await http2_request(peer, "/nowhere"))[0] == "404"
        status, headers, body = await http2_request(peer, "/health", "HEAD")
        assert (status, body) == ("405", b"")
        assert (await http2_request(peer, "/health", "POST", body=[b"some", b"", b"thing"]))[0] == "405"
        assert (await http2_request(peer, "/%zz"))[0] == "400"
        # gRPC calls work on the same connection.
        assert (await peer.call()).status == (0, "")
        await asyncio.sleep(0)
        assert len(listeners.port.connections) == 1


@on_both_loops
async def test_http_requests_over_http2_are_limited_by_their_memory_and_cancelled(
    tmp_path: Path, authority: Authority, server: Identity
) -> None:
    member = port_member()
    member.delays_responses = True
    size = REQUEST_BYTES + len("GET" + "x") + head_bytes("/health", ())
    limits = PortLimits(connections_max=10, receive_bytes_max=1 << 20, request_bytes_total_max=200 * size)
    async with client_port(tmp_path, URL, member=member, limits=limits, **tls_settings(server)) as listeners:
        peer = await GrpcPeer.connect(listeners.urls[0], authority.trust(alpn=["h2"]))
        peer.send_preface()
        pairs = [(":method", "GET"), (":scheme", "https"), (":path", "/health"), (":authority", "x")]
        for stream_id in range(1, 403, 2):
            block = wire.encode_static(pairs)
            peer.write(wire.frame(wire.HEADERS, wire.END_HEADERS | wire.END_STREAM, stream_id, block))
        assert (await peer.response(401)).reset == 7  # REFUSED_STREAM
        peer.write(wire.reset(1))
        peer.next_id = 403
        await wait_until(lambda: len(member.delayed) >= 199)
        member.release()
        assert (await peer.response(3)).headers[":status"] == "200"
        assert (await peer.response(399)).headers[":status"] == "200"
        member.delays_responses = False
        assert (await http2_request(peer, "/health"))[0] == "200"
        await wait_until(lambda: not listeners.port.request_bytes)


@on_both_loops
async def test_bodies_of_http_requests_over_http2_count_as_request_memory(
    tmp_path: Path, authority: Authority, server: Identity
) -> None:
    limits = PortLimits(connections_max=10, receive_bytes_max=1 << 20, request_bytes_total_max=300_000)
    async with client_port(tmp_path, URL, limits=limits, **tls_settings(server)) as listeners:
        peer = await GrpcPeer.connect(listeners.urls[0], authority.trust(alpn=["h2"]))
        peer.send_preface()
        pairs = [(":method", "POST"), (":scheme", "https"), (":path", "/v3/kv/put"), (":authority", "x")]
        peer.write(wire.request(1, fields=pairs) + wire.body(1, b" " * 16_000) * 20)
        assert (await peer.response(1)).reset == 11  # ENHANCE_YOUR_CALM
        await wait_until(lambda: not listeners.port.request_bytes)


@pytest.mark.parametrize("is_shared", [True, False])
def test_pings_are_limited_only_at_a_port_without_http(
    tmp_path: Path, authority: Authority, server: Identity, is_shared: bool
) -> None:
    """That is what etcd 3.7 does with TLS."""

    async def run() -> None:
        http_urls = () if is_shared else (Url(URL),)
        settings = {**tls_settings(server), "listen_client_http_urls": http_urls}
        async with client_port(tmp_path, URL, **settings) as listeners:
            peer = await GrpcPeer.connect(listeners.urls[0], authority.trust(alpn=["h2"]))
            peer.send_preface()
            peer.write(wire.frame(wire.PING, 0, 0, bytes(8)) * 200)
            if is_shared:
                assert (await peer.call()).status == (0, "")
            else:
                assert (await peer.until_goaway())[1] == b"too_many_pings"

    run_on("uvloop", run)


@on_both_loops
async def test_our_pause_does_not_count_against_a_handshake(tmp_path: Path, server: Identity) -> None:
    (number,) = free_ports(1)
    urls = (URL, f"http://127.0.0.1:{number}", f"https://127.0.0.1:{number}")
    async with client_port(tmp_path, *urls, has_timers=False, **tls_settings(server)) as listeners:
        port = listeners.port
        for url in listeners.urls[:2]:
            await Peer.connect(url.replace("https", "http"))
        await wait_until(lambda: len(port.connections) == 2)
        now = port.loop.time()
        port.expect_tick(now, 1.0)
        port.expect_tick(now + 120, 1.0)
        port.tick(now + 120)
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert len(port.connections) == 2
        port.tick(now + 130)
        await wait_until(lambda: not port.connections)


# Client certificates.


@on_both_loops
async def test_client_certificates_are_verified(
    tmp_path: Path, authority: Authority, server: Identity, client: Identity
) -> None:
    stranger = Authority(tmp_path / "other").client("mallory")
    log = LogRecorder()
    settings = tls_settings(server, trusted_ca_file=str(authority.ca), client_cert_auth=True)
    async with client_port(tmp_path, URL, log=log, **settings) as listeners:
        (url,) = listeners.urls
        assert await grpc_status(url, authority.trust(client, ["h2"])) == 0
        assert await is_refused(url, authority.trust(alpn=["h2"]))
        assert await is_refused(url, authority.trust(stranger, ["h2"]))
        # A server certificate is not accepted from a client.
        assert await is_refused(url, authority.trust(server, ["h2"]))
        await wait_until(lambda: len(log.find(REJECTED)) >= 3)
        assert str(log.find(REJECTED)[0]["remote_addr"]).startswith("127.0.0.1:")
        await wait_until(lambda: not listeners.port.connections)


@on_both_loops
async def test_trusted_ca_alone_requires_client_certificates(
    tmp_path: Path, authority: Authority, server: Identity, client: Identity
) -> None:
    async with client_port(
        tmp_path, URL, **tls_settings(server, trusted_ca_file=str(authority.ca))
    ) as listeners:
        assert await is_refused(listeners.urls[0], authority.trust(alpn=["h2"]))
        assert await grpc_status(listeners.urls[0], authority.trust(client, ["h2"])) == 0


@on_both_loops
async def test_call_has_the_common_name_of_the_client(
    tmp_path: Path, authority: Authority, server: Identity, client: Identity
) -> None:
    member = port_member()
    names: list[str | None] = []

    def watching(call: Any, data: bytes) -> None:
        names.append(call.certificate_name)
        call.fail(RpcError(Code.ABORTED, ""))

    for certificate, settings, name in (
        (client, {"trusted_ca_file": str(authority.ca)}, "alice"),
        (client, {}, None),
    ):
        async with client_port(tmp_path, URL, member=member, **tls_settings(server, **settings)) as listeners:
            method = listeners.port.router.method(WATCH)
            assert method is not None
            object.__setattr__(method, "handler", watching)
            peer = await GrpcPeer.connect(listeners.urls[0], authority.trust(certificate, ["h2"]))
            peer.send_preface()
            await peer.response(peer.open_stream(WATCH))
            assert names.pop() == name


@pytest.mark.release
@pytest.mark.parametrize("der", [True, False])
def test_revoked_certificates_are_refused(
    tmp_path: Path, authority: Authority, server: Identity, client: Identity, der: bool
) -> None:
    revoked = authority.client("bob")
    crl = authority.revoke(revoked, der=der)
    log = LogRecorder()

    @on_both_loops
    async def run() -> None:
        settings = tls_settings(server, trusted_ca_file=str(authority.ca), client_crl_file=str(crl))
        async with client_port(tmp_path, URL, log=log, **settings) as listeners:
            (url,) = listeners.urls
            assert await grpc_status(url, authority.trust(client, ["h2"])) == 0
            assert await is_refused(url, authority.trust(revoked, ["h2"]))
            # Changes of the list take effect while the server runs.
            authority.revoke(revoked, client, der=der)
            assert await is_refused(url, authority.trust(client, ["h2"]))
            authority.revoke(revoked, der=der)
            assert await grpc_status(url, authority.trust(client, ["h2"])) == 0
            assert "has been revoked" in str(log.find(REJECTED)[0]["error"])

    for loop_name in ("asyncio", "uvloop"):
        run(loop_name)  # type: ignore[call-arg]  # the decorator adds the name


@on_both_loops
async def test_only_allowed_host_names_are_accepted(
    tmp_path: Path, authority: Authority, server: Identity, client: Identity
) -> None:
    settings = tls_settings(
        server,
        trusted_ca_file=str(authority.ca),
        client_cert_allowed_hostname=("other.example", "alice.example"),
    )
    async with client_port(tmp_path, URL, **settings) as listeners:
        (url,) = listeners.urls
        assert await grpc_status(url, authority.trust(client, ["h2"])) == 0
        stranger = authority.client("alice.example", ["bob.example"])
        assert await is_refused(url, authority.trust(stranger, ["h2"]))


# Versions and cipher suites.


@pytest.mark.parametrize(
    ("settings", "client_version", "agreed"),
    [
        ({}, None, "TLSv1.3"),
        ({}, ssl.TLSVersion.TLSv1_2, "TLSv1.2"),
        ({"tls_min_version": "TLS1.3"}, None, "TLSv1.3"),
        ({"tls_min_version": "TLS1.3"}, ssl.TLSVersion.TLSv1_2, None),
        ({"tls_max_version": "TLS1.2"}, None, "TLSv1.2"),
    ],
)
def test_tls_versions_are_limited(
    tmp_path: Path,
    authority: Authority,
    server: Identity,
    settings: dict[str, str],
    client_version: ssl.TLSVersion | None,
    agreed: str | None,
) -> None:
    assert negotiated(tmp_path, authority, server, settings, client_version) == (agreed and (agreed, None))


def negotiated(
    tmp_path: Path,
    authority: Authority,
    server: Identity,
    settings: dict[str, Any],
    version: ssl.TLSVersion | None = None,
    suites: str | None = None,
) -> tuple[str, str | None] | None:
    """Return the TLS version and, if `suites` is given, the cipher suite. None if the handshake fails."""
    result: list[tuple[str, str | None]] = []

    @on_both_loops
    async def run() -> None:
        async with client_port(tmp_path, URL, **tls_settings(server, **settings)) as listeners:
            context = authority.trust(alpn=["h2"])
            if version is not None:
                context.maximum_version = version
            if suites is not None:
                context.set_ciphers(suites)
            try:
                peer = await Peer.connect(listeners.urls[0], context)
            except ssl.SSLError, ConnectionError:
                return
            tls = peer.writer.get_extra_info("ssl_object")
            result.append((tls.version(), tls.cipher()[0] if suites is not None else None))

    run("uvloop")  # type: ignore[call-arg]  # the decorator adds the name
    return result[0] if result else None


def test_cipher_suites_have_the_names_of_go(tmp_path: Path, authority: Authority, server: Identity) -> None:
    version = ssl.TLSVersion.TLSv1_2
    settings = {"cipher_suites": ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",)}
    suite = "ECDHE-ECDSA-AES256-GCM-SHA384"
    assert negotiated(tmp_path, authority, server, settings, version, "ALL") == ("TLSv1.2", suite)
    other = "ECDHE-ECDSA-AES128-GCM-SHA256"
    assert negotiated(tmp_path, authority, server, settings, version, other) is None
    settings = {"cipher_suites": ("TLS_AES_128_GCM_SHA256",)}
    assert negotiated(tmp_path, authority, server, settings, version, "ALL") is None
    assert negotiated(tmp_path, authority, server, settings) == ("TLSv1.3", None)


def test_every_cipher_suite_of_etcd_is_mapped_or_refused(authority: Authority, tmp_path: Path) -> None:
    unsupported = {name for name in CIPHER_SUITES if "RC4" in name or "3DES" in name}
    assert unsupported | OPENSSL_NAMES.keys() | SUITES_OF_TLS13 == CIPHER_SUITES
    server = authority.rsa_server()
    for name in OPENSSL_NAMES:
        config = Config(data_dir=tmp_path, **tls_settings(server, cipher_suites=(name,)))
        context = ServerTls(config, log_of(LogRecorder())).context
        assert OPENSSL_NAMES[name] in [one["name"] for one in context.get_ciphers()]
    for name in unsupported:
        config = Config(data_dir=tmp_path, **tls_settings(server, cipher_suites=(name,)))
        with pytest.raises(BadTls, match=f"does not have the cipher suites {name}"):
            ServerTls(config, log_of(LogRecorder()))


def log_of(recorder: LogRecorder) -> Any:
    """Return the recorder as the type of a logger."""
    return recorder


# Changed and invalid certificate files.


def server_name(url: str) -> str:
    """Return the common name of the server's certificate."""
    _, _, number = url.rpartition(":")
    pem = ssl.get_server_certificate(("127.0.0.1", int(number)))
    from etcdpy.net.tls.identity import common_name

    return common_name(ssl.PEM_cert_to_DER_cert(pem))


@on_both_loops
async def test_certificates_are_reloaded_for_new_connections(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "pki")
    first = authority.server("one")
    log = LogRecorder()
    loop = asyncio.get_running_loop()
    async with client_port(tmp_path, URL, log=log, **tls_settings(first)) as listeners:
        (url,) = listeners.urls
        peer = await GrpcPeer.connect(url, authority.trust(alpn=["h2"]))
        peer.send_preface()
        second = authority.server("two")
        # The new certificate does not match the old key, so the former pair stays in use.
        second.cert.replace(first.cert)
        assert await loop.run_in_executor(None, server_name, url) == "one"
        assert await loop.run_in_executor(None, server_name, url) == "one"
        assert len(log.find("failed to reload TLS files; the previous ones stay in use")) == 1
        second.key.replace(first.key)
        assert await loop.run_in_executor(None, server_name, url) == "two"
        assert len(log.find("reloaded TLS files")) == 1
        # Open connections are not affected.
        assert (await peer.call()).status == (0, "")
        first.key.unlink()
        assert await loop.run_in_executor(None, server_name, url) == "two"


@on_both_loops
async def test_trusted_ca_is_reloaded(tmp_path: Path) -> None:
    old, new = Authority(tmp_path / "old", "old"), Authority(tmp_path / "new", "new")
    server, ca = old.server(), tmp_path / "ca.pem"
    ca.write_bytes(old.ca.read_bytes())
    old_client, new_client = old.client(), new.client()
    async with client_port(tmp_path, URL, **tls_settings(server, trusted_ca_file=str(ca))) as listeners:
        (url,) = listeners.urls
        assert await grpc_status(url, old.trust(old_client, ["h2"])) == 0
        assert await is_refused(url, old.trust(new_client, ["h2"]))
        ca.write_bytes(new.ca.read_bytes())
        assert await grpc_status(url, old.trust(new_client, ["h2"])) == 0
        assert await is_refused(url, old.trust(old_client, ["h2"]))


@pytest.mark.parametrize("wrong", ["cert_file", "key_file", "trusted_ca_file", "client_crl_file"])
@pytest.mark.parametrize("content", [None, b"nonsense"])
def test_unusable_certificate_files_are_refused(
    tmp_path: Path, authority: Authority, server: Identity, wrong: str, content: bytes | None
) -> None:
    path = tmp_path / "wrong"
    if content is not None:
        path.write_bytes(content)
    settings = tls_settings(server) | {wrong: str(path)}
    with pytest.raises(BadTls, match="cannot open a TLS port: "):
        ServerTls(Config(data_dir=tmp_path, **settings), log_of(LogRecorder()))


def test_key_of_another_certificate_is_refused(
    tmp_path: Path, authority: Authority, server: Identity
) -> None:
    other = authority.server("other")
    config = Config(data_dir=tmp_path, cert_file=str(server.cert), key_file=str(other.key))
    with pytest.raises(OSError, match="cannot open a TLS port: "):
        ServerTls(config, log_of(LogRecorder()))


@on_both_loops
async def test_auto_tls_creates_a_certificate_once(tmp_path: Path) -> None:
    for _ in range(2):
        async with client_port(tmp_path, URL, auto_tls=True) as listeners:
            cert = tmp_path / "fixtures" / "client" / "cert.pem"
            context = ssl.create_default_context(cafile=str(cert))
            context.set_alpn_protocols(["h2"])
            _, _, number = listeners.urls[0].rpartition(":")
            reader, writer = await asyncio.open_connection("127.0.0.1", int(number), ssl=context)
            peer = GrpcPeer(reader, writer)
            peer.send_preface()
            assert (await peer.call()).status == (0, "")
            first = cert.read_bytes()
    assert cert.read_bytes() == first


# Failing handshakes.


@on_both_loops
async def test_cve_2026_73500_stalled_handshake_is_closed(
    tmp_path: Path, authority: Authority, server: Identity
) -> None:
    limits = PortLimits(connections_max=10, receive_bytes_max=1 << 20)
    log = LogRecorder()
    async with client_port(tmp_path, URL, limits=limits, log=log, **tls_settings(server)) as listeners:
        number = listeners.urls[0].rpartition(":")[2]
        silent = await Peer.connect(f"http://127.0.0.1:{number}")
        slow = await Peer.connect(f"http://127.0.0.1:{number}")
        slow.write(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03")
        await wait_until(lambda: len(listeners.port.connections) >= 2)
        listeners.port.tick(listeners.port.loop.time() + limits.handshake_seconds)
        assert await silent.read_to_end() == b""
        assert await slow.read_to_end() == b""
        await wait_until(lambda: not listeners.port.connections)
        assert len(log.find(REJECTED)) == 2


@on_both_loops
async def test_handshakes_count_as_connections(tmp_path: Path, server: Identity) -> None:
    limits = PortLimits(connections_max=3, idle_seconds_min=600, receive_bytes_max=1 << 20)
    async with client_port(tmp_path, URL, limits=limits, **tls_settings(server)) as listeners:
        number = listeners.urls[0].rpartition(":")[2]
        peers = [await Peer.connect(f"http://127.0.0.1:{number}") for _ in range(3)]
        await wait_until(lambda: len(listeners.port.connections) >= 3)
        extra = await Peer.connect(f"http://127.0.0.1:{number}")
        assert await extra.read_to_end() == b""
        assert (listeners.port.refused, len(listeners.port.connections)) == (1, 3)
        for peer in peers:
            peer.abort()
        await wait_until(lambda: not listeners.port.connections)


@on_both_loops
async def test_garbage_instead_of_a_handshake_is_refused(
    tmp_path: Path, authority: Authority, server: Identity
) -> None:
    log = LogRecorder()
    async with client_port(tmp_path, URL, log=log, **tls_settings(server)) as listeners:
        number = listeners.urls[0].rpartition(":")[2]
        for garbage in (b"\0" * 100, b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01\x00\x01\x00", b"x" * 70_000):
            peer = await Peer.connect(f"http://127.0.0.1:{number}")
            peer.write(garbage)
            peer.writer.write_eof()
            await peer.read_to_end()
        for _ in range(2 * REJECTIONS_LOGGED_PER_S):
            peer = await Peer.connect(f"http://127.0.0.1:{number}")
            peer.write(bytes(100))
            await peer.read_to_end()
        assert await grpc_status(listeners.urls[0], authority.trust(alpn=["h2"])) == 0
        await wait_until(lambda: not listeners.port.connections)
        assert 3 <= len(log.find(REJECTED)) <= 2 * REJECTIONS_LOGGED_PER_S + 4


@on_both_loops
async def test_stop_closes_unfinished_handshakes(tmp_path: Path, server: Identity) -> None:
    async with client_port(tmp_path, URL, **tls_settings(server)) as listeners:
        number = listeners.urls[0].rpartition(":")[2]
        for _ in range(3):
            await Peer.connect(f"http://127.0.0.1:{number}")
        await wait_until(lambda: len(listeners.port.connections) >= 3)
    assert not listeners.port.connections


@on_both_loops
async def test_client_may_disconnect_without_close_notify(
    tmp_path: Path, authority: Authority, server: Identity
) -> None:
    async with client_port(tmp_path, URL, **tls_settings(server)) as listeners:
        peer = await GrpcPeer.connect(listeners.urls[0], authority.trust(alpn=["h2"]))
        peer.send_preface()
        peer.open_stream(WATCH)
        await peer.call(STATUS)
        raw = peer.writer.get_extra_info("socket")
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
        peer.abort()
        await wait_until(lambda: not listeners.port.connections)


@on_both_loops
async def test_http_only_listeners_can_use_tls(
    tmp_path: Path, authority: Authority, server: Identity
) -> None:
    http_urls = (Url(URL),)
    async with client_port(
        tmp_path, URL, listen_client_http_urls=http_urls, **tls_settings(server)
    ) as listeners:
        (url,), (http_url,) = listeners.urls, listeners.http_urls
        both = authority.trust(alpn=["h2", "http/1.1"])
        assert await grpc_status(url, both) == 0
        peer = await Peer.connect(http_url, authority.trust(alpn=["http/1.1"]))
        assert (await peer.http_request())[0] == 200
        peer = await GrpcPeer.connect(url, both)
        peer.send_preface()
        pairs = [(":method", "GET"), (":scheme", "https"), (":path", "/health"), (":authority", "x")]
        block = wire.encode_static(pairs)
        peer.write(wire.frame(wire.HEADERS, wire.END_HEADERS | wire.END_STREAM, 1, block))
        assert (await peer.response(1)).trailers[":status"] == "415"


@pytest.mark.parametrize("setting", ["listen_client_http_urls", "listen_metrics_urls"])
@on_both_loops
async def test_http_only_listeners_serve_http2_but_no_grpc(tmp_path, authority, server, setting):
    async with client_port(tmp_path, URL, **{setting: (Url(URL),)}, **tls_settings(server)) as listeners:
        (url,) = listeners.http_urls or listeners.metrics_urls
        peer = await GrpcPeer.connect(url, authority.trust(alpn=["h2", "http/1.1"]))
        assert peer.writer.get_extra_info("ssl_object").selected_alpn_protocol() == "h2"
        peer.send_preface()
        assert (await http2_request(peer, "/health"))[0] == "200"
        assert (await http2_request(peer, "/version"))[0] == ("200" if listeners.http_urls else "404")
        for _ in range(3):  # repeated headers take the engine's fast path
            stream_id = peer.next_id
            peer.next_id += 2
            head = MemoryClient.headers_frame(stream_id, (), "/etcdserverpb.KV/Range")
            peer.write(head + wire.body(stream_id, pack_message(b"\n\x01k"), end=True))
            assert (await peer.response(stream_id)).headers[":status"] == "404"


@on_both_loops
async def test_100_continue_is_sent_once_over_http2(tmp_path, authority, server):
    async with client_port(tmp_path, URL, **tls_settings(server)) as listeners:
        peer = await GrpcPeer.connect(listeners.urls[0], authority.trust(alpn=["h2"]))
        peer.send_preface()

        async def next_status():
            while (frame := await peer.read_frame()).kind != wire.HEADERS:
                pass
            response = peer.responses[frame.stream_id]
            return (response.trailers or response.headers)[":status"]

        for stream_id, path, status in ((1, "/nowhere", "404"), (3, "/v3/kv/range", "100")):
            pairs = [(":method", "POST"), (":scheme", "https"), (":path", path), (":authority", "x")]
            block = wire.encode_static([*pairs, ("expect", "100-Continue")])
            peer.write(wire.frame(wire.HEADERS, wire.END_HEADERS, stream_id, block))
            assert await next_status() == status
        peer.write(wire.body(3, b'{"key":') + wire.frame(wire.PING, 0, 0, bytes(8)))
        while (frame := await peer.read_frame()).kind != wire.PING:
            assert frame.kind != wire.HEADERS
        peer.write(wire.body(3, b'"YQ=="}', end=True))
        assert await next_status() == "200"
