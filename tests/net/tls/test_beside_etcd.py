"""The table of certificates on both ports, the proxy, `etcdpyctl` and the client, beside etcd's programs."""

import socket
import subprocess
import sys

import pytest

from etcdpy.client import Client, DeadlineExceeded, Tls, Unavailable
from tests.net.tls import table
from tests.net.tls.handshakes import presenting
from tests.net.tls.table import ACCEPTED
from tests.support.programs import BOTH_KINDS, clean_environment, reference_program
from tests.support.proxies import GrpcProxy
from tests.support.server import Server

pytestmark = pytest.mark.release

PLAIN, NAMELESS = "cfssl: ECDSA", "cert-manager: no subject"
SAMPLE = ("cert-manager: P-521", "cfssl: the subject of its CA")
ETCDPYCTL = (sys.executable, "-m", "etcdpy.commands.ctl.main")
HTTP2_START = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"
# What grpcio accepts from a server, although etcd's client does not.
ACCEPTED_BY_GRPCIO = {
    "SHA-224",
    "root without CA:TRUE",
    "issuer in another string type",
    "issuer in another case",
    "path too long",
    "SHA-1",
}


def serving_flags(directory):
    """Return the flags of a port with a plain certificate that trusts the CAs of all cases."""
    cert, key, ca = table.cases()[PLAIN].write(directory)
    ca.write_bytes(b"".join(case.ca for case in table.cases().values()))
    return [f"cert-file={cert}", f"key-file={key}", f"trusted-ca-file={ca}"]


def secure_server(kind, directory):
    server, flags = Server(kind, directory), serving_flags(directory / "pki")
    peer = f"https://127.0.0.1:{server.peer_port}"
    server.use_tls(
        *(f"--{flag}" for flag in flags),
        *(f"--peer-{flag}" for flag in flags),
        f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}",
        f"--initial-cluster=default={peer}",
    )
    return server


def responds(port, case, protocol):
    context = presenting(case, is_server=False)
    context.set_alpn_protocols([protocol])
    try:
        with socket.create_connection(("127.0.0.1", port), 30) as raw, context.wrap_socket(raw) as connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.sendall(
                HTTP2_START if protocol == "h2" else b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n"
            )
            return bool(connection.recv(1))
    except TimeoutError:
        raise
    except OSError:
        return False


@pytest.mark.parametrize("maker", BOTH_KINDS)
def test_ports_and_proxy_accept_the_same_callers(request, tmp_path, maker):
    kind = request.getfixturevalue(maker)
    cert, key, _ = table.cases()[NAMELESS].write(tmp_path / "nameless")
    flags = [f"--{flag}" for flag in serving_flags(tmp_path / "front")]
    flags += [f"--cert={cert}", f"--key={key}", f"--cacert={tmp_path / 'front' / 'ca.pem'}"]
    with (
        secure_server(kind, tmp_path / "server") as server,
        GrpcProxy(kind, tmp_path / "proxy", [f"https://{server.endpoint}"], flags) as proxy,
    ):
        ports = [(server.client_port, "h2"), (server.peer_port, "http/1.1"), (proxy.client_port, "h2")]
        found = {
            name: [responds(port, case, how) for port, how in ports] for name, case in table.cases().items()
        }
        server.stop()  # this flushes its log
        log = server.log
    assert found == {name: [case.verdict == ACCEPTED] * 3 for name, case in table.cases().items()}
    if maker == "candidate":
        assert '"rejected connection on peer endpoint","remote-addr":"127.0.0.1:' in log


@pytest.fixture(scope="module")
def etcd(reference, tmp_path_factory):
    with secure_server(reference, tmp_path_factory.mktemp("etcd")) as server:
        # It reads its files once more after it has logged that it is ready.
        assert responds(server.client_port, table.cases()[PLAIN], "h2")
        yield server


def succeeds(command, endpoint, *flags, seconds, **variables):
    arguments = [
        *command,
        f"--endpoints={endpoint}",
        f"--command-timeout={seconds}s",
        *flags,
        "put",
        "k",
        "v",
    ]
    return subprocess.run(arguments, capture_output=True, env=clean_environment(**variables)).returncode == 0


def present(etcd, case):
    """Let etcd present a certificate. It reads the files for each handshake."""
    (etcd.directory / "pki" / "cert.pem").write_bytes(case.cert)
    (etcd.directory / "pki" / "key.pem").write_bytes(case.key)


def check_clients(etcd, candidate, directory, name):
    case, url = table.cases()[name], f"https://{etcd.endpoint}"
    present(etcd, case)
    is_accepted = case.verdict == ACCEPTED
    seconds = 30 if is_accepted else 0.5
    ca = case.write(directory / "case")[2]
    nameless = table.cases()[NAMELESS].write(directory / "nameless")[:2]
    # The refusal has to be the client's, so then the client's own certificate is a good one.
    cert, key = case.write(directory / "case")[:2] if is_accepted else nameless
    flags = [f"--cacert={ca}", f"--cert={cert}", f"--key={key}"]
    assert succeeds([reference_program("etcdctl")], url, *flags, seconds=seconds) == is_accepted
    seconds = 30 if name in ACCEPTED_BY_GRPCIO else seconds
    found = [succeeds(ETCDPYCTL, url, *flags, seconds=seconds)]
    behind = [f"--cacert={ca}", f"--cert={nameless[0]}", f"--key={nameless[1]}"]
    with GrpcProxy(candidate, directory / "proxy", [url], behind) as proxy:
        for endpoint, tls in ((url, Tls(ca=ca, cert=cert, key=key)), (proxy.endpoint, None)):
            with Client(endpoint, tls=tls, timeout=seconds) as client:
                try:
                    found.append(client.put("k", "v") is not None)
                except Unavailable, DeadlineExceeded:
                    found.append(False)
    return found


@pytest.mark.parametrize("name", SAMPLE)
def test_clients_accept_unusual_servers(etcd, candidate, tmp_path, name):
    assert check_clients(etcd, candidate, tmp_path, name) == [True] * 3


@pytest.mark.parametrize("maker", [table.by_tools, table.bundles, table.flawed, table.refused])
def test_clients_accept_the_same_servers(etcd, candidate, tmp_path, maker):
    wrong = {}
    for number, name in enumerate(maker()):
        found = check_clients(etcd, candidate, tmp_path / str(number), name)
        if found != [table.cases()[name].verdict == ACCEPTED or name in ACCEPTED_BY_GRPCIO] * 3:
            wrong[name] = found
    assert not wrong


def test_etcdpyctl_skips_verification_and_finds_the_authorities_of_the_system(etcd, tmp_path):
    case = table.cases()["cert-manager: Ed25519"]
    present(etcd, case)
    cert, key, ca = case.write(tmp_path)
    own = [f"--cert={cert}", f"--key={key}"]
    assert succeeds(ETCDPYCTL, etcd.endpoint, *own, "--insecure-skip-tls-verify", seconds=30)
    assert succeeds(ETCDPYCTL, f"https://{etcd.endpoint}", *own, seconds=30, SSL_CERT_FILE=str(ca))
