"""Logins and TLS handshakes: nothing is computed for callers that have gone, and clients take turns."""

import asyncio
import json
import socket
import ssl
import threading
from contextlib import asynccontextmanager, suppress

import pytest

from etcdpy import embed
from etcdpy.api.rpc.port import tls_transport
from etcdpy.config.settings import Config
from etcdpy.lifecycle import steps
from etcdpy.net.tls.contexts import ReloadingContext
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.scheduler import Scheduler
from etcdpy.state.auth import passwords
from tests.api.rpc.listening import GrpcPeer, Peer, client_port, on_both_loops, port_member, run_on
from tests.net.http2 import wire
from tests.support.pki import Authority
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land

AUTH = "/etcdserverpb.Auth/"
PASSWORD = "secret"
REQUESTS = {
    "Authenticate": pb.AuthenticateRequest,
    "UserAdd": pb.AuthUserAddRequest,
    "UserChangePassword": pb.AuthUserChangePasswordRequest,
}


class Bcrypt:
    """Records the passwords that reach bcrypt, and holds the threads until `may_run` is set."""

    def __init__(self, monkeypatch):
        self.passwords = []
        self.may_run = threading.Event()
        self.may_run.set()
        for name in ("password_matches", "hash_password"):
            monkeypatch.setattr(passwords, name, self._recording(getattr(passwords, name)))

    def _recording(self, function):
        def run(password, *arguments):
            self.passwords.append(password if isinstance(password, str) else password.decode())
            self.may_run.wait()
            return function(password, *arguments)

        return run


async def connect(server):
    peer = await GrpcPeer.connect(server.client_urls[0])
    peer.send_preface()
    return peer


def send(peer, name, password, *fields, method="Authenticate"):
    request = REQUESTS[method](name=name, password=password)
    return peer.send_request(AUTH + method, request.SerializeToString(), *fields)


@asynccontextmanager
async def busy_member(tmp_path, monkeypatch, processors=1):
    """Run a member with authentication, whose threads for passwords will not finish their first job."""
    monkeypatch.setattr(steps, "processor_count", lambda: processors)
    config = Config.for_test(tmp_path)
    config.bcrypt_cost = 4
    async with embed.member(config) as server:
        peer = await connect(server)
        await peer.response(send(peer, "root", PASSWORD, method="UserAdd"))
        await peer.call(AUTH + "UserGrantRole", b"\n\4root\x12\4root")
        assert (await peer.call(AUTH + "AuthEnable")).status == (0, "")
        bcrypt = Bcrypt(monkeypatch)
        bcrypt.may_run.clear()
        try:
            yield server, bcrypt
        finally:
            bcrypt.may_run.set()
            for peer in Peer.open:
                peer.abort()


@pytest.mark.release
@pytest.mark.parametrize("method", REQUESTS)
def test_passwords_of_callers_that_have_gone_are_not_hashed(tmp_path, monkeypatch, method):
    async def scenario():
        async with busy_member(tmp_path, monkeypatch) as (server, bcrypt):
            peer, closed = await connect(server), await connect(server)
            await wait_until(lambda: server.member.state.membership.cluster_version)  # its last own entry
            index = server.api.applied_index
            running = send(peer, "root", PASSWORD, method=method)
            await wait_until(lambda: bcrypt.passwords)
            cancelled = send(peer, "root", "cancelled", method=method)
            expired = send(peer, "root", "expired", ("grpc-timeout", "20m"), method=method)
            send(closed, "root", "closed", method=method)
            await closed.call()
            closed.abort()
            assert (await peer.response(expired)).status[0] == 4
            peer.write(wire.reset(running) + wire.reset(cancelled))
            body = json.dumps({"name": "root", "password": "gateway"})
            head = f"Host: localhost\r\nGrpc-Timeout: 20m\r\nContent-Length: {len(body)}\r\n\r\n"
            http = await Peer.connect(server.client_urls[0])
            request = f"POST /v3/auth/authenticate HTTP/1.1\r\n{head}{body}"
            assert (await http.http_request(request.encode()))[0] == 504
            await peer.call()

            bcrypt.may_run.set()
            assert (await peer.response(send(peer, "root", PASSWORD))).status == (0, "")
            assert bcrypt.passwords == [PASSWORD, PASSWORD]
            assert server.api.applied_index == index + 1, "the running one was not proposed"

    run_on("uvloop", scenario)


