"""Damaged data directories: the member does not start, and its error names the file and the remedy."""

import asyncio
import os
import re
import shutil
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from etcdpy import embed
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.operations.offline.data_directory import create_log, finish_log
from etcdpy.proto import raft_pb2
from etcdpy.raft.codec import encode_entry, encode_hard_state
from etcdpy.raft.errors import MalformedMessage
from etcdpy.raft.messages import ConfState, Entry, EntryType, HardState, Snapshot
from etcdpy.server.member.member import Identity
from etcdpy.server.startup.bootstrap import DataDirectoryError, layout
from etcdpy.storage import wal
from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket
from etcdpy.storage.bolt import write_file
from etcdpy.testing.cluster import MemberFailed
from tests.commands.utl.salvaging import serve
from tests.embed.used_directory import run_member
from tests.support.client import Client
from tests.support.server import Server
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.land

PAGE_BYTES = 4096


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    run_member(tmp_path / "data", 20)
    return tmp_path / "data"


def test_database_without_a_log_is_refused(directory: Path) -> None:
    shutil.rmtree(directory / "member" / "wal")
    with pytest.raises(DataDirectoryError, match=r"is at index \d+, but there is no log in .*--wal-dir"):
        run_member(directory, 1)
    assert not (directory / "member" / "wal").exists(), "a second start would find a log"
    with pytest.raises(DataDirectoryError, match="there is no log"):
        run_member(directory, 1)


@pytest.mark.release
def test_failed_rebuild_says_to_put_the_database_back(tmp_path: Path) -> None:
    directory = tmp_path / "data"
    run_member(directory, 30, snapshot_count=10)
    database = directory / "member" / "snap" / "db"
    database.rename(tmp_path / "moved.db")
    with pytest.raises(DataDirectoryError, match=r"put member/snap/db back .* Then keep .*etcdpyutl recover"):
        run_member(directory, 1)
    (tmp_path / "moved.db").replace(database)
    run_member(directory, 1)


@pytest.mark.release
@pytest.mark.parametrize("is_moved", [True, False])
def test_a_damaged_log_says_to_put_a_moved_database_back(
    candidate: Kind, tmp_path: Path, is_moved: bool
) -> None:
    archive = (tmp_path / "archive").as_uri()
    with Server(candidate, tmp_path, () if is_moved else (f"--backup-url={archive}",)) as server:
        server.stop()
        member = server.data_directory / "member"
        if is_moved:
            (member / "snap" / "db").rename(tmp_path / "moved.db")
        with next((member / "wal").glob("*.wal")).open("r+b") as segment:
            segment.seek(40)
            segment.write(b"garbage!")
        with pytest.raises(MemberFailed, match="etcdpyutl recover") as refused:
            server.start()
    assert ("put member/snap/db back" in str(refused.value)) == is_moved
    assert "start it with --join" in str(refused.value)
    assert ("If there is a --backup-url" if is_moved else f"Add {archive} as") in str(refused.value)


@pytest.mark.release
def test_a_restored_log_with_an_undecodable_entry_is_closed(tmp_path: Path) -> None:
    config = Config.for_test(tmp_path)
    where = layout(config)
    entry = encode_entry(Entry(1, 1, EntryType.CONF_CHANGE, b"\xff"))
    log = wal.Log.create(where.wal_dir, b"", [(1, entry)], encode_hard_state(HardState(1, 0, 1)))
    log.append_snapshot_record(wal.SnapshotRecord(1, 1, raft_pb2.ConfState(voters=[1]).SerializeToString()))
    log.close()
    for _ in range(2):
        with pytest.raises(MalformedMessage):
            asyncio.run(embed.start(config, Logger.silent()))


@pytest.mark.parametrize("part", ["wal", "snap/db"])
def test_a_refused_start_leaves_no_file_open(directory: Path, tmp_path: Path, part: str) -> None:
    run_member(tmp_path / "other", 40, token="another")
    own, foreign = directory / "member" / part, tmp_path / "other" / "member" / part
    own.rename(tmp_path / "own")
    foreign.rename(own)
    with pytest.raises(DataDirectoryError):
        run_member(directory, 1)
    own.rename(foreign)
    (tmp_path / "own").rename(own)
    run_member(directory, 1)
    run_member(tmp_path / "other", 1, token="another")


@pytest.mark.release
def test_shorter_log_of_another_member_is_refused(directory: Path, tmp_path: Path) -> None:
    run_member(tmp_path / "other", 2)
    shutil.rmtree(directory / "member" / "wal")
    shutil.copytree(tmp_path / "other" / "member" / "wal", directory / "member" / "wal")
    with pytest.raises(DataDirectoryError, match=r"index \d+ exceeds .* index \d+: .*another member's"):
        run_member(directory, 1)


@pytest.mark.release
def test_database_and_log_of_different_times_are_refused_as_by_etcd(
    reference: Kind, candidate: Kind, tmp_path: Path
) -> None:
    """The log contains etcd's error texts, because operators search for them.

    Without --force-new-cluster, etcd starts with a database that is ahead of its log, but accepts no writes.
    """
    for kind in (reference, candidate):
        server = Server(kind, tmp_path / kind.name, ["--snapshot-count=10"])
        member, early = server.data_directory / "member", server.directory / "early"
        with server, Client(server.endpoint) as client:
            client.put(b"key", b"1")
            server.stop()
        shutil.copytree(member, early)
        with server, Client(server.endpoint) as client:
            for _ in range(30):
                client.put(b"key", b"2")
            eventually(lambda server=server: "saved snapshot" in server.log)
            server.stop()
        late = member.rename(server.directory / "late")
        behind = [
            "failed to recover v3 backend from snapshot",
            "failed to find database snapshot file",
        ]
        ahead = [r"adjusted commit index \d+ exceeds the last WAL entry index \d+"]
        for database, log, force, texts in (
            (early, late, False, behind),
            (early, late, True, behind),
            (late, early, True, ahead),
            *([(late, early, False, ahead)] if kind is candidate else []),
        ):
            shutil.copytree(log, member)
            shutil.copy(database / "snap" / "db", member / "snap" / "db")
            server.flags = ("--force-new-cluster",) if force else ()
            server.log_path.unlink()
            with pytest.raises(MemberFailed):
                server.start()
            output = server.log_path.read_text()
            assert all(re.search(text, output) for text in texts), output
            shutil.rmtree(member)


