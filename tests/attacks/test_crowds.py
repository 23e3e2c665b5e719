"""A member with 1 GiB and tens of thousands of connections. `--log-cli-level=INFO` shows the figures."""

import logging
import socket
from base64 import b64encode
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.ports import free_ports
from tests.api.rpc.grpc_wire import pack_message
from tests.attacks.crowd import crowd
from tests.attacks.first_bytes import HANDSHAKES, LOADS, POST, streams
from tests.attacks.harness import BackgroundClient, run_attacked_server, with_ulimit
from tests.net.http2 import wire
from tests.support.client import Client
from tests.support.scrape import scrape
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.attacks.harness import AttackedServer
    from tests.support.programs import Kind

pytestmark = [pytest.mark.explore, pytest.mark.timeout(900)]

LOG = logging.getLogger(__name__)
MEMORY_MIB = 1024
# The rest must remain for responses.
PEAK_MIB_MAX = 768


@pytest.fixture
def metrics_port() -> int:
    return free_ports(1)[0]


@pytest.fixture
def member(candidate: Kind, tmp_path: Path, metrics_port: int) -> Iterator[AttackedServer]:
    kind = with_ulimit(candidate, f"-d {MEMORY_MIB * 1024}")
    flags = ["--unsafe-no-fsync", f"--listen-metrics-urls=http://127.0.0.1:{metrics_port}"]
    with run_attacked_server(kind, tmp_path, flags, with_tls=True) as server:
        yield server
        eventually(lambda: metric(metrics_port, "connection_bytes") == 0, 120)


def metric(port: int, name: str) -> float:
    return scrape(f"127.0.0.1:{port}").value(f"etcdpy_client_{name}")


def peak_mib(member: AttackedServer) -> int:
    return (
        int(Path(f"/proc/{member.server.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) // 1024
    )


def require_login(client: Client) -> None:
    client.call(pb.AuthUserAddRequest(name="root", password="secret"))
    client.call(pb.AuthUserGrantRoleRequest(user="root", role="root"))
    client.call(pb.AuthEnableRequest())
    client.log_in("root", "secret").put(b"a")


@pytest.mark.parametrize(
    ("target", "load"),
    [
        *((target, load) for target in ("plain", "tls") for load in LOADS),
        *(("handshake", load) for load in HANDSHAKES),
        ("metrics", "unfinished_head"),
        ("peer", "unfinished_head"),
    ],
)
def test_20000_strangers(member: AttackedServer, metrics_port: int, target: str, load: str) -> None:
    server = member.server
    ports = {"plain": server.client_port, "metrics": metrics_port, "peer": server.peer_port}
    port, data = ports.get(target, member.tls_port), (LOADS | HANDSHAKES)[load]
    with Client(server.endpoint) as idle:
        require_login(idle)
        busy = BackgroundClient(server, idle.token)
        busy.start()
        eventually(lambda: busy.calls)
        with crowd(port, 20_000, data, is_secure=target == "tls") as count_open:
            # The member accepts in order, so this connection ends after it has seen all others.
            with socket.create_connection(("127.0.0.1", port), 300) as last, suppress(ConnectionError):
                last.shutdown(socket.SHUT_WR)
                last.recv(1)
            count_open(b"")
            idle.put(b"large", bytes(1_000_000))
            busy.check()
            still_open = count_open(b"")
    refused = metric(metrics_port, "connections_refused_total")
    figures = refused, still_open, peak_mib(member), busy.slowest_s
    LOG.info("%d refused, %d still open, peak of %d MiB, slowest call %.1f s", *figures)
    assert peak_mib(member) < PEAK_MIB_MAX


@pytest.mark.parametrize("target", ["plain", "tls"])
@pytest.mark.parametrize("protocol", ["grpc", "json"])
def test_10000_watchers(member: AttackedServer, metrics_port: int, target: str, protocol: str) -> None:
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"w", start_revision=1))
    data, event = streams(1) + wire.body(1, pack_message(create.SerializeToString())), b"the event"
    expected = event
    if protocol == "json":
        body = b'{"create_request":{"key":"dw==","start_revision":1}}'
        data, expected = POST + b"Content-Length: %d\r\n\r\n%b" % (len(body), body), b64encode(event)
    port = member.tls_port if target == "tls" else member.server.client_port
    with crowd(port, 10_000, data, is_secure=target == "tls") as count_open:
        eventually(lambda: metric(metrics_port, "connections") == 10_000, 120)
        with Client(member.server.endpoint) as client:
            client.put(b"w", event)
        eventually(lambda: count_open(expected) == 10_000, 120)
        counted = metric(metrics_port, "connection_bytes") / 2**20
        LOG.info("%d MiB counted, peak of %d MiB", counted, peak_mib(member))