@pytest.mark.release
@pytest.mark.parametrize(
    ("connections", "names"),
    [(1, ["root"]), (1, [f"user{number}" for number in range(20)]), (20, ["other"])],
    ids=["same user", "many names", "many connections"],
)
def test_a_login_passes_a_flood_from_the_same_address(tmp_path, monkeypatch, connections, names):
    async def scenario():
        async with busy_member(tmp_path, monkeypatch) as (server, bcrypt):
            for _ in range(connections):
                flooder = await connect(server)
                for name in names * (60 // connections // len(names)):
                    send(flooder, name, "flood")
                await flooder.call()
            peer = await connect(server)
            login = send(peer, "root", PASSWORD)
            await peer.call()
            bcrypt.may_run.set()
            assert (await peer.response(login)).status == (0, "")
            assert bcrypt.passwords.index(PASSWORD) <= 2

    run_on("uvloop", scenario)


@pytest.mark.release
def test_thousands_of_passwords_wait_and_each_processor_hashes_one(tmp_path, monkeypatch):
    async def scenario():
        async with busy_member(tmp_path, monkeypatch, processors=5) as (server, bcrypt):
            peer = await connect(server)
            logins = [send(peer, "root", PASSWORD) for _ in range(2000)]
            await peer.call()
            await wait_until(lambda: len(bcrypt.passwords) == 5)
            assert not peer.responses.keys() & logins

    run_on("uvloop", scenario)


class Handshakes:
    """A TLS port whose scheduler runs no step until `resume`, and the clients whose handshakes have begun."""

    def __init__(self, tmp_path, monkeypatch):
        self.authority = Authority(tmp_path)
        identity = self.authority.server()
        self.member = port_member()
        self.member.work = Scheduler(self._call_soon, slice_s=0.0)
        self._held = []
        self.member.work.add(lambda: None)
        self.begun = 0
        wrap_bio = ReloadingContext.wrap_bio

        def counted(*arguments, **options):
            self.begun += 1
            return wrap_bio(*arguments, **options)

        monkeypatch.setattr(ReloadingContext, "wrap_bio", counted)
        files = {"cert_file": str(identity.cert), "key_file": str(identity.key)}
        self.port = client_port(tmp_path, "https://127.0.0.1:0", member=self.member, **files)

    def _call_soon(self, callback):
        if self._held is None:
            asyncio.get_running_loop().call_soon(callback)
        else:
            self._held.append(callback)

    def resume(self):
        held, self._held = self._held, None
        for callback in held:
            callback()

    def hello(self):
        outgoing = ssl.MemoryBIO()
        with suppress(ssl.SSLWantReadError):
            self.authority.trust().wrap_bio(ssl.MemoryBIO(), outgoing, False, "localhost").do_handshake()
        return outgoing.read()

    async def send_hello(self, listeners):
        """Connect, and return when the server has read the ClientHello."""
        peer = await Peer.connect(listeners.urls[0])
        peer.write(self.hello())
        for _ in range(10):
            await asyncio.sleep(0)
        return peer


@on_both_loops
async def test_handshakes_of_clients_that_have_gone_do_not_begin(tmp_path, monkeypatch):
    handshakes = Handshakes(tmp_path, monkeypatch)
    async with handshakes.port as listeners:
        peers = [await handshakes.send_hello(listeners) for _ in range(10)]
        for peer in peers[:9]:
            peer.close()
        await wait_until(lambda: len(listeners.port.connections) == 1)
        handshakes.resume()
        assert await peers[9].read(1) == b"\x16"
        assert handshakes.begun == 1


@pytest.mark.patches
@on_both_loops
async def test_clients_that_have_left_the_kernels_queue_cost_few_handshakes(tmp_path, monkeypatch):
    monkeypatch.setattr(tls_transport, "ACCEPT_S", 60.0)
    handshakes = Handshakes(tmp_path, monkeypatch)
    handshakes.member.work = Scheduler(asyncio.get_running_loop().call_soon)
    async with handshakes.port as listeners:
        hello = handshakes.hello()
        for _ in range(100):  # the event loop does not run meanwhile
            with socket.create_connection(("127.0.0.1", int(listeners.urls[0].rpartition(":")[2]))) as gone:
                gone.sendall(hello)
        peer = await handshakes.send_hello(listeners)
        assert await peer.read(1) == b"\x16"
        assert handshakes.begun <= 5


@on_both_loops
async def test_the_time_in_the_queue_does_not_end_a_handshake(tmp_path, monkeypatch):
    handshakes = Handshakes(tmp_path, monkeypatch)
    async with handshakes.port as listeners:
        peer = await handshakes.send_hello(listeners)
        later = asyncio.get_running_loop().time() + 2 * listeners.port.limits.handshake_seconds
        listeners.port.tick(later)
        handshakes.resume()
        assert await peer.read(1) == b"\x16"
        listeners.port.tick(later)
        await wait_until(lambda: not listeners.port.connections)
