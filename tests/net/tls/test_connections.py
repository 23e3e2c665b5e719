"""TLS with a running member: renewed files, servers that grpcio alone cannot reach, and refusals."""

import asyncio
import errno
import gc
import http.client
import os
import re
import socket
import ssl
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from etcdpy.client import AsyncClient, Client, DeadlineExceeded, NotSent, Tls, Unavailable
from etcdpy.client.etcdctl_settings import TlsOptions
from etcdpy.client.settings import Endpoint, Settings
from etcdpy.client.transport.routes import Routes
from etcdpy.commands.ctl.client import load_tls
from etcdpy.net.tls.contexts import ReloadingContext
from etcdpy.net.tls.files import read_certificates
from etcdpy.net.tls.private_file import as_file
from etcdpy.net.tls.settings import Setup
from etcdpy.net.tls.tunnel import Tunnel
from etcdpy.operations.invocation.errors import CommandError
from tests.net.tls import table
from tests.net.tls.handshakes import handshake, presenting
from tests.support.server import Server
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

ROOT = table.ca()
both_clients = pytest.mark.parametrize("kind", [Client, AsyncClient])


def issue(name="member", **fields):
    return table.case(by=ROOT, subject=table.name(name), **fields)


@pytest.fixture(scope="module")
def shared_server(candidate, tmp_path_factory):
    server = Server(candidate, tmp_path_factory.mktemp("server"))
    cert, key, ca = issue().write(server.directory / "pki")
    flags, peer = (
        (f"cert-file={cert}", f"key-file={key}", f"trusted-ca-file={ca}"),
        f"https://127.0.0.1:{server.peer_port}",
    )
    server.use_tls(
        *(f"--{port}{flag}" for port in ("", "peer-") for flag in flags), f"--listen-peer-urls={peer}"
    )
    with server:
        yield server


@pytest.fixture
def server(shared_server):
    renew(shared_server, issue(names=(table.LOOPBACK, table.x509.DNSName("localhost"))))
    return shared_server


def renew(server, case):
    case.write(server.directory / "pki")
    await_certificate(server)


def await_certificate(server):
    """Wait until the server presents its file. On a busy machine, a handshake may still get the old one."""
    wanted = read_certificates(server.directory / "pki" / "cert.pem")[0].data
    address = ("127.0.0.1", server.client_port)
    eventually(lambda: ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate(address)) == wanted)


@pytest.fixture
def blocking(monkeypatch):
    """Return a function that waits for the result of a call of either client."""
    monkeypatch.setattr("etcdpy.client.transport.routes.CHECK_INTERVAL_S", 0.01)
    with asyncio.Runner() as runner:

        async def wait(result):
            return await result if hasattr(result, "__await__") else result

        yield lambda result: runner.run(wait(result))


def tls_of(case, directory):
    cert, key, ca = case.write(directory)
    return Tls(ca=ca, cert=cert, key=key)


def tunnels():
    return [one for one in threading.enumerate() if one.name == "etcd-client-tunnel"]


def test_a_failed_reload_is_tried_again_although_the_files_stay_the_same(tmp_path, monkeypatch):
    cert, key, _ = issue("old").write(tmp_path)
    # Without the watcher thread, a handshake sees the files however busy the machine is.
    ours = ReloadingContext(Setup(is_server=True, cert=cert, key=key, verifies=False), may_block=True)
    client = presenting(issue(), is_server=False)
    old = read_certificates(cert)[0].data
    issue("new").write(tmp_path)

    def fail(*arguments):
        raise OSError(errno.EMFILE, "Too many open files")

    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", fail)
        assert handshake(client, ours)[0].getpeercert(binary_form=True) == old
    assert handshake(client, ours)[0].getpeercert(binary_form=True) == read_certificates(cert)[0].data


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has files in memory")
def test_no_key_is_written_to_the_disk_by_a_python_without_memfd_create(monkeypatch):
    case = issue()
    monkeypatch.delattr("os.memfd_create", raising=False)
    monkeypatch.setattr("tempfile.mkdtemp", lambda *_: pytest.fail("a directory was created"))
    ours = ReloadingContext(Setup(is_server=True, cert=case.cert, key=case.key, ca=case.ca))
    assert handshake(presenting(case, is_server=False), ours)[1].getpeercert()
    with as_file(case.key) as path:
        assert not os.get_inheritable(int(Path(path).name))


