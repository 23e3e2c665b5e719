"""`etcdpy gateway`: forwarding, selection of endpoints, and a comparison of its messages with etcd's."""

import asyncio
import json
import random
import re
import socket
import ssl
import subprocess
from collections import Counter
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import grpc
import pytest

from etcdpy.commands import cli
from etcdpy.commands.commandline.parser import parse_flags
from etcdpy.commands.proxy.gateway import START, open_gateway
from etcdpy.commands.proxy.tcp_forwarding import Forwarder, Target
from etcdpy.config.logs.logger import Level, Logger
from etcdpy.net.http1.listening import close_listeners
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.testing.ports import free_ports
from tests.api.rpc.listening import on_both_loops
from tests.support.client import Client
from tests.support.dns_server import dns_server
from tests.support.pki import Authority
from tests.support.programs import reference_program
from tests.support.proxies import Gateway
from tests.support.server import STOPPED_CODE, Server
from tests.support.waiting import eventually, wait_until

if TYPE_CHECKING:
    from asyncio import StreamReader, StreamWriter
    from collections.abc import AsyncIterator, Callable, Coroutine
    from pathlib import Path

    from etcdpy.net.srv_records import SrvResolver
    from tests.support.pki import Identity
    from tests.support.programs import Kind

LOOPBACK = "127.0.0.1"
MEBIBYTE = 1 << 20
STOP_SECONDS_MAX = 10.0


class LogLines:
    """A sink that keeps the log."""

    def __init__(self) -> None:
        self.lines: list[dict[str, object]] = []

    def write(self, line: bytes) -> None:
        self.lines.append(json.loads(line))

    def close(self) -> None: ...

    def count(self, message: str) -> int:
        return sum(line["msg"] == message for line in self.lines)


@asynccontextmanager
async def gateway(*flags: str, resolver: SrvResolver | None = None) -> AsyncIterator[tuple[int, LogLines]]:
    """Run a gateway on this event loop; yield its port and its log."""
    log = LogLines()
    _, options = parse_flags(START.flags, [f"--listen-addr={LOOPBACK}:0", *flags])
    listener = await open_gateway(options, Logger(Level.INFO, [log]), resolver)
    try:
        yield listener.sockets[0].getsockname()[1], log
    finally:
        await close_listeners([listener])


@asynccontextmanager
async def backend(
    serve: Callable[[StreamReader, StreamWriter], Coroutine[None, None, None]],
    port: int = 0,
    tls: ssl.SSLContext | None = None,
) -> AsyncIterator[int]:
    """Run a TCP server; yield its port."""
    listener = await asyncio.start_server(serve, LOOPBACK, port, ssl=tls)
    try:
        yield listener.sockets[0].getsockname()[1]
    finally:
        await close_listeners([listener])


def greeting(text: bytes) -> Callable[[StreamReader, StreamWriter], Coroutine[None, None, None]]:
    """Return a server that sends a text and closes the connection."""

    async def greet(reader: StreamReader, writer: StreamWriter) -> None:
        writer.write(text)
        writer.close()

    return greet


async def read_all(port: int) -> bytes:
    """Return everything that the server behind a port sends."""
    reader, writer = await asyncio.open_connection(LOOPBACK, port)
    received = await reader.read()
    writer.close()
    return received


@on_both_loops
async def test_each_half_of_a_connection_is_closed_separately() -> None:
    ended = asyncio.Event()

    async def first_reads(reader: StreamReader, writer: StreamWriter) -> None:
        writer.write(b"%d bytes" % len(await reader.read()))
        writer.close()

    async def first_writes(reader: StreamReader, writer: StreamWriter) -> None:
        writer.write_eof()
        assert await reader.read() == b"late"
        writer.close()
        ended.set()

    async with backend(first_reads) as port, gateway(f"--endpoints={LOOPBACK}:{port}") as (listening, _):
        reader, writer = await asyncio.open_connection(LOOPBACK, listening)
        writer.write(bytes(MEBIBYTE))
        writer.write_eof()
        assert await reader.read() == b"%d bytes" % MEBIBYTE
        writer.close()
    async with backend(first_writes) as port, gateway(f"--endpoints={LOOPBACK}:{port}") as (listening, _):
        reader, writer = await asyncio.open_connection(LOOPBACK, listening)
        assert await reader.read() == b""
        writer.write(b"late")
        writer.close()
        await ended.wait()


