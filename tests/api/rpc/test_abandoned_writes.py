"""Writes wait in the kernel while a member does not read. Only those whose clients still wait are applied."""

import json
import os
import select
import signal
import socket
import sys
from base64 import b64encode
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from urllib.request import urlopen

import pytest

from etcdpy.client import Client, prefix
from etcdpy.foundation.systems.sockets import Reception, peek_reception, reception_of
from etcdpy.net.hang_ups import HALF_CLOSED_S
from etcdpy.net.http2 import PREFACE
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.lock_pb2 import LockRequest
from etcdpy.testing.ports import free_ports
from tests.api.rpc.grpc_wire import MemoryClient, pack_message
from tests.net.http2 import wire
from tests.support.pki import Authority
from tests.support.proxies import Gateway, GrpcProxy
from tests.support.quorum import MixedCluster
from tests.support.server import Server
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.land,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells the age of received data"),
]

# How long the impatient clients wait for a response.
TIMEOUT_S = 0.7
HANG_S = 60


def post(key, value=b"", headers=b""):
    body = json.dumps({"key": b64encode(key).decode(), "value": b64encode(value).decode()}).encode()
    return b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\n%bContent-Length: %d\r\n\r\n%b" % (
        headers,
        len(body),
        body,
    )


def v2_put(key):
    return b"PUT /v2/keys/%b?value=1 HTTP/1.1\r\nHost: a\r\n\r\n" % key


def grpc_call(path, request, *fields):
    head = PREFACE + wire.settings() + MemoryClient.headers_frame(1, fields, path)
    return head + wire.body(1, pack_message(request.SerializeToString()), end=True)


def grpc_put(key, *fields):
    return grpc_call("/etcdserverpb.KV/Put", pb.PutRequest(key=key), *fields)


class Clients(ExitStack):
    """Connections that have sent a request."""

    def __init__(self, port):
        super().__init__()
        self._port = port
        self._impatient = []

    def connect(self):
        return self.enter_context(socket.create_connection(("127.0.0.1", self._port), HANG_S))

    def waiting(self, request):
        connection = self.connect()
        connection.sendall(request)
        return connection

    def impatient(self, request, connection=None):
        connection = connection or self.connect()
        connection.sendall(request)
        self._impatient.append(connection)

    def time_out(self, seconds=TIMEOUT_S):
        assert select.select(self._impatient, [], [], seconds)[0] == []
        for connection in self._impatient:
            connection.close()


def status_of(connection):
    return int(connection.recv(4096).split()[1])


def keys_at(endpoint, *awaited):
    with Client(endpoint) as client:
        eventually(lambda: all(client.get(key) is not None for key in awaited))
        client.put("last", "")
        return {pair.key for pair in client.stream(prefix(""))} - {b"last"}


@contextmanager
def paused(server):
    os.kill(server.pid, signal.SIGSTOP)
    try:
        eventually(lambda: ") T " in Path(f"/proc/{server.pid}/stat").read_text())
        yield
    finally:
        os.kill(server.pid, signal.SIGCONT)


def accepts(port):
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), HANG_S):
        return True
    return False


def test_before_the_first_quorum(tmp_path, candidate):
    with closing_cluster(MixedCluster(tmp_path, [candidate] * 2, ["--enable-v2"])) as cluster:
        first, second = cluster.members
        cluster.launch(first)
        eventually(lambda: accepts(first.client_port))
        with Clients(first.client_port) as clients:
            clients.impatient(post(b"gateway"))
            clients.impatient(post(b"pipelined") + post(b"behind"))
            clients.impatient(post(b"large", bytes(200_000)))
            clients.impatient(v2_put(b"v2"))
            clients.impatient(grpc_put(b"grpc"))
            clients.impatient(grpc_call("/v3lockpb.Lock/Lock", LockRequest(name=b"lock")))
            clients.waiting(grpc_put(b"reset") + wire.reset(1))
            clients.waiting(grpc_put(b"deadline", ("grpc-timeout", "200m")))
            late = clients.waiting(post(b"gateway deadline", headers=b"Grpc-Timeout: 200m\r\n"))
            clients.waiting(grpc_put(b"patient grpc", ("grpc-timeout", "10M")))
            patient = clients.waiting(post(b"patient"))
            patient_v2 = clients.waiting(v2_put(b"patient"))
            # The end of a large request waits behind its data, so only its age tells it from a half-close.
            clients.time_out(HALF_CLOSED_S + 0.1)
            cluster.start_member(second)
            assert list(map(status_of, (late, patient, patient_v2))) == [504, 200, 201]
            assert keys_at(first.endpoint, b"patient grpc") == {b"patient", b"patient grpc"}
        with urlopen(f"{first.url}/v2/keys", timeout=HANG_S) as response:
            assert [node["key"] for node in json.load(response)["node"]["nodes"]] == ["/patient"]