@pytest.mark.parametrize("is_forbidden", [False, True], ids=["missing", "forbidden"])
def test_files_are_loaded_without_the_memory_files_of_linux(monkeypatch, is_forbidden):
    function = (lambda name, flags: -1) if is_forbidden else None
    monkeypatch.setattr("etcdpy.net.tls.private_file.c_function", lambda name: function)
    case = issue(usage=table.ENCIPHER)
    ours = ReloadingContext(Setup(is_server=True, cert=case.cert, key=case.key, ca=case.ca))
    assert handshake(presenting(case, is_server=False), ours)[1].getpeercert()


@both_clients
def test_a_client_uses_its_renewed_certificate(server, tmp_path, blocking, kind):
    client = kind(server.endpoint, tls=tls_of(issue(days=(-9, -2)), tmp_path))
    with pytest.raises((Unavailable, DeadlineExceeded)):
        blocking(client.within(0.1).put("k", "v"))
    issue().write(tmp_path)
    blocking(client.put("k", "v"))
    eventually(lambda: not tunnels())
    blocking(client.close())


def test_a_renewal_interrupts_no_stream_and_waits_for_both_files(server, tmp_path, blocking):
    tls, renewed = tls_of(issue(), tmp_path), issue(serial=-1)  # the server logs its refusal
    with (
        ThreadPoolExecutor(1) as pool,
        Client(server.endpoint, tls=tls) as client,
        client.watch("renewal") as watch,
    ):
        client.put("renewal", "first")
        assert watch.next_batch(30).events[0].value == b"first"
        tls.cert.write_bytes(renewed.cert)
        client._transport._routes.check_at = 0
        client.put("k", "v")
        client.at(f"localhost:{server.client_port}").get("k")  # opens another channel
        tls.key.write_bytes(renewed.key)
        # A refused request retries until the client is closed.
        eventually(lambda: pool.submit(client.put, "k", "v") and "serial number is negative" in server.log)
        with Client(server.endpoint, tls=tls_of(issue(), tmp_path / "other")) as other:
            other.put("renewal", "second")
        assert watch.next_batch(30).events[0].value == b"second"


@both_clients
def test_a_client_reaches_a_server_that_grpcio_refuses(server, tmp_path, blocking, kind):
    renew(server, issue(key=table.key("ed25519")))
    client = kind(server.endpoint, tls=tls_of(issue(), tmp_path))
    value = bytes(range(256)) * 4000
    blocking(client.put("large", value))
    assert blocking(client.get("large")).value == value
    assert tunnels()
    blocking(client.close())
    eventually(lambda: not tunnels())


def test_the_tunnel_trusts_the_file_that_replaces_the_authorities_of_grpcio(server, tmp_path, monkeypatch):
    renew(server, issue(key=table.key("ed25519")))
    cert, key, ca = issue().write(tmp_path)
    routes = Routes(Settings(tls=Tls(cert=cert, key=key), dial_timeout=30))
    other, endpoint = table.case().write(tmp_path / "other")[2], Endpoint.parse(server.endpoint)
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.delenv(name, raising=False)
    for roots in (ca, other):
        monkeypatch.setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", str(roots))
        assert routes.open_tunnel(endpoint) == (roots == ca)
    monkeypatch.setenv("SSL_CERT_FILE", str(ca))
    assert routes.open_tunnel(endpoint)
    routes.close()


def test_a_stream_may_be_the_first_call(server, tmp_path):
    renew(server, issue(key=table.key("ed25519")))
    tls = tls_of(issue(), tmp_path)
    with Client(server.endpoint, tls=tls) as client:
        assert next(iter(client.snapshot()))
    with Client(server.endpoint, tls=tls) as client, client.watch("first") as watch:
        client.put("first", "v")
        assert watch.next_batch(30).events[0].value == b"v"


def test_the_tunnel_accepts_nothing_that_etcd_refuses(server, tmp_path):
    renew(server, issue(key=table.key("ed25519"), serial=-1))
    with Client(server.endpoint, tls=tls_of(issue(), tmp_path), timeout=0.1) as client:

        def refusal():
            with pytest.raises((NotSent, DeadlineExceeded)) as caught:
                client.get("k")
            return str(caught.value)

        eventually(lambda: "its serial number is negative" in refusal())


