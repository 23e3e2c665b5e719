"""A restore's origin depends on the restored content, and on nothing in which equal members differ."""

import pytest

from etcdpy.operations.offline.data_directory import create_data_directory, resolve_layout
from etcdpy.operations.offline.database import Contents
from etcdpy.operations.offline.new_cluster import write_member
from etcdpy.proto.auth_pb2 import Permission, Role, User, UserAddOptions
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.lease_pb2 import Lease
from etcdpy.server.member.origin import ORIGIN_NAME
from etcdpy.state.cluster.bootstrap import new_cluster
from etcdpy.state.cluster.urls import parse_initial_cluster
from etcdpy.state.mvcc.records import TOMBSTONE_MARK, encode_revision
from etcdpy.storage.wal import Log, SnapshotRecord
from etcdpy.storage.wal.log import SEGMENT_BYTES
from tests.support.client import Client
from tests.support.quorum import MixedCluster

from .conftest import fill

pytestmark = pytest.mark.land

LEASE = (7).to_bytes(8, "big")
READ, WRITE = Permission(key=b"a"), Permission(key=b"a", permType=Permission.WRITE)


def put(revision, key, value, created, version):
    record = KeyValue(key=key, value=value, create_revision=created, mod_revision=revision, version=version)
    return {encode_revision(revision): record.SerializeToString()}


REPLACED, CURRENT = put(2, b"a", b"old", 2, 1), put(3, b"a", b"new", 2, 2)
DELETED = put(4, b"b", b"gone", 4, 1)
TOMBSTONE = {encode_revision(5) + TOMBSTONE_MARK: KeyValue(key=b"b").SerializeToString()}
COMPACTED = {b"scheduledCompactRev": encode_revision(5)}
BASE = {
    "key": REPLACED | CURRENT | DELETED | TOMBSTONE,
    "meta": {b"consistent_index": (20).to_bytes(8, "big")},
    "lease": {LEASE: Lease(ID=7, TTL=60).SerializeToString()},
    "authUsers": {b"u": User(name=b"u", password=b"hash").SerializeToString()},
    "authRoles": {b"r": Role(name=b"r", keyPermission=[READ, WRITE]).SerializeToString()},
}


def origin(directory, *, name="m1", bump=0, wal_dir="", **changes):
    rows = BASE | changes
    buckets = {one.encode(): (lambda one=one: sorted(rows[one].items())) for one in rows}
    cluster = new_cluster(parse_initial_cluster("m1=http://127.0.0.1:1,m2=http://127.0.0.1:2"), "t", name)
    layout = resolve_layout(str(directory), wal_dir)
    with create_data_directory(layout) as staging:
        write_member(Contents(buckets, len(rows["key"]), 0), staging, cluster, bump)
    return (layout.wal_dir / ORIGIN_NAME).read_bytes()


@pytest.fixture(scope="module")
def base(tmp_path_factory):
    return origin(tmp_path_factory.mktemp("base"))


EQUAL = {
    "another member": {"name": "m2"},
    "a later index": {"meta": {b"consistent_index": (21).to_bytes(8, "big"), b"storageVersion": b"3.6.0"}},
    "during a compaction": {"key": CURRENT | DELETED | TOMBSTONE, "meta": COMPACTED},
    "after a compaction": {"key": CURRENT | TOMBSTONE, "meta": COMPACTED},
    "after an older etcd's compaction": {"key": CURRENT, "meta": COMPACTED},
    "a lease checkpoint": {"lease": {LEASE: Lease(ID=7, TTL=60, RemainingTTL=9).SerializeToString()}},
    "other encodings of accounts": {
        "auth": {b"authEnabled": b"\x00"},
        "authUsers": {b"u": User(name=b"u", password=b"hash", options=UserAddOptions()).SerializeToString()},
        "authRoles": {b"r": Role(name=b"r", keyPermission=[WRITE, READ]).SerializeToString()},
    },
}
DIFFERENT = {
    "value": {"key": BASE["key"] | put(3, b"a", b"other", 2, 2)},
    "key": {"key": BASE["key"] | put(2, b"c", b"old", 2, 1)},
    "revision": {"key": REPLACED | CURRENT},
    "bump": {"bump": 100},
    "lease": {"lease": {}},
    "alarm": {"alarm": {b"\x08\x01\x10\x01": b""}},
    "authentication": {"auth": {b"authEnabled": b"\x01"}},
    "password": {"authUsers": {b"u": User(name=b"u", password=b"other").SerializeToString()}},
    "permission": {"authRoles": {b"r": Role(name=b"r", keyPermission=[READ]).SerializeToString()}},
}