@on_both_loops
async def test_slow_reader_stops_the_sender() -> None:
    total, part = 96, bytes(MEBIBYTE)
    sent = 0

    async def send(reader: StreamReader, writer: StreamWriter) -> None:
        nonlocal sent
        for sent in range(1, total + 1):  # noqa: B007
            writer.write(part)
            await writer.drain()
        writer.close()

    async with backend(send) as port, gateway(f"--endpoints={LOOPBACK}:{port}") as (listening, _):
        reader, writer = await asyncio.open_connection(LOOPBACK, listening)
        await wait_until(lambda: sent)
        before = -1
        while sent != before:
            before = sent
            await asyncio.sleep(0.1)
        received = 0
        while data := await reader.read(MEBIBYTE):
            received += len(data)
        writer.close()
    assert received == total * MEBIBYTE
    assert 0 < before < total / 2, "the buffers of four sockets have at most 20 MiB"


@on_both_loops
async def test_failed_endpoint_is_out_until_it_accepts_again() -> None:
    first, second = free_ports(2)
    flags = (f"--endpoints=http://{LOOPBACK}:{first},{LOOPBACK}:{second}", "--retry-delay=20ms")
    async with gateway(*flags) as (port, log):
        async with backend(greeting(b"second"), second):
            assert await asyncio.gather(*(read_all(port) for _ in range(10))) == [b"second"] * 10
            assert log.count("deactivated endpoint") == 1
            async with backend(greeting(b"first"), first):
                await wait_until(lambda: log.count("activated"))
                assert {await read_all(port) for _ in range(2)} == {b"first", b"second"}
        closed = await asyncio.gather(*(read_all(port) for _ in range(10)), return_exceptions=True)
        assert not any(isinstance(one, bytes) and one for one in closed)
        assert log.count("no endpoint is active; connections of clients are closed") == 1
        assert log.count("deactivated endpoint") == 3


def test_endpoints_are_selected_by_priority_and_weight() -> None:
    targets = [Target("a", 1, 1, 3), Target("b", 1, 1, 1), Target("c", 1, 1, 0), Target("d", 1, 2, 9)]
    forwarder = Forwarder(targets, 1.0, Logger.silent(), random.Random(1))
    counts = Counter(str(forwarder.pick()) for _ in range(4000))
    assert 2800 < counts["a:1"] < 3200
    assert 1 <= counts["c:1"] < 40
    assert "d:1" not in counts
    for target in targets[:3]:
        target.is_active = False
    assert forwarder.pick() is targets[3]


def serving(identity: Identity) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(identity.cert, identity.key)
    return context


def test_discovered_endpoints_need_a_certificate_for_the_domain(tmp_path: Path) -> None:
    trusted, other = Authority(tmp_path / "trusted"), Authority(tmp_path / "other")
    identities = (
        trusted.server("right", ["example.org"]),
        trusted.server("wrong", ["localhost"]),
        other.server("untrusted", ["example.org"]),
    )

    async def scenario() -> None:
        servers = [backend(greeting(b""), tls=serving(identity)) for identity in identities]
        async with servers[0] as right, servers[1] as wrong, servers[2] as untrusted:
            table = {
                "_etcd-client-ssl-blue._tcp.example.org.": [
                    f"0 0 {port} localhost." for port in (right, wrong, untrusted)
                ],
                "_etcd-client-blue._tcp.example.org.": ["5 0 7 localhost."],
            }
            flags = ["--discovery-srv=example.org", "--discovery-srv-name=blue"]
            async with dns_server(table) as resolver:
                verify = f"--trusted-ca-file={trusted.ca}"
                assert await used_endpoints(resolver, *flags, verify) == [f"localhost:{right}"]
                discovered = [f"localhost:{port}" for port in sorted((right, wrong, untrusted))]
                everything = await used_endpoints(resolver, *flags, "--insecure-discovery")
                assert sorted(everything[:3]) == discovered
                assert everything[3:] == ["localhost:7"]
                missing = f"--trusted-ca-file={tmp_path / 'missing'}"
                given = f"--endpoints={LOOPBACK}:9"
                assert await used_endpoints(resolver, *flags, missing, given) == [f"{LOOPBACK}:9"]
                with pytest.raises(CommandError, match="passed the certificate check"):
                    await used_endpoints(resolver, *flags, missing)

    asyncio.run(scenario())


