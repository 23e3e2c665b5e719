"""Snapshots and data directories are exchanged between etcd and etcdpy, in both directions."""

import gzip
import shutil
from typing import TYPE_CHECKING

import pytest

from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.stopped_member import read_member
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.snapshots import ReceivedDatabases
from etcdpy.storage.backend import Backend
from tests.support.client import Client
from tests.support.programs import OLD_CASE, built_kind, system_etcd_kind
from tests.support.server import Server

from .conftest import (
    StoppedServer,
    StoreContent,
    Utl,
    fill_and_stop,
    fill_users,
    read_content,
    read_users,
    save_snapshot,
)

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.land


KEEP_HISTORY = "--bump-revision=0"


def restore_flags(server: Server) -> list[str]:
    peer = f"http://127.0.0.1:{server.peer_port}"
    return [
        f"--data-dir={server.data_directory}",
        f"--initial-cluster=default={peer}",
        f"--initial-advertise-peer-urls={peer}",
    ]


def check_server_works(server: Server, expected: StoreContent) -> pb.ResponseHeader:
    """Check that the server has the content, accepts a write, and keeps both after a restart."""
    with server:
        with Client(server.endpoint) as client:
            assert read_content(client) == expected
            for member, alarm in expected.alarms:
                client.call(
                    pb.AlarmRequest(
                        action=pb.AlarmRequest.DEACTIVATE,
                        memberID=member,
                        alarm=pb.AlarmType.ValueType(alarm),
                    )
                )
            written = client.put(b"after", b"1").header
            assert written.revision == expected.revision + 1
            hash_file = client.hash_kv().hash
        server.restart()
        with Client(server.endpoint) as client:
            assert client.hash_kv().hash == hash_file
            members = client.ask(pb.MemberListRequest(), pb.MemberListResponse).members
            assert [list(member.clientURLs) for member in members] == [[f"http://{server.endpoint}"]]
            assert [member.ID for member in members] == [written.member_id]
        assert server.stop() <= 0
    return written


def server_at_same_address(stopped: StoppedServer, kind: Kind, directory: Path) -> Server:
    """Create a server with the ports of another one, because its URLs are part of a member's identity."""
    server = Server(kind, directory)
    server.client_port, server.peer_port = stopped.server.client_port, stopped.server.peer_port
    return server


def test_etcdpy_starts_on_snapshot_of_etcd(
    etcd_server: StoppedServer, candidate: Kind, utl: Utl, tmp_path: Path
) -> None:
    server = Server(candidate, tmp_path)
    utl.run_ok("snapshot", "restore", etcd_server.snapshot, *restore_flags(server), KEEP_HISTORY)
    written = check_server_works(server, etcd_server.read_content)
    assert written.cluster_id != etcd_server.cluster_id


@pytest.mark.release
def test_etcd_starts_on_snapshot_of_etcdpy(
    etcdpy_server: StoppedServer, reference: Kind, utl: Utl, tmp_path: Path
) -> None:
    server = Server(reference, tmp_path)
    done = utl.run_etcdutl("snapshot", "restore", etcdpy_server.snapshot, *restore_flags(server))
    assert done.code == 0, done.errors
    check_server_works(server, etcdpy_server.read_content)


@pytest.mark.release
def test_etcdpy_starts_on_its_own_snapshot(
    etcdpy_server: StoppedServer, candidate: Kind, utl: Utl, tmp_path: Path
) -> None:
    server = Server(candidate, tmp_path)
    utl.run_ok("snapshot", "restore", etcdpy_server.snapshot, *restore_flags(server), KEEP_HISTORY)
    check_server_works(server, etcdpy_server.read_content)


@pytest.mark.release
def test_etcdpy_starts_on_a_copy_of_its_own_database(etcdpy_server, candidate, utl, tmp_path):
    shutil.copy(etcdpy_server.server.data_directory / "member/snap/db", tmp_path / "copy")
    server = Server(candidate, tmp_path)
    utl.run_ok("snapshot", "restore", "copy", "--skip-hash-check", *restore_flags(server), KEEP_HISTORY)
    with server, Client(server.endpoint) as client:
        assert read_content(client) == etcdpy_server.read_content


@pytest.mark.release
def test_etcdpy_starts_on_a_compressed_copy_of_etcds_database(etcd_server, candidate, utl, tmp_path):
    data = (etcd_server.server.data_directory / "member/snap/db").read_bytes()
    (tmp_path / "copy").write_bytes(gzip.compress(data, 1))
    server = Server(candidate, tmp_path)
    utl.run_ok("snapshot", "restore", "copy", "--skip-hash-check", *restore_flags(server), KEEP_HISTORY)
    check_server_works(server, etcd_server.read_content)