@pytest.mark.parametrize("case", EQUAL)
def test_equal_content_has_one_origin(base, tmp_path, case):
    assert origin(tmp_path, **EQUAL[case]) == base


@pytest.mark.parametrize("case", DIFFERENT)
def test_different_content_has_another_origin(base, tmp_path, case):
    assert origin(tmp_path, **DIFFERENT[case]) != base


def test_the_origin_moves_to_a_separate_log_directory(base, tmp_path):
    assert origin(tmp_path / "data", wal_dir=str(tmp_path / "log")) == base


@pytest.mark.release
def test_snapshots_of_etcd_and_etcdpy_have_one_origin(reference, candidate, utl, tmp_path):
    origins = set()
    with MixedCluster(tmp_path, [reference, candidate]) as cluster:
        with Client(cluster.members[0].endpoint) as client:
            fill(client)
        for member in cluster.members:
            assert cluster.ctl("get", "big", members=[member])  # waits until the member has applied all
            file, data_dir = tmp_path / f"{member.name}.db", tmp_path / f"{member.name}.restored"
            assert cluster.ctl("snapshot", "save", str(file), members=[member])
            utl.run_ok("snapshot", "restore", file, f"--data-dir={data_dir}", "--bump-revision=0")
            origins.add((data_dir / "member" / "wal" / ORIGIN_NAME).read_bytes())
    assert len(origins) == 1


def test_the_digest_is_the_same_in_every_release(base):
    assert base.split()[0] == b"811a050929ed6ada"


def test_the_log_of_a_restore_gets_its_space_at_the_first_start(tmp_path):
    origin(tmp_path)
    (segment,) = tmp_path.glob("member/wal/*.wal")
    assert segment.stat().st_size < 4096
    log, recovered = Log.open(segment.parent, SnapshotRecord(2, 1))
    log.close()
    assert (recovered.hard_state.commit, recovered.discarded) == (2, None)
    assert segment.stat().st_size == SEGMENT_BYTES


def varied_records():
    """Return several batches of keys with histories, deletions, leases, zero bytes and long names."""
    records = {}
    for revision in range(2, 5000):
        number = revision * 7919 % 2100
        key = b"%d" % (number // 3) + (b"", b"\0", b"x" * 600)[number % 3]
        if revision % 11:
            lease = 7 if revision % 13 == 0 else 0
            record = KeyValue(key=key, create_revision=2, mod_revision=revision, version=1, lease=lease)
            records[encode_revision(revision)] = record.SerializeToString()
        else:
            records[encode_revision(revision) + TOMBSTONE_MARK] = KeyValue(key=key).SerializeToString()
    return records


FINISHED = COMPACTED | {b"finishedCompactRev": encode_revision(5)}
# Release 0.5.0 has computed these digests, from the finished database.
RECORDED = [
    ("e62033235c606e71", lambda: {"key": varied_records()}),
    ("93e8acae19bb8fbd", lambda: {"key": {}}),
    ("a56fb5ad22988389", lambda: {"key": {}, "bump": 9}),
    ("adf709a89e45f933", lambda: {"bump": 9, "auth": {b"authEnabled": b"\x01"}}),
    ("c3a09814673950f5", lambda: {"key": CURRENT | {encode_revision(9): b""}}),
    ("9b1c644c1faae054", lambda: {"key": CURRENT, "meta": COMPACTED, "bump": 1}),
    ("811a050929ed6ada", lambda: {"key": CURRENT, "meta": FINISHED, "bump": 1}),
]


@pytest.mark.parametrize(("digest", "changes"), RECORDED)
def test_unusual_contents_keep_their_digests(tmp_path, digest, changes):
    assert origin(tmp_path, **changes()).split()[0].decode() == digest
