"""A load balancer checks a TLS port by connecting and disconnecting. That causes no warning."""

import socket
import struct

import pytest

from etcdpy.api.rpc.port.tls import REJECTED, REJECTIONS_LOGGED_PER_S, RejectionLog
from tests.api.rpc.listening import LogRecorder, client_port, on_both_loops
from tests.support.pki import Authority
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land


class Warnings(LogRecorder):
    """A recorder that keeps the fields of warnings separately too."""

    def __init__(self):
        super().__init__()
        self.warnings = []

    def warn(self, message, /, **fields):
        self.info(message, **fields)
        if message == REJECTED:
            self.warnings.append(fields)


def tls_port(directory, log):
    server = Authority(directory / "pki").server()
    files = {"cert_file": str(server.cert), "key_file": str(server.key)}
    return client_port(directory, "https://127.0.0.1:0", log=log, has_timers=False, **files)


def connect(listeners, *, resets):
    connection = socket.create_connection(("127.0.0.1", int(listeners.urls[0].rpartition(":")[2])))
    if resets:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    return connection


@pytest.mark.parametrize("resets", [False, True])
@on_both_loops
async def test_a_probe_is_logged_only_for_debugging(tmp_path, resets):
    log = Warnings()
    async with tls_port(tmp_path, log) as listeners:
        connect(listeners, resets=False).close()  # before it is accepted
        await wait_until(lambda: log.find(REJECTED))
        with connect(listeners, resets=resets) as connection:
            address = f"127.0.0.1:{connection.getsockname()[1]}"
            await wait_until(lambda: listeners.port.connections)
        await wait_until(lambda: len(log.find(REJECTED)) == 2)
    assert log.find(REJECTED)[1]["remote_addr"] == address
    assert log.warnings == []


@on_both_loops
async def test_a_reset_during_the_handshake_is_a_warning(tmp_path):
    log = Warnings()
    async with tls_port(tmp_path, log) as listeners:
        with connect(listeners, resets=True) as connection:
            address = f"127.0.0.1:{connection.getsockname()[1]}"
            connection.sendall(b"\x16\x03\x01")
            await wait_until(lambda: any(accepted.held_bytes for accepted in listeners.port.connections))
        await wait_until(lambda: log.warnings)
    assert [fields["remote_addr"] for fields in log.warnings] == [address]


@pytest.mark.parametrize(("peer", "text"), [(None, "unknown"), ("", "unix"), (("::1", 5, 0, 0), "[::1]:5")])
def test_probes_do_not_hide_a_rejection_and_its_address(peer, text):
    log = Warnings()
    rejections = RejectionLog(log, lambda: 0.0)
    for _ in range(REJECTIONS_LOGGED_PER_S):
        rejections.add_probe(peer, "EOF")
    rejections.add(peer, "tls: bad certificate")
    assert log.warnings == [{"remote_addr": text, "error": "tls: bad certificate"}]