@pytest.mark.release
def test_restored_members_have_the_same_ids_as_with_etcdutl(
    etcd_server: StoppedServer, reference: Kind, candidate: Kind, utl: Utl, tmp_path: Path
) -> None:
    headers = []
    for kind, run in ((reference, utl.run_etcdutl), (candidate, utl.run)):
        server = Server(kind, tmp_path / kind.name)
        server.peer_port = etcd_server.server.peer_port
        done = run("snapshot", "restore", etcd_server.snapshot, *restore_flags(server), KEEP_HISTORY)
        assert done.code == 0, done.errors
        with server, Client(server.endpoint) as client:
            header = client.ask(pb.StatusRequest(), pb.StatusResponse).header
        headers.append((header.cluster_id, header.member_id, header.revision))
    assert headers[0] == headers[1]


@pytest.mark.release
@pytest.mark.parametrize("from_wal_dir", [False, True])
def test_etcdpy_starts_on_imported_member(
    etcd_server: StoppedServer, candidate: Kind, utl: Utl, tmp_path: Path, from_wal_dir: bool
) -> None:
    source, flags = etcd_server.server.data_directory, []
    before = list_files(source)
    if from_wal_dir:
        shutil.copytree(source, tmp_path / "source")
        source = tmp_path / "source"
        (source / "member" / "wal").rename(tmp_path / "log")
        flags = [f"--from-wal-dir={tmp_path / 'log'}"]
    server = server_at_same_address(etcd_server, candidate, tmp_path)
    utl.run_ok("import", f"--from={source}", *flags, f"--data-dir={server.data_directory}")
    written = check_server_works(server, etcd_server.read_content)
    assert (written.member_id, written.cluster_id) == (etcd_server.member_id, etcd_server.cluster_id)
    assert list_files(etcd_server.server.data_directory) == before


@pytest.mark.release
def test_etcdpy_starts_on_imported_member_of_3_4(candidate: Kind, utl: Utl, tmp_path: Path) -> None:
    """The database of etcd 3.4 does not contain the term. Uses Debian's package."""
    kind = system_etcd_kind()
    if kind is None:
        pytest.skip("no etcd of the system")
    check_import(kind, candidate, utl, tmp_path)


@pytest.mark.release
def test_etcdpy_starts_on_imported_member_of_3_6(candidate: Kind, utl: Utl, tmp_path: Path) -> None:
    check_import(built_kind("3.6"), candidate, utl, tmp_path)


def check_import(kind: Kind, candidate: Kind, utl: Utl, directory: Path) -> None:
    """Check that etcdpy has all data of an etcd member of another release after `etcdpyutl import`."""
    theirs = fill_and_stop(kind, directory / "theirs")
    server = server_at_same_address(theirs, candidate, directory)
    utl.run_ok("import", f"--from={theirs.server.data_directory}", f"--data-dir={server.data_directory}")
    written = check_server_works(server, theirs.read_content)
    assert (written.member_id, written.cluster_id) == (theirs.member_id, theirs.cluster_id)


@pytest.mark.release
def test_etcd_starts_on_exported_member(
    etcdpy_server: StoppedServer, reference: Kind, utl: Utl, tmp_path: Path
) -> None:
    server = server_at_same_address(etcdpy_server, reference, tmp_path)
    utl.run_ok(
        "export", f"--from={etcdpy_server.server.data_directory}", f"--data-dir={server.data_directory}"
    )
    written = check_server_works(server, etcdpy_server.read_content)
    assert (written.member_id, written.cluster_id) == (etcdpy_server.member_id, etcdpy_server.cluster_id)


@pytest.mark.release
@pytest.mark.parametrize("release", [OLD_CASE, "3.5", "3.6"])
def test_older_etcd_starts_on_exported_member(
    etcdpy_server: StoppedServer, utl: Utl, tmp_path: Path, release: str
) -> None:
    server = server_at_same_address(etcdpy_server, built_kind(release), tmp_path)
    target = (f"--data-dir={server.data_directory}", f"--target-version={release[:3]}")
    utl.run_ok("export", f"--from={etcdpy_server.server.data_directory}", *target)
    check_server_works(server, etcdpy_server.read_content)


@pytest.mark.release
def test_member_is_imported_and_exported_back(
    etcd_server: StoppedServer, reference: Kind, candidate: Kind, utl: Utl, tmp_path: Path
) -> None:
    ours, theirs = (
        server_at_same_address(etcd_server, candidate, tmp_path / "1"),
        server_at_same_address(etcd_server, reference, tmp_path / "2"),
    )
    utl.run_ok("import", f"--from={etcd_server.server.data_directory}", f"--data-dir={ours.data_directory}")
    with ours, Client(ours.endpoint) as client:
        member = etcd_server.member_id
        alarm = pb.AlarmType.NOSPACE
        client.call(pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, memberID=member, alarm=alarm))
        for number in range(300):
            client.put(b"over/%d" % number, b"there")
        expected = read_content(client)
        ours.kill()  # entries that are only in the log have to be exported, too
    utl.run_ok("export", f"--from={ours.data_directory}", f"--data-dir={theirs.data_directory}")
    written = check_server_works(theirs, expected)
    assert (written.member_id, written.cluster_id) == (etcd_server.member_id, etcd_server.cluster_id)