def open_tunnel(server, case):
    setup = Setup(is_server=False, cert=case.cert, key=case.key, ca=case.ca, protocols=["h2"])
    return Tunnel(setup, ("127.0.0.1", server.client_port), "127.0.0.1", 30)


def test_the_tunnel_verifies_the_server_and_says_why_it_fails(server, tmp_path):
    with pytest.raises(OSError, match="the other side says that our certificate has expired"):
        open_tunnel(server, issue(days=(-9, -2)))
    table.case(key=table.key("ed25519")).write(tmp_path)
    for name in ("cert.pem", "key.pem"):
        (tmp_path / name).replace(server.directory / "pki" / name)
    await_certificate(server)
    with pytest.raises(OSError, match="signed by an unknown authority"):
        open_tunnel(server, issue())


@pytest.mark.skipif(sys.platform != "linux", reason="it uses the abstract socket")
@pytest.mark.parametrize("turns", range(4))
def test_a_connection_that_arrives_while_the_tunnel_closes_is_closed(server, monkeypatch, turns):
    """Otherwise the garbage collector closes it with a ResourceWarning, which fails the test."""
    late = socket.socket(socket.AF_UNIX)

    async def stop_after_connect(stop):
        await asyncio.get_running_loop().run_in_executor(None, stop.result)
        late.connect("\0" + tunnel.target.partition(":")[2])
        for _ in range(turns):
            await asyncio.sleep(0)

    monkeypatch.setattr(asyncio, "wrap_future", stop_after_connect)
    with late:
        tunnel = open_tunnel(server, issue())
        tunnel.close()
        tunnel._thread.join()
        gc.collect()


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere a private directory protects the socket")
def test_another_process_cannot_use_the_tunnel(server):
    tunnel = open_tunnel(server, issue())
    script = (
        "import socket, sys; s = socket.socket(socket.AF_UNIX); s.connect('\\0' + sys.argv[1]);"
        "s.settimeout(30); print(s.recv(1))"
    )
    name = tunnel.target.partition(":")[2]
    assert subprocess.check_output([sys.executable, "-S", "-c", script, name]) == b"b''\n"
    tunnel.close()


def test_other_systems_use_a_directory(server, monkeypatch):
    monkeypatch.setattr("etcdpy.net.tls.tunnel.HAS_ABSTRACT_SOCKETS", False)
    tunnel = open_tunnel(server, issue())
    directory = Path(tunnel.target.removeprefix("unix:")).parent
    assert directory.stat().st_mode & 0o777 == 0o700
    tunnel.close()
    eventually(lambda: not directory.exists())


def test_without_unix_sockets_the_error_names_the_form(server, monkeypatch):
    monkeypatch.delattr(asyncio, "start_unix_server", raising=False)
    monkeypatch.setattr("etcdpy.net.tls.tunnel.socket", type("Sockets", (), {"AF_INET": socket.AF_INET}))
    with pytest.raises(OSError, match="grpcio cannot use their form on this system"):
        open_tunnel(server, issue())


def test_a_member_at_an_address_outside_its_certificate_learns_the_reason(server):
    elsewhere = issue(names=(table.x509.IPAddress(table.LOOPBACK.value + 1),))
    connection = http.client.HTTPSConnection(
        "127.0.0.1", server.peer_port, context=presenting(elsewhere, is_server=False)
    )
    connection.request("GET", "/members")
    response = connection.getresponse()
    assert (response.status, b"does not match the names" in response.read()) == (401, True)
    connection.close()
    eventually(lambda: "127.0.0.1 does not match the names of its certificate (127.0.0.2)" in server.log)


def test_etcdpyctl_names_a_wrong_file_before_it_connects(tmp_path):
    cert, key, _ = issue().write(tmp_path / "one")
    other = issue().write(tmp_path / "other")[1]
    with pytest.raises(CommandError, match=f"key file {re.escape(str(other))} does not match"):
        load_tls(TlsOptions(cert=str(cert), key=str(other)))
    with pytest.raises(CommandError, match=f"CA file {re.escape(str(key))} contains a private key"):
        load_tls(TlsOptions(cacert=str(key)))
    assert TlsOptions(skip_verify=True).load() == Tls(verify=False)