async def used_endpoints(resolver: SrvResolver, *flags: str) -> object:
    async with gateway(*flags, resolver=resolver) as (_, log):
        return log.lines[-1]["endpoints"]


@pytest.mark.land
def test_calls_with_tls_continue_while_servers_are_replaced(candidate: Kind, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "pki")
    servers = [Server(candidate, tmp_path / name) for name in ("first", "second")]
    for server in servers:
        server.use_tls(*authority.server().server_flags)
    credentials = grpc.ssl_channel_credentials(authority.ca.read_bytes())
    endpoints = [server.endpoint for server in servers]
    first, second = servers
    with first, second, Gateway(candidate, tmp_path, endpoints, ["--retry-delay=100ms"]) as proxy:
        first.kill()
        for _ in range(2):  # new connections, in turn to both
            with Client(proxy.endpoint, credentials=credentials) as client:
                client.put(b"k", b"second")
        first.start()
        eventually(lambda: '"activated"' in proxy.log_tail())
        second.kill()
        with Client(proxy.endpoint, credentials=credentials) as client:
            client.put(b"k", b"first")
            assert proxy.stop() == STOPPED_CODE
        assert "Traceback" not in proxy.log_tail()


def test_signal_ends_the_gateway_while_a_client_does_not_read(candidate: Kind, tmp_path: Path) -> None:
    with (
        socket.create_server((LOOPBACK, 0)) as listener,
        Gateway(candidate, tmp_path, [f"{LOOPBACK}:{listener.getsockname()[1]}"]) as proxy,
        socket.create_connection((LOOPBACK, proxy.client_port)),
        listener.accept()[0] as server,
    ):
        server.settimeout(0.1)
        with pytest.raises(TimeoutError):
            server.sendall(bytes(96 * MEBIBYTE))
        assert proxy.stop() == STOPPED_CODE


COMMAND_LINES = (
    "",
    "--help",
    "--unknown",
    "stop",
    "start --help",
    "start -x",
    "start --unknown",
    "start --endpoints",
    "start --retry-delay=soon",
    "start --endpoints=",
    "start --endpoints=localhost",
    "start --endpoints=http://127.0.0.1:23790/path",
    "start --endpoints=127.0.0.1:1,localhost:23790",
    "start --endpoints=unknown.invalid:2379",
    "start --endpoints=:2379",
    "start --listen-addr=localhost",
    "start --listen-addr=:23790",
    "start --listen-addr=unknown.invalid:23790",
    "start --listen-addr=127.0.0.1:BUSY",
)


@pytest.mark.release
def test_messages_and_exit_codes_are_those_of_etcd(capfd: pytest.CaptureFixture[str]) -> None:
    program = reference_program("etcd")
    with socket.create_server((LOOPBACK, 0)) as busy:
        for line in COMMAND_LINES:
            arguments = ["gateway", *line.replace("BUSY", str(busy.getsockname()[1])).split()]
            theirs = subprocess.run(
                [program, *arguments], capture_output=True, text=True, check=False, timeout=STOP_SECONDS_MAX
            )
            code = cli.run_command(arguments)
            printed = capfd.readouterr()
            assert code == theirs.returncode, line
            assert comparable(*printed) == comparable(theirs.stdout, theirs.stderr), line


def comparable(*streams: str) -> list[str]:
    """Return the lines without log lines, the name of the program, and descriptions of commands and flags."""
    text = re.sub(r"\A.*\n\n(?=Usage:)", "", "\n".join(streams).replace("etcdpy", "etcd"))
    lines = [line for line in text.splitlines() if line and not line.startswith("{")]
    return [re.sub(r"^(  \S+| +(-\w, )?--\S+( [a-z]+)?) {2,}.*", r"\1", line) for line in lines]


def test_gateway_on_all_addresses_refuses_itself_as_endpoint(capfd: pytest.CaptureFixture[str]) -> None:
    """`etcd gateway` starts and connects to itself without end (CVE-2020-15114)."""
    assert (
        cli.run_command(["gateway", "start", "--listen-addr=0.0.0.0:23790", "--endpoints=127.0.0.1:23790"])
        == 1
    )
    assert "should not resolve to the gateway listen addr (0.0.0.0:23790)" in capfd.readouterr().err
