"""The main job of each command whose other tests are all in the release's tier."""

import os
import sys

import pytest

from etcdpy.operations.offline.database import open_lmdb
from etcdpy.storage.backend import Bucket
from tests.commands.utl import salvaging
from tests.commands.utl.lost_cluster import cluster_of
from tests.commands.utl.salvaging import DATABASE, apply, copy, delete, put

pytestmark = pytest.mark.land


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    data = tmp_path_factory.mktemp("original") / "data"
    salvaging.serve(data)
    writes = [put(b"key/%d" % number, b"value %d" % number) for number in range(5)]
    return data, apply(data, [*writes, delete(b"key/0"), *salvaging.accounts()])


@pytest.fixture
def data(original, utl):
    return copy(original[0], utl.directory / "data")


@pytest.fixture
def truth(original):
    return original[1]


def test_salvage_keeps_the_intact_keys_and_names_the_damaged_one(utl, data, truth):
    # The log of a restored member cannot repair the value.
    utl.run_ok(
        "snapshot",
        "restore",
        data / DATABASE,
        "--skip-hash-check",
        "--data-dir=restored",
        "--bump-revision=0",
    )
    restored = copy(utl.directory / "restored", utl.directory / "damaged")
    salvaging.replace_in(restored / DATABASE, b"value 3", b"VALUE 3")
    result = salvaging.salvage(utl, restored)
    assert result.differences(truth) == result.fates.keys() == {b"key/3"}
    assert (result.served.is_auth_enabled, result.served.users) == (True, truth.users)
    assert result.served.revision > truth.revision


def test_recover_cluster_takes_the_newest_member_and_goes_back(utl, data, truth, monkeypatch):
    monkeypatch.delenv("ETCD_BACKUP_URL", raising=False)
    newest = copy(data, utl.directory / "newest")
    salvaging.append(newest, [put(b"late", b"write")])
    old_cluster = cluster_of(data)
    command = ("recover-cluster", "data", "newest", "--data-dir=data", "--skip-peer-check")
    utl.run_ok(*command, "--recover")
    assert salvaging.serve(data).keys.keys() == {*truth.keys, b"late"}
    assert (cluster_of(data) != old_cluster, cluster_of(newest)) == (True, None)
    utl.run_ok(*command, "--go-back=previous")
    assert [cluster_of(data), cluster_of(newest)] == [old_cluster] * 2


def test_import_keeps_the_keys_leases_and_ids_of_etcd(utl, etcd_server):
    utl.run_ok("import", f"--from={etcd_server.server.data_directory}", "--data-dir=new")
    served = salvaging.serve(utl.directory / "new")
    content = etcd_server.read_content
    assert (list(served.keys.values()), served.revision) == (content.keys, content.revision)
    assert served.leases == {lease: ttl for lease, ttl, _ in content.leases}
    assert cluster_of(utl.directory / "new") == etcd_server.cluster_id


def test_defrag_rewrites_the_database_and_keeps_its_content(utl, data, truth):
    before = (data / DATABASE).stat()
    utl.run_ok("defrag", "--data-dir=data")
    assert not os.path.samestat(before, (data / DATABASE).stat())
    assert salvaging.serve(data) == truth


def test_link_gives_the_programs_the_names_of_etcd(utl, monkeypatch):
    programs = {"etcd": "etcdpy", "etcdctl": "etcdpyctl", "etcdutl": "etcdpyutl"}
    for program in programs.values():
        (utl.directory / program).write_text(program)
    monkeypatch.setattr(sys, "argv", [str(utl.directory / "etcdpyutl")])
    utl.run_ok("link", "bin")
    assert {path.name: path.read_text() for path in (utl.directory / "bin").iterdir()} == programs


def test_migrate_changes_the_storage_version(utl, data):
    utl.run_ok("migrate", "--data-dir=data", "--target-version=3.6")
    with open_lmdb(data / DATABASE) as backend:
        assert backend.get(Bucket.META, b"storageVersion") == b"3.6.0"