@contextmanager
def closing_cluster(cluster):
    try:
        yield cluster
    finally:
        cluster.stop()


def test_while_the_member_is_paused(tmp_path, socket_dir, candidate):
    authority = Authority(tmp_path)
    server = Server(candidate, tmp_path / "member")
    (tls_port,) = free_ports(1)
    urls = f"http://{server.endpoint},https://127.0.0.1:{tls_port},unix://{socket_dir}/member:0"
    server.flags = (f"--listen-client-urls={urls}", *authority.server().server_flags)
    with server, Clients(server.client_port) as clients:
        secure = socket.create_connection(("127.0.0.1", tls_port), HANG_S)
        secure = clients.enter_context(authority.trust().wrap_socket(secure, server_hostname="localhost"))
        local = clients.enter_context(socket.socket(socket.AF_UNIX))
        local.connect(f"{socket_dir}/member:0")
        kept = clients.connect()
        for connection in (secure, local, kept):
            connection.sendall(post(b"last"))
            assert status_of(connection) == 200
        websocket = clients.waiting(
            b"GET /v3/kv/put HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: %b\r\n\r\n" % b64encode(bytes(16))
        )
        assert status_of(websocket) == 101
        with paused(server):
            clients.impatient(post(b"tls"), secure)
            clients.impatient(post(b"unix"), local)
            clients.impatient(post(b"kept alive"), kept)
            clients.impatient(b'\x81\x8e\0\0\0\0{"key":"d3M="}', websocket)
            clients.impatient(grpc_put(b"grpc"))
            patient = clients.waiting(post(b"patient"))
            clients.time_out()
        assert status_of(patient) == 200
        assert keys_at(server.endpoint) == {b"patient"}


@pytest.mark.parametrize("kind", [Gateway, GrpcProxy])
def test_while_a_proxy_is_paused(tmp_path, candidate, kind):
    with (
        Server(candidate, tmp_path / "member") as server,
        kind(candidate, tmp_path / "proxy", [server.endpoint]) as proxy,
        Clients(proxy.client_port) as clients,
    ):
        kept = clients.waiting(post(b"last"))
        assert status_of(kept) == 200
        with paused(proxy):
            clients.impatient(post(b"kept alive"), kept)
            clients.impatient(post(b"gateway"))
            clients.impatient(grpc_put(b"grpc"))
            clients.waiting(grpc_put(b"patient"))
            clients.time_out()
        assert keys_at(proxy.endpoint, b"patient") == {b"patient"}


def test_a_client_that_half_closes_after_its_requests_is_served(tmp_path, candidate):
    with Server(candidate, tmp_path, ["--enable-v2"]) as server, Clients(server.client_port) as clients:
        connection = clients.connect()
        connection.send(v2_put(b"a") + v2_put(b"b"), socket.MSG_MORE)  # leaves together with the FIN
        connection.shutdown(socket.SHUT_WR)
        with connection.makefile("rb") as responses:
            assert responses.read().count(b"201 Created") == 2


def test_other_systems_see_the_end_of_a_connection_once_its_data_is_read():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        assert not peek_reception(ours).has_ended
        theirs.sendall(b"request")
        theirs.close()
        assert not peek_reception(ours).has_ended
        assert ours.recv(100) == b"request"
        assert peek_reception(ours).is_closed


@pytest.mark.parametrize(("state", "has_ended"), [(b"\x01", False), (b"\x08", True)])
def test_an_emulator_tells_only_the_state_of_a_connection(state, has_ended):
    connection = SimpleNamespace(family=socket.AF_INET, getsockopt=lambda *_: state + bytes(3))
    assert reception_of(connection) == Reception(has_ended)
