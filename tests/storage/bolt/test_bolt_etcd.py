"""Exchange of bbolt files with the programs of etcd, in both directions."""

import hashlib
import json
import subprocess
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.proto import kv_pb2, raft_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.storage.bolt import BoltFile, Buckets, check_digest, write_file, write_snapshot
from etcdpy.storage.wal import Log, SnapshotFiles, SnapshotRecord
from tests.storage.bolt.status import check_whole, read_status
from tests.support.client import Client
from tests.support.programs import reference_program
from tests.support.server import Server

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.land

NAMES = tuple(b"alarm auth authRoles authUsers cluster key lease members members_removed meta".split())


@dataclass
class EtcdStore:
    """Files that etcd has written, with the hash and the keys that it has reported."""

    database: Path
    snapshot: Path
    hash: int
    keys: list[tuple[bytes, bytes]]


def etcdutl(*arguments: str | Path) -> str:
    done = subprocess.run(
        [reference_program("etcdutl"), *map(str, arguments)],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def etcdutl_status(path: Path) -> dict[str, int | str]:
    """Return the snapshot status that etcdutl reports."""
    status: dict[str, int | str] = json.loads(etcdutl("snapshot", "status", path, "-w", "json"))
    return status


def our_status(path: Path) -> dict[str, int | str]:
    with BoltFile.open(path) as reader:
        status = read_status(reader)
    return {
        "hash": status.hash,
        "revision": status.revision,
        "totalKey": status.total_keys,
        "totalSize": status.total_size,
        "version": status.version,
    }


def make_put_records(count: int, value_bytes: int) -> dict[bytes, bytes]:
    """Return the bucket `key` of a store after `count` different keys have been put."""
    records = {}
    for number in range(count):
        revision = number + 2
        kv = kv_pb2.KeyValue(
            key=b"key%06d" % number,
            create_revision=revision,
            mod_revision=revision,
            version=1,
            value=bytes((number % 256,)) * value_bytes,
        )
        records[revision.to_bytes(8, "big") + b"_" + bytes(8)] = kv.SerializeToString()
    return records


def buckets_of(**content: dict[bytes, bytes]) -> Buckets:
    buckets: dict[bytes, Any] = dict.fromkeys(NAMES, list)
    for name, records in content.items():
        buckets[name.encode()] = lambda records=records: sorted(records.items())
    return buckets


@pytest.mark.parametrize(
    ("count", "value_bytes"), [(0, 0), (1, 10), (4, 60), (40, 200), (3000, 300), (6, 50_000)]
)
def test_etcdutl_reports_the_same_status_for_our_file(tmp_path: Path, count: int, value_bytes: int) -> None:
    path = tmp_path / "snapshot.db"
    with path.open("wb") as file:
        write_snapshot(
            file, buckets_of(key=make_put_records(count, value_bytes), cluster={b"clusterVersion": b"3.5.0"})
        )
    status = our_status(path)
    assert status == etcdutl_status(path)
    assert status.get("totalKey", count) == count
    assert status["revision"] == (count + 1 if count else 0)


@pytest.fixture(scope="module")
def etcd_store(reference: Kind, tmp_path_factory: pytest.TempPathFactory) -> EtcdStore:
    """A store with leases, deleted keys and values of many sizes."""
    server = Server(reference, tmp_path_factory.mktemp("original"))
    snapshot = server.directory / "snapshot.db"
    with server, Client(server.endpoint) as client:
        client.call(pb.LeaseGrantRequest(ID=7, TTL=3600))
        for number in range(300):
            value = b"v" * (number * 7 % 900)
            client.put(b"key%d" % (number % 120), value, lease=7 if number % 9 == 0 else 0)
        client.put(b"large", b"x" * 300_000)
        client.delete(b"key1", b"key2")
        command = [
            reference_program("etcdctl"),
            f"--endpoints={server.endpoint}",
            "snapshot",
            "save",
            str(snapshot),
        ]
        subprocess.run(command, check=True, capture_output=True, timeout=60)
        buckets = EtcdStore(
            server.data_directory / "member" / "snap" / "db",
            snapshot,
            client.hash_kv().hash,
            [(kv.key, kv.value) for kv in client.range(b"\0", b"\0").kvs],
        )
        server.stop()
    return buckets


def test_database_of_etcd_is_read(etcd_store: EtcdStore) -> None:
    with BoltFile.open(etcd_store.database) as reader:
        check_whole(reader)
        assert tuple(reader.buckets()) == NAMES
        newest = {}
        for key, value in reader.items(b"key"):
            kv = kv_pb2.KeyValue.FromString(value)
            newest[kv.key] = None if key.endswith(b"t") else kv.value
        assert [(key, value) for key, value in sorted(newest.items()) if value is not None] == etcd_store.keys
        assert dict(reader.items(b"cluster"))[b"clusterVersion"] == b"3.7.0"


def test_snapshot_of_etcd_is_read(etcd_store: EtcdStore) -> None:
    snapshot = etcd_store.snapshot
    assert check_digest(snapshot) == snapshot.stat().st_size - 32
    assert our_status(snapshot) == etcdutl_status(snapshot)


def copy_buckets(reader: BoltFile, **replaced: dict[bytes, bytes]) -> Buckets:
    """Return the buckets of another file with the content of some replaced."""
    buckets: dict[bytes, Any] = {name: lambda name=name: reader.items(name) for name in reader.buckets()}
    return buckets | {
        name: source for name, source in buckets_of(**replaced).items() if name.decode() in replaced
    }


def test_etcd_restores_our_snapshot(etcd_store: EtcdStore, reference: Kind, tmp_path: Path) -> None:
    path = tmp_path / "ours.db"
    with BoltFile.open(etcd_store.snapshot) as reader, path.open("wb") as file:
        write_snapshot(file, copy_buckets(reader))
    theirs = etcdutl_status(etcd_store.snapshot)
    ours = etcdutl_status(path)
    assert {**ours, "totalSize": 0} == {**theirs, "totalSize": 0}
    server = Server(reference, tmp_path)
    peer = f"http://127.0.0.1:{server.peer_port}"
    etcdutl(
        "snapshot", "restore", path, "--name=default", f"--initial-cluster=default={peer}",
        f"--initial-advertise-peer-urls={peer}", f"--data-dir={server.data_directory}",
    )  # fmt: skip
    check_server_works(server, etcd_store)


def check_server_works(server: Server, etcd_store: EtcdStore) -> None:
    """Check that the server has the keys of the source, and that all of them can be changed."""
    with server, Client(server.endpoint) as client:
        assert client.hash_kv().hash == etcd_store.hash
        assert [(kv.key, kv.value) for kv in client.range(b"\0", b"\0").kvs] == etcd_store.keys
        for number in range(200):
            client.put(b"key%d" % number, b"changed" * number)
        client.delete(b"key", b"kez")
        client.call(pb.CompactionRequest(revision=client.revision() - 5, physical=True))
        client.call(pb.DefragmentRequest())
        assert [kv.key for kv in client.range(b"\0", b"\0").kvs] == [b"large"]
        server.stop()
    with BoltFile.open(server.data_directory / "member" / "snap" / "db") as reader:
        check_whole(reader)


def test_etcd_starts_on_our_database(etcd_store: EtcdStore, reference: Kind, tmp_path: Path) -> None:
    """Create the same files as `etcdutl snapshot restore`, with our database, log and raft snapshot."""
    server = Server(reference, tmp_path)
    peer = f"http://127.0.0.1:{server.peer_port}"
    member = int.from_bytes(hashlib.sha1(f"{peer}etcd-cluster".encode()).digest()[:8], "big")
    cluster = int.from_bytes(hashlib.sha1(member.to_bytes(8, "big")).digest()[:8], "big")
    attributes = {"id": member, "peerURLs": [peer], "name": "default"}

    snap = server.data_directory / "member" / "snap"
    snap.mkdir(parents=True, mode=0o700)
    with (
        BoltFile.open(etcd_store.database) as reader,
        (snap / "db").open("wb") as file,
    ):
        meta = {b"consistent_index": (1).to_bytes(8, "big"), b"term": (1).to_bytes(8, "big")}
        members = {f"{member:x}".encode(): json.dumps(attributes).encode()}
        write_file(file, copy_buckets(reader, meta=meta, members=members, members_removed={}))

    conf_state = raft_pb2.ConfState(voters=[member], auto_leave=False)
    change = raft_pb2.ConfChange(
        id=0, type=raft_pb2.ConfChangeAddNode, node_id=member, context=json.dumps(attributes).encode()
    )
    entry = raft_pb2.Entry(Type=raft_pb2.EntryConfChange, Term=1, Index=1, Data=change.SerializeToString())
    log = Log.create(snap.with_name("wal"), metadata=encode_node_metadata(member, cluster))
    log.append(
        [(1, entry.SerializeToString())],
        raft_pb2.HardState(term=1, vote=member, commit=1).SerializeToString(),
        sync=True,
    )
    snapshot = raft_pb2.Snapshot(
        data=encode_v2_store(member, peer), metadata={"index": 1, "term": 1, "conf_state": conf_state}
    )
    SnapshotFiles(snap).save(snapshot)
    log.append_snapshot_record(SnapshotRecord(1, 1, conf_state.SerializeToString()))
    log.close()
    check_server_works(server, etcd_store)


def encode_node_metadata(member: int, cluster: int) -> bytes:
    """Encode a protobuf message with two varint fields: 1 member id, 2 cluster id."""
    encoded = b""
    for tag, value in ((0x08, member), (0x10, cluster)):
        encoded += bytes((tag,))
        while value > 127:
            encoded += bytes((value & 127 | 128,))
            value >>= 7
        encoded += bytes((value,))
    return encoded


def encode_v2_store(member: int, peer: str) -> bytes:
    """Return a dump of the v2 store, from which etcd 3.5 reads the membership."""

    def node(path: str, value: str = "", children: dict[str, Any] | None = None) -> dict[str, Any]:
        return {
            "Path": path,
            "CreatedIndex": 1,
            "ModifiedIndex": 1,
            "ExpireTime": "0001-01-01T00:00:00Z",
            "Value": value,
            "Children": children,
        }

    path_of_member = f"/0/members/{member:x}"
    attributes = node(f"{path_of_member}/raftAttributes", json.dumps({"peerURLs": [peer]}))
    member_node = node(path_of_member, children={"raftAttributes": attributes})
    members = node("/0/members", children={f"{member:x}": member_node})
    root = node("/", children={"0": node("/0", children={"members": members}), "1": node("/1", children={})})
    return json.dumps({"Root": root, "CurrentIndex": 1, "CurrentVersion": 2}).encode()
