"""The server and `etcdpyutl` on Windows."""

import asyncio
import gzip
import json
import socket
import struct
import subprocess
import sys
import urllib.request
from dataclasses import replace

import pytest

from etcdpy import embed
from etcdpy.client import AsyncClient, Client, Tls
from etcdpy.config.logs.outputs import RotatedFile, Rotation
from etcdpy.config.settings import Config
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.systems import processes
from etcdpy.operations.offline.data_directory import claimed
from etcdpy.state.cluster.urls import parse_urls
from etcdpy.storage.backend.address_space import FIRST_MAP_BYTES
from etcdpy.testing.cluster import Cluster
from etcdpy.testing.ports import free_ports
from tests.support.pki import Authority
from tests.support.waiting import eventually
from tests.support.writers import Writers

pytestmark = pytest.mark.explore

PIPES = {
    "stdin": subprocess.DEVNULL,
    "stdout": subprocess.PIPE,
    "stderr": subprocess.STDOUT,
    "encoding": "utf-8",
}
# A child inherits that Ctrl-C is ignored. The key reaches only the member, which has its own console.
PRESSES_CTRL_C = """
import ctypes, sys
from etcdpy.commands import cli
from etcdpy.config import process

ctypes.windll.kernel32.SetConsoleCtrlHandler(None, False)
process.notify_init = lambda _log: ctypes.windll.kernel32.GenerateConsoleCtrlEvent(0, 0)
sys.exit(cli.main(sys.argv[1:]))
"""


def run(*words, **options):
    return subprocess.run([sys.executable, "-m", *map(str, words)], **PIPES, **options)


def utl(*words, **options):
    return run("etcdpy.commands.utl.main", *words, **options)


def get(url):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=30) as response:
        return response.read()


def has_errors(member):
    return [line for line in member.log_path.read_text("utf-8").splitlines() if '"level":"error"' in line]


def test_files_start_short_and_grow_under_load(tmp_path):
    data = tmp_path / "m1"
    with Cluster(tmp_path, 1) as cluster, cluster.client(timeout=60) as client:
        assert sum(path.stat().st_size for path in data.rglob("*") if path.is_file()) < 200_000_000
        with Writers(3, lambda: cluster.endpoints, 500_000) as writers:
            while client.status().db_size < 2 * FIRST_MAP_BYTES:
                client.save_snapshot(tmp_path / "snapshot.db")  # its views must survive each growth
                writers.wait_for_progress(5)
            client.defragment()
            writers.wait_for_progress(2)
        writers.check_history()
        assert (data / "member/snap/db").stat().st_size <= 2 * client.status().db_size + FIRST_MAP_BYTES
        client.compact(client.put("a", "").header.revision, physical=True)
        client.defragment()
        assert (data / "member/snap/db").stat().st_size == FIRST_MAP_BYTES
    assert not has_errors(cluster.members[0])


def test_ctrl_c_stops_the_member_cleanly(tmp_path):
    cluster = Cluster(tmp_path, 1, command=(sys.executable, "-c", PRESSES_CTRL_C))
    (member,) = cluster.members
    cluster.launch(member)
    try:
        assert member.process.wait(60) == 0, member.log_tail()
    finally:
        cluster.stop()
    assert '"signal":"interrupt"' in member.log_tail()
    assert "closed etcd server" in member.log_tail(1)


