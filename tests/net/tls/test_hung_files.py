"""Certificate and revocation files that do not respond stop no event loop. A FIFO stands for such a file."""

import contextlib
import os
import ssl
from types import SimpleNamespace

import pytest

from etcdpy.client.settings import Settings
from etcdpy.client.transport.routes import Routes, WatchedTls
from etcdpy.net.tls import watched_files
from etcdpy.net.tls.contexts import ReloadingContext
from etcdpy.net.tls.settings import BadTls, Setup
from tests.net.tls.handshakes import handshake
from tests.net.tls.revoking import Chain, Port
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


@pytest.fixture(autouse=True)
def patient_handshakes():
    """Replace the fixture of all tests, so that handshakes wait only as long as in production."""


@contextlib.contextmanager
def hanging(path):
    """Let `open` of the file hang. Afterwards it has its old content, but the first `open` still hangs."""
    saved, fifo = path.with_name("saved"), path.with_name("fifo")
    saved.write_bytes(path.read_bytes())
    os.mkfifo(fifo)
    fifo.replace(path)
    yield
    saved.replace(path)


def is_accepted(port, client):
    try:
        port.connect(client)
    except ssl.SSLError:
        return False
    return True


@pytest.mark.parametrize("kind", ["client", "peer"])
def test_handshakes_use_the_last_certificate_while_its_file_hangs(tmp_path, kind):
    chain = Chain(tmp_path)
    port, client = Port(kind, chain, chain.root), chain.client(chain.lower, chain.upper)
    with hanging(chain.server.cert):
        assert all(is_accepted(port, client) for _ in range(3))


def test_a_revocation_list_that_hangs_for_long_refuses_until_it_is_back(tmp_path, monkeypatch):
    chain = Chain(tmp_path)
    port, client = Port("client", chain, chain.root), chain.client(chain.lower, chain.upper)
    with hanging(chain.crl):
        assert is_accepted(port, client)
        monkeypatch.setattr(watched_files, "HUNG_S", 0.1)
        eventually(lambda: not is_accepted(port, client))
        assert "the file system does not respond" in port.refusal(client)
    eventually(lambda: is_accepted(port, client))


def test_a_file_that_hangs_at_the_start_is_an_error(tmp_path, monkeypatch):
    monkeypatch.setattr(watched_files, "HUNG_S", 0.1)
    server = Chain(tmp_path).server
    with hanging(server.key), pytest.raises(BadTls, match="does not respond"):
        ReloadingContext(Setup(is_server=True, cert=server.cert, key=server.key, verifies=False))


def test_a_renewed_certificate_is_used_although_no_handshake_waits(tmp_path, monkeypatch):
    monkeypatch.setattr(watched_files, "WAIT_S_MAX", 0)
    chain = Chain(tmp_path)
    path = chain.join("both", chain.server.cert, chain.server.key)
    context = ReloadingContext(Setup(is_server=True, cert=path, verifies=False))

    def serial():
        return handshake(chain.root.trust(), context)[0].getpeercert()["serialNumber"]

    first, renewed = serial(), chain.root.member("renewed")
    chain.join("new", renewed.cert, renewed.key).replace(path)
    eventually(lambda: serial() != first)


def test_a_burst_of_handshakes_shares_checks_and_still_sees_a_change(tmp_path, monkeypatch):
    path = tmp_path / "file"
    path.write_bytes(b"old")
    clock = SimpleNamespace(monotonic=lambda: 100.0)
    monkeypatch.setattr(watched_files, "time", clock)
    monkeypatch.setattr(watched_files, "WAIT_S_MAX", watched_files.HUNG_S)
    monkeypatch.setattr(watched_files, "POLL_S", 3600)
    files = watched_files.WatchedFiles([path])
    for _ in range(watched_files.BURST_CHECKS):
        files.read()
    path.write_bytes(b"renewed")
    assert files.read()[0].data == b"old"
    clock.monotonic = lambda: 100 + 2 * watched_files.REUSE_S
    assert files.read()[0].data == b"renewed"


def test_the_proxy_looks_for_renewed_files_without_waiting_for_them(tmp_path):
    ca = Chain(tmp_path).root.ca
    routes = Routes(Settings(endpoints=("https://127.0.0.1:1",), tls=WatchedTls(ca=ca)))
    with hanging(ca):
        assert routes.take_outdated() == set()