@pytest.mark.release
def test_received_database_is_exported_and_no_lock_file_remains(
    etcd_server: StoppedServer, utl: Utl, tmp_path: Path
) -> None:
    """Like a running server, export the database of a snapshot that was received and not installed."""
    utl.run_ok("import", f"--from={etcd_server.server.data_directory}", "--data-dir=source")
    index = read_member(resolve_layout(str(tmp_path / "source"), "")).snapshot_index
    directory = tmp_path / "source" / "member" / "snap"
    database, received = directory / "db", ReceivedDatabases(directory).path(index)
    database.rename(received)
    Backend.open(database).abandon()
    utl.run_ok("export", "--from=source", "--data-dir=target")
    expected = utl.run_ok("hashkv", received)
    assert utl.run_ok("hashkv", tmp_path / "target" / "member" / "snap" / "db") == expected
    assert list(directory.glob("*-lock")) == []


@pytest.mark.release
def test_enabled_auth_and_passwords_are_restored(
    reference: Kind, candidate: Kind, utl: Utl, tmp_path: Path
) -> None:
    """Move from etcd to etcdpy and back by snapshots. Each program restores its own."""
    snapshot = tmp_path / "0.db"
    with Server(reference, tmp_path / "0") as server, Client(server.endpoint) as client:
        client.put(b"key/1", b"1")
        fill_users(client)
        client.call(pb.AuthEnableRequest())
        save_snapshot(server, snapshot, "--user=root:rootpw")
    for number, (kind, restore) in enumerate(((candidate, utl.run), (reference, utl.run_etcdutl)), 1):
        server = Server(kind, tmp_path / str(number))
        done = restore("snapshot", "restore", snapshot, *restore_flags(server))
        assert done.code == 0, done.errors
        with server, Client(server.endpoint) as client:
            assert "user name is empty" in str(client.outcome(pb.RangeRequest(key=b"key/1")))
            client.log_in("ann", "annpw")
            assert client.range(b"key/1").kvs[0].value == b"1"
            assert "permission denied" in str(client.outcome(pb.PutRequest(key=b"key/1")))
            client.log_in("root", "rootpw")
            assert [name for name, _ in read_users(client)] == ["ann", "nobody", "root"]
            snapshot = tmp_path / f"{number}.db"
            save_snapshot(server, snapshot, "--user=root:rootpw")


@pytest.mark.release
def test_bumped_revision_is_newer_and_compacted(
    etcd_server: StoppedServer, candidate: Kind, utl: Utl, tmp_path: Path
) -> None:
    bump = 1_000_000
    server = Server(candidate, tmp_path)
    flags = [f"--bump-revision={bump}", "--mark-compacted"]
    utl.run_ok("snapshot", "restore", etcd_server.snapshot, *restore_flags(server), *flags)
    expected = etcd_server.read_content
    with server:
        with Client(server.endpoint) as client:
            assert client.revision() == expected.revision + bump
            assert list(client.range(b"\0", b"\0").kvs) == expected.keys
            refused = client.outcome(pb.RangeRequest(key=b"big", revision=expected.revision))
            assert "compacted" in str(refused)
        server.restart()
        with Client(server.endpoint) as client:
            assert client.revision() == expected.revision + bump
            assert list(client.range(b"\0", b"\0").kvs) == expected.keys


@pytest.mark.release
def test_running_members_are_not_converted(
    reference: Kind, candidate: Kind, utl: Utl, tmp_path: Path
) -> None:
    for kind, verb in ((reference, "import"), (candidate, "export")):
        with Server(kind, tmp_path / kind.name) as server:
            target = tmp_path / f"{kind.name}-target"
            done = utl.run(verb, f"--from={server.data_directory}", f"--data-dir={target}", "--timeout=100ms")
            assert (done.code, done.output) == (1, "")
            assert "in use" in done.error_text
            assert not target.exists()


def list_files(directory: Path) -> list[tuple[str, int, int]]:
    """Return path, size and modification time of all files in a directory."""
    paths = sorted(directory.rglob("*"))
    return [(str(path), path.stat().st_size, path.stat().st_mtime_ns) for path in paths]


MANY = 300_000


@pytest.mark.release
def test_large_snapshots_are_restored_in_both_directions(
    reference: Kind, candidate: Kind, utl: Utl, tmp_path: Path
) -> None:
    """300,000 keys with leases, users and an alarm, in both directions."""
    theirs = fill_and_stop(reference, tmp_path / "go", keys=MANY)
    server = Server(candidate, tmp_path / "theirs")
    utl.run_ok("snapshot", "restore", theirs.snapshot, *restore_flags(server), KEEP_HISTORY)
    check_server_works(server, theirs.read_content)
    ours = fill_and_stop(candidate, tmp_path / "ours", keys=MANY)
    server = Server(reference, tmp_path / "back")
    done = utl.run_etcdutl("snapshot", "restore", ours.snapshot, *restore_flags(server))
    assert done.code == 0, done.errors
    check_server_works(server, ours.read_content)
    assert ours.read_content.hash == theirs.read_content.hash
