"""What the fixtures do differently on macOS."""

import ctypes
import os
import secrets
import socket
import sys

import pytest

from etcdpy.testing import ports
from etcdpy.testing.cluster import Cluster

pytestmark = pytest.mark.land


@pytest.mark.skipif(sys.platform != "linux", reason="ctypes cannot call sem_open like this on Apple silicon")
def test_killed_member_leaves_no_semaphore(tmp_path, monkeypatch):
    library = ctypes.CDLL(None)
    library.sem_open.restype = ctypes.c_void_p
    names = [f"/MDB{kind}{secrets.token_hex(4)}#~".encode() for kind in "rw"]
    table = tmp_path / "m1/member/snap/db-lock"
    table.parent.mkdir(parents=True)
    table.write_bytes(bytes(8) + names[0].ljust(56, b"\0") + names[1].ljust(64, b"\0"))  # MDB_txninfo
    for name in names:
        semaphore = library.sem_open(name, os.O_CREAT, 0o600, 1)
        if not semaphore:
            pytest.skip("this system has no named semaphores")
        library.sem_close(ctypes.c_void_p(semaphore))
    cluster = Cluster(tmp_path, 1, command=(sys.executable, "-c", "import signal; signal.pause()"))
    cluster.launch(cluster.members[0])
    monkeypatch.setattr("etcdpy.testing.semaphores.LEAVES_SEMAPHORES", True)
    cluster.stop()
    assert [library.sem_unlink(name) for name in names] == [-1, -1]


def test_reserved_port_has_no_tcp_socket_that_would_swallow_connections(monkeypatch):
    kinds = []
    bind = socket.socket.bind

    def note_kind(bound, address):
        kinds.append(bound.type)
        bind(bound, address)

    reserved = ports.free_ports(1)
    monkeypatch.setattr(ports, "CAN_HOLD_TCP_PORT", False)
    monkeypatch.setattr(socket.socket, "bind", note_kind)
    with ports.keep_reserved(reserved):
        assert kinds == [socket.SOCK_DGRAM]


def test_port_with_a_udp_socket_is_not_free(monkeypatch):
    choose = ports.random.choice
    with socket.socket(type=socket.SOCK_DGRAM) as holder:
        holder.bind(("127.0.0.1", 0))
        taken = holder.getsockname()[1]
        first = [taken]
        monkeypatch.setattr(ports.random, "choice", lambda among: first.pop() if first else choose(among))
        assert ports.free_ports(1) != [taken]