def test_longer_log_of_another_cluster_is_refused(directory: Path, tmp_path: Path) -> None:
    run_member(tmp_path / "other", 40, token="another")
    own_log = directory / "member" / "wal"
    own_log.rename(tmp_path / "own-log")
    shutil.copytree(tmp_path / "other" / "member" / "wal", own_log)
    with pytest.raises(
        DataDirectoryError,
        match=r"db is the database of member \w+ of cluster \w+, but the log in .*wal is that of member",
    ):
        run_member(directory, 1)
    shutil.rmtree(own_log)
    (tmp_path / "own-log").rename(own_log)
    run_member(directory, 1)


@pytest.mark.release
def test_file_that_is_not_a_database_is_refused(directory: Path) -> None:
    (directory / "member" / "snap" / "db").write_bytes(b"garbage!" * 5000)
    with pytest.raises(
        BackendCorrupt, match=r"db is damaged: it is not a database of etcdpy\. No other member"
    ):
        run_member(directory, 1)


@pytest.mark.release
def test_a_single_member_is_advised_to_recover(directory: Path) -> None:
    (directory / "member" / "snap" / "db").write_bytes(b"garbage!" * 5000)
    advice = f"`etcdpyutl recover {directory} --data-dir={directory} --in-place`.*disaster-recovery.md"
    with pytest.raises(BackendCorrupt, match=advice) as refused:
        run_member(directory, 1)
    assert "add it again" not in str(refused.value)


@pytest.mark.release
def test_the_advice_names_a_separate_log(tmp_path: Path) -> None:
    data, log = tmp_path / "data", tmp_path / "log"
    serve(data, wal_dir=log)
    (data / "member" / "snap" / "db").write_bytes(b"garbage!" * 5000)
    with pytest.raises(BackendCorrupt, match=f"--wal-dir={log} --in-place --from-wal-dir={log}`"):
        serve(data, wal_dir=log)


@pytest.mark.release
def test_a_learner_is_not_told_that_it_has_the_last_copy(tmp_path: Path) -> None:
    config = replace(Config.for_test(tmp_path), auto_maintenance=False)
    where = layout(config)
    where.snap_dir.mkdir(parents=True)
    head = Snapshot(5, 2, ConfState(voters=[1], learners=[2]), b"")
    finish_log(where, create_log(where, Identity(2, 9)), head, [], HardState(2, 0, 5))
    with pytest.raises(DataDirectoryError, match=r"To replace it, .* --join"):
        asyncio.run(embed.start(config, Logger.silent()))


@pytest.mark.release
def test_the_advice_has_conditions_if_the_size_of_the_cluster_is_unknown(directory: Path) -> None:
    shutil.rmtree(directory / "member" / "wal")
    with pytest.raises(DataDirectoryError, match=r"has other voting.*add it again.*the only one.*recover"):
        run_member(directory, 1)


@pytest.mark.release
def test_a_start_that_cannot_decode_a_row_logs_the_way_out(candidate: Kind, tmp_path: Path) -> None:
    with Server(candidate, tmp_path) as server:
        server.stop()
        backend = Backend.open(server.data_directory / "member" / "snap" / "db")
        backend.put(Bucket.AUTH_USERS, b"user", b"\xff")
        backend.close()
        with pytest.raises(MemberFailed, match=r"cannot be decoded.*the only one.*etcdpyutl recover"):
            server.start()


def test_truncated_database_is_refused(directory: Path) -> None:
    database = directory / "member" / "snap" / "db"
    os.truncate(database, database.stat().st_size // 2)
    with pytest.raises(BackendCorrupt, match=r"db is damaged: it ends after \d+ bytes"):
        run_member(directory, 1)


@pytest.mark.release
def test_database_with_empty_pages_is_refused(directory: Path) -> None:
    database = directory / "member" / "snap" / "db"
    size = database.stat().st_size
    os.truncate(database, 2 * PAGE_BYTES)
    os.truncate(database, size)
    with pytest.raises(BackendCorrupt, match=r"db is damaged: .*MDB_CORRUPTED.* No other member"):
        run_member(directory, 1)


def test_directory_of_a_go_member_is_refused_and_not_changed(directory: Path) -> None:
    with (directory / "member" / "snap" / "db").open("wb") as file:
        write_file(file, {b"meta": list})
    (directory / "member" / "lock").unlink()  # etcd has none
    directory = directory.rename(directory.with_name("my $(data)"))
    before = {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}
    command = f"etcdpyutl import --from='{directory}' --data-dir="
    with pytest.raises(DataDirectoryError, match=f"data directory of a Go member.*{re.escape(command)}"):
        run_member(directory, 1)
    assert {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()} == before


def test_missing_database_is_restored_from_the_log(directory: Path) -> None:
    (directory / "member" / "snap" / "db").unlink()
    run_member(directory, 1)


def test_interrupted_first_start_can_be_repeated(tmp_path: Path) -> None:
    (tmp_path / "data" / "member" / "snap").mkdir(parents=True)
    (tmp_path / "data" / "member" / "snap" / "db").touch()
    run_member(tmp_path / "data", 1)
