"""Every dial tries a name's next address while the first is silent, and waits for a slow refusal."""

import asyncio
import gc
import socket
import sys
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from etcdpy.client.settings import Endpoint
from etcdpy.commands.proxy import tcp_forwarding
from etcdpy.foundation.systems import sockets
from etcdpy.net.dialing import dial
from etcdpy.net.http1.client import HttpClient
from etcdpy.operations.doctor.causes import ConnectionFailed, FailureCause
from etcdpy.operations.doctor.sockets import Dialer
from etcdpy.operations.join import cluster_api
from etcdpy.state.cluster.urls import Url
from tests.api.rpc.listening import client_port, on_both_loops
from tests.net.http1.echoing import SECONDS, echo
from tests.net.http1.serving import serving
from tests.support.loopback import needs_more_addresses
from tests.support.pki import Authority

pytestmark = [pytest.mark.land, needs_more_addresses]
needs_silence = pytest.mark.skipif(sys.platform != "linux", reason="only Linux is silent at a full backlog")

NAME = "member.test"
OPEN = "127.0.0.1"
SILENT = "127.0.0.2"
CLOSED = "127.0.0.3"
# A dial from an IPv4 address cannot use this one, like a machine without IPv6.
UNUSABLE = "::1"


@pytest.fixture
def resolve_to(monkeypatch):
    """Return a function that sets the addresses of `NAME`."""
    resolve = socket.getaddrinfo

    def set_addresses(*addresses):
        def getaddrinfo(host, *arguments, **options):
            hosts = addresses if host == NAME else [host]
            return [found for each in hosts for found in resolve(each, *arguments, **options)]

        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)

    return set_addresses


@pytest.fixture
def silence():
    """Return a function that makes a port of `SILENT` drop connection attempts, by filling its backlog."""
    with ExitStack() as stack:

        def fill(port):
            listener = stack.enter_context(socket.create_server((SILENT, port), backlog=0))
            stack.enter_context(socket.create_connection(listener.getsockname()))
            return listener.getsockname()[1]

        yield fill


async def peer(port):
    client = HttpClient(local_address=OPEN)
    try:
        assert (await client.request("GET", f"http://{NAME}:{port}", "/", seconds=SECONDS)).status == 200
    finally:
        await client.close()


async def join(port):
    await cluster_api._connect(Url(f"http://{NAME}:{port}"))


async def gateway(port):
    (await tcp_forwarding._open(tcp_forwarding.Target(NAME, port), asyncio.Protocol)).close()


async def doctor(port, timeout_s=600):
    with Dialer(Endpoint.parse(f"{NAME}:{port}"), None, timeout_s).connect() as connection:
        assert connection.gettimeout() == timeout_s


def port_of(server):
    return int(server.url.rpartition(":")[2])


@pytest.mark.release
@needs_silence
@pytest.mark.parametrize("connect", [peer, join, gateway, doctor])
@on_both_loops
async def test_the_second_address_is_tried_while_the_first_is_silent(resolve_to, silence, connect):
    resolve_to(SILENT, OPEN)
    async with serving(echo) as server:
        await connect(silence(port_of(server)))


@pytest.mark.release
@needs_silence
def test_doctor_reports_a_refusal_beside_a_silent_address(resolve_to, silence):
    port = silence(0)
    for addresses, cause in (
        ((SILENT, CLOSED), FailureCause.CLOSED_PORT),
        ((SILENT,), FailureCause.NO_ROUTE),
    ):
        resolve_to(*addresses)
        with pytest.raises(ConnectionFailed) as failed:
            asyncio.run(doctor(port, timeout_s=2 if cause is FailureCause.CLOSED_PORT else 0.1))
        assert failed.value.failure.cause is cause


@on_both_loops
async def test_a_refusal_is_preferred_to_other_errors(resolve_to):
    resolve_to(UNUSABLE, CLOSED)
    async with serving(echo) as server:
        with pytest.raises(ConnectionRefusedError, match=r"connect: connection refused$"):
            await peer(port_of(server))


@on_both_loops
async def test_the_winner_has_the_local_address_and_no_nagle(resolve_to):
    resolve_to(UNUSABLE, CLOSED, OPEN)
    async with serving(echo) as server:
        _, writer = await dial(asyncio.open_connection, NAME, port_of(server), local_address="127.0.0.4")
        assert writer.get_extra_info("sockname")[0] == "127.0.0.4"
        assert writer.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        writer.close()


@on_both_loops
async def test_the_winner_makes_the_tls_handshake(resolve_to, tmp_path):
    resolve_to(CLOSED, OPEN)
    authority = Authority(tmp_path)
    files = authority.server()
    settings = {"cert_file": str(files.cert), "key_file": str(files.key)}
    async with client_port(tmp_path, f"https://{OPEN}:0", **settings) as listeners:
        open_tls = partial(asyncio.open_connection, ssl=authority.trust(), server_hostname=OPEN)
        reader, writer = await dial(open_tls, NAME, Url(listeners.urls[0]).port)
        writer.write(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
        assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"
        writer.transport.abort()


@pytest.mark.release
@needs_silence
@pytest.mark.parametrize("addresses", [(UNUSABLE, CLOSED), (CLOSED, OPEN), (SILENT, OPEN)])
@on_both_loops
async def test_failed_attempts_leave_no_reference_cycle(resolve_to, silence, addresses):
    resolve_to(*addresses)
    async with serving(echo) as server:
        port = silence(port_of(server))
        gc.collect()
        gc.set_debug(gc.DEBUG_SAVEALL)
        try:
            with suppress(ConnectionRefusedError):
                await peer(port)
            gc.collect()
            errors = [repr(item) for item in gc.garbage if isinstance(item, BaseException)]
        finally:
            gc.set_debug(0)
            gc.garbage.clear()
        assert errors == []


@pytest.mark.release
def test_dials_wait_for_the_slow_refusal_of_windows(resolve_to, monkeypatch):
    connect = asyncio.SelectorEventLoop.sock_connect

    async def refuse_slowly(*arguments):
        try:
            await connect(*arguments)
        except ConnectionRefusedError:
            await asyncio.sleep(2.05)
            raise

    async def scenario(port):
        in_thread = asyncio.to_thread(asyncio.run, doctor(port, timeout_s=2))
        return await asyncio.gather(peer(port), join(port), in_thread, return_exceptions=True)

    monkeypatch.setattr(asyncio.SelectorEventLoop, "sock_connect", refuse_slowly)
    monkeypatch.setattr(sockets, "REFUSAL_S_MAX", 60.0)
    resolve_to(CLOSED)
    with socket.create_server((OPEN, 0)) as reserved:
        of_peer, of_join, of_doctor = asyncio.run(scenario(reserved.getsockname()[1]))
    assert (type(of_peer), type(of_join)) == (ConnectionRefusedError, ConnectionRefusedError)
    assert of_doctor.failure.cause is FailureCause.CLOSED_PORT
