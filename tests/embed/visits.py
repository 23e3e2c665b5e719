"""Short-lived clients of every kind. Each opens connections, uses them, and ends them in one of many ways."""

import asyncio
import base64
import json
import socket
import ssl
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from etcdpy.api.rpc.http.gateway_routes import ROUTES
from etcdpy.proto import election_pb2, lock_pb2
from etcdpy.proto import rpc_pb2 as pb
from tests.api.rpc.grpc_wire import pack_message, unpack_messages
from tests.api.rpc.listening import STATUS, WATCH, GrpcPeer, Peer
from tests.net.http2 import wire

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from tests.support.pki import Authority, Identity

KV, LEASE, AUTH = "/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Auth/"
LOCK, ELECTION = "/v3lockpb.Lock/", "/v3electionpb.Election/"
PASSWORD = "secret"
LARGE = pb.RangeRequest(key=b"large/", range_end=b"large0")
LARGE_JSON = b'{"key":"bGFyZ2Uv","range_end":"bGFyZ2Uw"}'
WATCH_JSON = b'{"create_request":{"key":"aw=="}}'
# An empty request for these changes the cluster, takes long, or never ends.
NOT_CALLED = ("AuthEnable", "AuthDisable", "LeaseGrant", "Defragment", "Lock", "Campaign", "Observe", "Watch")


@dataclass
class Target:
    """The URLs of a member that have one scheme, and what a client needs for them."""

    client_url: str
    metrics_url: str
    peer_url: str
    authority: Authority
    identity: Identity
    refused: list[ssl.SSLContext]
    """Contexts of clients whose handshake fails."""
    token: str = ""

    def __post_init__(self) -> None:
        self._contexts = {name: self.authority.trust(self.identity, [name]) for name in ("h2", "http/1.1")}

    @property
    def is_secure(self) -> bool:
        return self.client_url.startswith("https")

    @property
    def fields(self) -> list[tuple[str, str]]:
        return [("token", self.token)] if self.token else []

    async def grpc(self, window: int = 2**31 - 1) -> GrpcPeer:
        peer = await GrpcPeer.connect(self.client_url, self._contexts["h2"] if self.is_secure else None)
        peer.send_preface(window)
        return peer

    async def http(self, url: str = "") -> Peer:
        url = url or self.client_url
        return await Peer.connect(url, self._contexts["http/1.1"] if url.startswith("https") else None)

    async def call(self, peer: GrpcPeer, path: str, request: Message, code: int = 0) -> bytes:
        response = await peer.call(path, request.SerializeToString(), *self.fields)
        assert response.status[0] == code, (path, response.status)
        return b"".join(unpack_messages(response.data))

    def post(self, path: str, body: bytes = b"{}", fields: str = "") -> bytes:
        fields += f"Authorization: {self.token}\r\n" if self.token else ""
        head = f"POST {path} HTTP/1.1\r\nHost: localhost\r\n{fields}Content-Length: {len(body)}\r\n\r\n"
        return head.encode() + body


def kill(peer: Peer) -> None:
    """Reset the connection, unless the member has closed it."""
    if not peer.writer.is_closing() and (raw := peer.writer.get_extra_info("socket")) is not None:
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
    peer.abort()


def get(path: str, fields: str = "") -> bytes:
    return f"GET {path} HTTP/1.1\r\nHost: localhost\r\n{fields}\r\n".encode()


def basic(password: str) -> str:
    return f"Authorization: Basic {base64.b64encode(f'root:{password}'.encode()).decode()}\r\n"


async def status_of(peer: Peer, request: bytes) -> int:
    """Send a request, and read no more than the head of the response."""
    peer.write(request)
    return int((await peer.reader.readuntil(b"\r\n\r\n")).split()[1])