def test_second_member_gets_neither_the_directory_nor_the_port(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        (member,) = cluster.members
        assert "is in use by another process" in run("etcdpy", f"--data-dir={tmp_path / 'm1'}").stdout
        assert (
            "stop the member first" in utl("defrag", "--timeout=1ms", f"--data-dir={tmp_path / 'm1'}").stdout
        )
        urls = (f"--listen-client-urls={member.url}", f"--advertise-client-urls={member.url}")
        assert "bind: address already in use" in run("etcdpy", *urls, cwd=tmp_path).stdout


def test_member_outlives_clients_that_reset_their_connections(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        (member,) = cluster.members
        cluster.pause(member)
        for port in (member.client_port, member.peer_port):
            for number in range(20):
                with socket.create_connection((member.host, port)) as connection:
                    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("HH", 1, 0))
                    connection.sendall(b"GET /version HTTP/1.1\r\n\r\n"[: 26 * (number % 2)])
        cluster.resume(member)
        assert get(f"{member.url}/version") == get(f"{member.peer_url}/version")
        assert cluster.stop_member(member) == 0
    assert not has_errors(member)


def test_console_metrics_and_audit_log(tmp_path):
    flags = (
        "--enable-console",
        f"--audit-log-path={tmp_path / 'audit.log'}",
    )
    with Cluster(tmp_path, 1, flags=flags) as cluster, cluster.client() as client:
        (member,) = cluster.members
        assert b"<script" in get(f"{member.url}/console/")
        assert b"etcd_server_has_leader 1" in get(f"{member.url}/metrics")
        assert json.loads(get(f"{member.url}/debug/vars"))["raft.status"]
        client.put("a", "b")
        eventually(lambda: (tmp_path / "audit.log").stat().st_size)
        assert b"\r" not in (tmp_path / "audit.log").read_bytes()
    assert not has_errors(member)


def test_open_log_file_is_rotated(tmp_path):
    file = RotatedFile(tmp_path / "member.log", Rotation(size_megabytes=1))
    line = b"x" * 600_000 + b"\n"
    assert file.write(line)
    assert file.write(line)
    file.close()
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [line, line]


@pytest.mark.parametrize("has_tls", [False, True])
def test_embedded_member_serves_and_leaves_no_open_file(tmp_path, has_tls):
    config = Config.for_test(tmp_path / "data")
    options = {}
    if has_tls:
        authority = Authority(tmp_path / "pki")
        identity = authority.server()
        urls = parse_urls(["https://127.0.0.1:0"])
        config = replace(config, cert_file=str(identity.cert), key_file=str(identity.key))
        config.listen_client_urls = config.advertise_client_urls = urls
        options = {"tls": Tls(ca=authority.ca)}

    async def use():
        async with embed.member(config) as server, AsyncClient(server.client_urls, **options) as client:
            await client.put("a", b"\n\x1a" * 500_000)
            assert (await client.get("a")).value == b"\n\x1a" * 500_000

    asyncio.run(use())
    (tmp_path / "data").rename(tmp_path / "moved")  # Windows refuses this while a file in it is open


def test_snapshot_is_saved_inspected_and_restored(tmp_path):
    snapshot = tmp_path / "snapshot.db"
    with Cluster(tmp_path / "old", 1) as cluster, cluster.client(timeout=60) as client:
        for number in range(40):
            client.put(f"key-{number}", b"\r\n\x1a\n" * 250_000)
        before = client.hash_kv().hash
        client.save_snapshot(snapshot)
    packed = tmp_path / "snapshot.db.gz"
    packed.write_bytes(gzip.compress(snapshot.read_bytes(), 1))
    assert json.loads(utl("snapshot", "status", "-w=json", snapshot).stdout)["totalKey"] == 40
    restored = Cluster(tmp_path / "新しい", 1)
    (member,) = restored.members
    data = restored.directory / member.name
    flags = (f"--initial-cluster=m1={member.peer_url}", f"--initial-advertise-peer-urls={member.peer_url}")
    keeps_history = "--bump-revision=0"  # the hash covers it
    restore = ("snapshot", "restore", packed, "--name=m1", f"--data-dir={data}", keeps_history, *flags)
    with claimed(data, None):
        assert '新しい\\m1" is being written by another command' in utl(*restore).stdout
    for words in (restore, ("defrag", f"--data-dir={data}"), ("verify", data)):
        done = utl(*words)
        assert done.returncode == 0, done.stdout
    with restored, Client(member.endpoint) as client:
        assert client.hash_kv().hash == before


def test_member_is_converted_to_etcd_and_back(tmp_path):
    with Cluster(tmp_path, 1) as cluster, cluster.client() as client:
        client.put("a", b"\r\n\x1a\n")
        before = client.hash_kv().hash
        cluster.stop_member(cluster.members[0])
        (tmp_path / "m1").rename(tmp_path / "old")
        for words in (
            ("export", "--from=old", "--data-dir=etcd"),
            ("defrag", "--data-dir=etcd"),
            ("migrate", "--data-dir=etcd", "--target-version=3.6"),
            ("hashkv", "etcd/member/snap/db"),
            ("import", "--from=etcd", "--data-dir=m1"),
        ):
            done = utl(*words, cwd=tmp_path)
            assert done.returncode == 0, done.stdout
        cluster.start_member(cluster.members[0])
        assert client.hash_kv().hash == before


def test_member_joins(tmp_path):
    with Cluster(tmp_path, 1) as cluster, cluster.client() as client:
        client.put("a", "kept")
        joiner = Cluster(tmp_path / "new", 1)
        (member,) = joiner.members
        member.name = "joiner"
        flags = [flag for flag in joiner._arguments(member) if not flag.startswith("--initial-cluster=")]
        joiner._arguments = lambda _: [*flags, f"--join={cluster.members[0].url}"]
        with joiner, joiner.client() as other:
            assert other.get("a").value == b"kept"


@pytest.mark.parametrize("proxy", ["gateway", "grpc-proxy"])
def test_proxy_forwards_and_stops(tmp_path, proxy):
    with Cluster(tmp_path, 1) as cluster:
        address = f"127.0.0.1:{free_ports(1)[0]}"
        flags = (f"--endpoints={cluster.endpoints[0]}", f"--listen-addr={address}")
        command = [sys.executable, "-m", "etcdpy", proxy, "start", *flags]
        with (tmp_path / "proxy.log").open("wb") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            process = processes.start_server(command, cwd=tmp_path, **streams)
        try:
            with Client(address) as client:
                eventually(lambda: client.put("a", "b"), 60)
                assert client.get("a").value == b"b"
            processes.request_stop(process)
            assert process.wait(60) == 0
        finally:
            process.kill()


def test_damaged_database_is_repaired_by_a_peer(tmp_path):
    with Cluster(tmp_path, 3) as cluster:
        with cluster.client() as client:
            client.put("a", "kept")
        member = cluster.followers()[0]
        cluster.stop_member(member)
        snap = tmp_path / member.name / "member/snap"
        (snap / "db").write_bytes(b"damaged" * 4096)
        cluster.start_member(member)
        with Client(member.endpoint) as client:
            eventually(lambda: client.get("a").value == b"kept", 60)
    assert not list(snap.glob("db.stand-in*"))


@pytest.mark.parametrize(
    "words",
    [
        ("etcdpy", "--backup-url=file:///archive"),
        ("etcdpy", "--listen-client-urls=unix://socket:0", "--advertise-client-urls=unix://socket:0"),
        ("etcdpy", "--socket-reuse-port"),
        ("etcdpy.commands.utl.main", "backup", "restore", "file:///archive", "--data-dir=new"),
        ("etcdpy.commands.utl.main", "recover", "old", "--data-dir=new"),
        ("etcdpy.commands.utl.main", "salvage", "old", "--data-dir=new"),
        ("etcdpy.commands.utl.main", "link", "bin"),
    ],
)
def test_feature_of_unix_is_refused_before_any_file_is_changed(tmp_path, words):
    done = run(*words, cwd=tmp_path)
    assert done.returncode == 1
    assert "needs Linux or macOS" in done.stdout.splitlines()[-1]
    assert not list(tmp_path.iterdir())


def test_embedded_member_refuses_the_backup(tmp_path):
    config = replace(Config.for_test(tmp_path / "data"), backup_url=(tmp_path / "archive").as_uri())
    with pytest.raises(ConfigError, match="--backup-url needs Linux or macOS"):
        asyncio.run(embed.start(config))
    assert not list(tmp_path.iterdir())