async def unary_calls(target: Target) -> None:
    peer = await target.grpc()
    put = pb.PutRequest(key=b"k", value=b"v", prev_kv=True)
    await target.call(peer, KV + "Put", put)
    await target.call(peer, KV + "Range", pb.RangeRequest(key=b"k"))
    await target.call(peer, KV + "Range", LARGE)
    await target.call(peer, KV + "RangeStream", LARGE)
    operations = [pb.RequestOp(request_put=put), pb.RequestOp(request_range=LARGE)]
    await target.call(peer, KV + "Txn", pb.TxnRequest(compare=[pb.Compare(key=b"no")], success=operations))
    await target.call(peer, KV + "Txn", pb.TxnRequest(success=operations[1:]))
    deleted = await target.call(peer, KV + "DeleteRange", pb.DeleteRangeRequest(key=b"k", prev_kv=True))
    revision = pb.DeleteRangeResponse.FromString(deleted).header.revision
    await target.call(peer, KV + "Compact", pb.CompactionRequest(revision=revision, physical=True))
    await target.call(peer, KV + "Range", pb.RangeRequest(key=b"k", revision=1), 11)
    await target.call(peer, KV + "Range", pb.RangeRequest(key=b"k", revision=2**60), 11)
    await target.call(peer, KV + "Put", pb.PutRequest(key=b"k", lease=404), 5)
    await target.call(peer, KV + "Put", pb.PutRequest(key=b"no", ignore_value=True), 3)
    await target.call(peer, AUTH + "UserAdd", pb.AuthUserAddRequest(name="guest", password=PASSWORD))
    change = pb.AuthUserChangePasswordRequest(name="guest", password="x" * 100)
    await target.call(peer, AUTH + "UserChangePassword", change, 2)
    await target.call(peer, AUTH + "UserDelete", pb.AuthUserDeleteRequest(name="guest"))
    peer.close()


async def refused_calls(target: Target) -> None:
    peer = await target.grpc()
    for path in ROUTES:
        if not path.endswith(NOT_CALLED):
            await peer.call(path, b"", *target.fields)
        if not path.endswith("Watch"):
            await peer.call(path, b"\xff", *target.fields)
    assert (await peer.call("/no.Such/Method")).status[0] == 12
    await peer.call(KV + "Range", b"\n\1k", ("token", "wrong.1"))
    await peer.call(KV + "Range", b"\n\1k", ("grpc-timeout", "1n"))
    for body in (b"\0\0\0\0\5ab", b"\0\x7f\0\0\0", b"\1\0\0\0\2ab"):  # truncated, too long, not gzip
        stream_id = peer.open_stream(KV + "Range", ("grpc-encoding", "gzip"))
        peer.write(wire.body(stream_id, body, end=True))
        assert (await peer.response(stream_id)).status[0]
    peer.write(wire.window_update(0, 0))
    assert (await peer.until_closed())[0]
    peer.close()


async def refused_gateway_calls(target: Target) -> None:
    for method, (path, *_) in ROUTES.items():
        if not method.endswith(NOT_CALLED):
            peer = await target.http()
            await status_of(peer, target.post(f"/v3/{path}"))
            peer.close()


async def open_streams(target: Target, peer: GrpcPeer, *fields: tuple[str, str]) -> list[int]:
    """Open streams and calls that do not end by themselves. The client does not read the large responses."""
    fields = (*fields, *target.fields, ("hasleader", "true"))
    watch = peer.open_stream(WATCH, *fields)
    requests = [
        pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k", progress_notify=True, prev_kv=True)),
        pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a", range_end=b"b", start_revision=1)),
        pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"b", range_end=b"a")),
        pb.WatchRequest(progress_request=pb.WatchProgressRequest()),
        pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=0)),
        pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")),
    ]
    peer.write(wire.body(watch, b"".join(pack_message(one.SerializeToString()) for one in requests)))
    renewals = peer.open_stream(LEASE + "LeaseKeepAlive", *fields)
    peer.write(wire.body(renewals, pack_message(b"\x08\x01") + pack_message(b"\x08\x63") + b"\0\0"))
    calls = [
        peer.send_request(KV + "Range", LARGE.SerializeToString(), *fields),
        peer.send_request(KV + "RangeStream", LARGE.SerializeToString(), *fields),
        peer.send_request("/etcdserverpb.Maintenance/Snapshot", b"", *fields),
        peer.send_request(ELECTION + "Observe", b"\n\4held", *fields),
        peer.send_request(AUTH + "Authenticate", b"\n\4root\x12\5wrong", *fields),
    ]
    await peer.call(KV + "Range", b"\n\1k", *target.fields)
    return [watch, renewals, *calls]


async def ended_streams(target: Target) -> None:
    peer = await target.grpc(window=1000)
    for stream_id in await open_streams(target, peer):
        peer.write(wire.reset(stream_id))
    watch, *_ = await open_streams(target, peer, ("grpc-timeout", "10m"))
    assert (await peer.response(watch)).status[0] == 4
    for stream_id in (await open_streams(target, peer))[:2]:
        peer.write(wire.body(stream_id, b"", end=True))
    await peer.call(STATUS, b"", *target.fields)
    kill(peer)


async def leases_and_locks(target: Target) -> None:
    peer = await target.grpc()
    for lease in (10, 11):
        await target.call(peer, LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=600))
    await target.call(peer, LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=10, TTL=600), 9)
    await target.call(peer, LEASE + "LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=10, keys=True))
    await target.call(peer, LOCK + "Lock", lock_pb2.LockRequest(name=b"lock", lease=10))
    await target.call(peer, ELECTION + "Campaign", election_pb2.CampaignRequest(name=b"vote", lease=10))
    await target.call(peer, LOCK + "Lock", lock_pb2.LockRequest(name=b"lock", lease=404), 2)
    lock = lock_pb2.LockRequest(name=b"lock", lease=11).SerializeToString()
    campaign = election_pb2.CampaignRequest(name=b"vote", lease=11).SerializeToString()
    granted = peer.send_request(LOCK + "Lock", lock, *target.fields)
    cancelled = peer.send_request(ELECTION + "Campaign", campaign, *target.fields)
    await target.call(peer, KV + "Put", pb.PutRequest(key=b"k", lease=10))
    peer.write(wire.reset(cancelled))
    await target.call(peer, LEASE + "LeaseRevoke", pb.LeaseRevokeRequest(ID=10))
    assert (await peer.response(granted)).status == (0, "")
    await target.call(peer, LEASE + "LeaseRevoke", pb.LeaseRevokeRequest(ID=11))
    peer.close()


async def http_requests(target: Target) -> None:
    requests = [
        *((get(path), 200) for path in ("/version", "/health", "/readyz", "/debug/vars", "/console/")),
        (get("/nothing"), 404),
        (get("/version", "Connection: close\r\n"), 200),
        (get("/version", "Connection: Upgrade\r\nUpgrade: h2c\r\n") + get("/version"), 200),
        (get("/v2/keys/missing", basic(PASSWORD)), 404),
        (get("/v2/keys/missing", basic("wrong")), 401 if target.token else 404),
        (get("/v2/keys/missing?wait=true", basic(PASSWORD)), 200),
        (get("/v2/members"), 200),
        (get("/v2/keys/a?value=1", basic(PASSWORD)).replace(b"GET", b"PUT"), 201),
        (get("/v2/keys/a", basic(PASSWORD)).replace(b"GET", b"DELETE"), 200),
        (b"not HTTP\r\n\r\n", 400),
        (target.post("/v3/kv/put", b'{"key":"aw=="}', "Grpc-Timeout: 1H\r\n"), 200),
        (target.post("/v3/kv/range", LARGE_JSON), 200),
        (target.post("/v3/kv/range", b"{"), 400),
        (target.post("/v3/kv/range", b'{"key":1}'), 400),
        (target.post("/v3/kv/range"), 400),
        (target.post("/v3/kv/range", fields="Grpc-Timeout: x\r\n"), 400),
        (b"POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999999\r\n\r\n", 429),
        (b"POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\nx\r\n", 400),
        (target.post("/v3/watch", WATCH_JSON), 200),
        (target.post("/v3/watch", b"]"), 400),
        (target.post("/v3/lease/keepalive", b'{"ID":1}'), 200),
        (target.post("/v3/maintenance/snapshot"), 200),
        (target.post("/console/activity"), 200),
        (target.post("/console/usage", b'{"separator":"Lw=="}'), 200),
        (target.post("/console/usage", b"{"), 400),
        (target.post("/console/versions", b'{"key":"aw=="}'), 200),
        (target.post("/console/versions"), 400),
        (target.post("/console/members/1/maintenance/status"), 404),
    ]
    for number, (request, expected) in enumerate(requests):
        peer = await target.http()
        status = await status_of(peer, request)
        assert status == expected, request
        kill(peer) if number % 2 else peer.close()


async def unfinished_requests(target: Target) -> None:
    for url in (target.client_url, target.metrics_url, target.peer_url):
        for data in (b"", b"PRI * HTTP/2", b"GET /ver", target.post("/v3/kv/put", b"{}")[:-1]):
            for end in (kill, Peer.close):
                peer = await target.http(url)
                peer.write(data)
                await asyncio.sleep(0.001)
                end(peer)


async def http_over_http2(target: Target) -> None:
    peer = await target.grpc()
    for method, path, body in (("GET", "/health", b""), ("POST", "/v3/watch", WATCH_JSON)) * 2:
        pairs = [(":method", method), (":scheme", "https"), (":path", path), (":authority", "localhost")]
        stream_id, peer.next_id = peer.next_id, peer.next_id + 2
        block = wire.encode_static([*pairs, ("authorization", target.token)])
        peer.write(wire.frame(wire.HEADERS, wire.END_HEADERS, stream_id, block))
        peer.write(wire.body(stream_id, body, end=not body))
        while stream_id not in peer.responses:
            await peer.read_frame()
    peer.write(wire.reset(3))
    await peer.call(STATUS, b"", *target.fields)
    kill(peer)


async def websockets(target: Target) -> None:
    fields = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    peer = await target.http()
    assert await status_of(peer, get("/v3/watch", fields)) == 400
    peer.close()
    fields += f"Sec-WebSocket-Key: a2V5\r\nAuthorization: {target.token}\r\n"
    for path, message, last_frame in (
        ("/v3/watch", WATCH_JSON, b"\x88\x80\0\0\0\0"),
        ("/v3/watch", WATCH_JSON, b"\xff\xff"),
        ("/v3/watch", WATCH_JSON, b""),
        ("/v3/watch", b"]", b""),
        ("/v3/kv/range", LARGE_JSON, b""),
    ):
        peer = await target.http()
        assert await status_of(peer, get(path, fields)) == 101
        peer.write(bytes([0x81, 0x80 | len(message), 0, 0, 0, 0]) + message)
        await peer.read(2)
        if last_frame:
            peer.write(last_frame)
            await peer.read_to_end()
        kill(peer)


async def metrics_and_peer_requests(target: Target) -> None:
    for url, request, expected in (
        (target.metrics_url, get("/metrics"), 200),
        (target.metrics_url, get("/health"), 200),
        (target.peer_url, get("/members"), 200),
        (target.peer_url, get("/raft/probing"), 200),
        (target.peer_url, get("/raft/stream/message/1"), 412),
        (target.peer_url, target.post("/raft"), 412),
        (target.peer_url, target.post("/leases", b"\xff"), 400),
    ):
        peer = await target.http(url)
        assert await status_of(peer, request) == expected, request
        peer.close()


async def failed_handshakes(target: Target) -> None:
    """Send a wrong message, half a record, only a ClientHello, or a bad certificate; distrust the server."""
    outgoing = ssl.MemoryBIO()
    distrustful = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with suppress(ssl.SSLWantReadError):
        distrustful.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost").do_handshake()
    hello = outgoing.read()
    for url in (target.client_url, target.metrics_url, target.peer_url):
        for data in (b"\x16\3\1\0\4\x63\0\0\0", hello[:9], hello):
            peer = await Peer.connect(url)
            peer.write(data)
            if data != hello[:9]:
                with suppress(ConnectionError):
                    await peer.reader.read(1)
            kill(peer)
        for context in (distrustful, *target.refused):
            with suppress(OSError):
                peer = await Peer.connect(url, context)
                peer.write(get("/version"))
                assert not await peer.read_to_end()
                kill(peer)


async def logins(target: Target) -> None:
    """Only while authentication is enabled."""
    peer = await target.grpc()
    await target.call(peer, AUTH + "Authenticate", pb.AuthenticateRequest(name="root", password="wrong"), 3)
    await target.call(peer, AUTH + "Authenticate", pb.AuthenticateRequest(name="nobody", password="x"), 3)
    assert (await peer.call(KV + "Put", b"\n\1k", ("token", "wrong.1"))).status[0] == 16
    for _ in range(5):
        peer.send_request(AUTH + "Authenticate", b"\n\4root\x12\5wrong")
    await peer.call(STATUS, b"", *target.fields)
    kill(peer)
    body = json.dumps({"name": "root", "password": PASSWORD}).encode()
    http = await target.http()
    assert await status_of(http, target.post("/v3/auth/authenticate", body)) == 200
    http.close()


VISITS = (
    unary_calls,
    refused_calls,
    refused_gateway_calls,
    ended_streams,
    leases_and_locks,
    http_requests,
    unfinished_requests,
    websockets,
    metrics_and_peer_requests,
)
TLS_VISITS = (http_over_http2, failed_handshakes)
