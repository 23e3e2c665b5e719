"""`etcdpyutl verify`, and the checks of records in the tools that read a member's database."""

import asyncio
import json
import shutil
from typing import TYPE_CHECKING

import pytest

from etcdpy import embed
from etcdpy.config.settings import Config
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.startup.bootstrap import IDENTITY_IDS, IDENTITY_KEY, Layout, lock_data_directory
from etcdpy.storage import wal
from etcdpy.storage.backend import Backend, Bucket
from etcdpy.storage.backend.file_check import PageFile
from tests.storage.wal.conftest import Writer
from tests.support.bad_sector import bad_sector
from tests.support.memberships import MEMBERSHIPS, member_rows

if TYPE_CHECKING:
    from pathlib import Path

    from tests.commands.utl.conftest import Utl

pytestmark = pytest.mark.land

LEASE = 0x0123_4567_89AB_CDEF


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    config = Config.for_test(tmp_path_factory.mktemp("verify"))
    requests = [
        ("lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=500)),
        ("put", pb.PutRequest(key=b"/replicas", value=b"precious")),
        ("put", pb.PutRequest(key=b"/other", value=b"intact")),
    ]

    async def write() -> None:
        async with embed.member(config) as server:
            for kind, request in requests:
                done = asyncio.get_running_loop().create_future()
                server.member.propose_internal(kind, request, done.set_result)
                assert (await done).error is None

    asyncio.run(write())
    return config.data_dir


@pytest.fixture
def data(original: Path, tmp_path: Path) -> Path:
    """A copy of the directory without its lock files."""
    return shutil.copytree(original, tmp_path / "data", ignore=shutil.ignore_patterns("*lock"))


def replace_in(path: Path, old: bytes, new: bytes) -> None:
    content = path.read_bytes()
    assert old in content
    path.write_bytes(content.replace(old, new))


def test_intact_directory_passes_and_is_not_changed(utl: Utl, data: Path) -> None:
    before = {path: path.stat().st_mtime_ns for path in data.rglob("*")}
    result = utl.run("verify", data)
    assert (result.code, result.output) == (0, "Checked 2 records. Findings: 0.\n")
    assert {path: path.stat().st_mtime_ns for path in data.rglob("*")} == before


def test_damaged_key_is_named_and_not_restored(utl: Utl, data: Path) -> None:
    replace_in(data / "member/snap/db", b"precious", b"previous")
    reason = "the record at revision 2 is damaged"
    result = utl.run("verify", data)
    assert (result.code, result.output.splitlines()[0]) == (1, f'key "/replicas": {reason}')
    assert json.loads(utl.run("verify", data, "-w", "json").output) == {
        "findings": [{"reason": reason, "key": "L3JlcGxpY2Fz"}],
        "records": 2,
        "hasAllChecksums": True,
    }
    result = utl.run("snapshot", "restore", data / "member/snap/db", "--skip-hash-check", "--data-dir=new")
    assert result.code == 1
    assert f"db is damaged: {reason}" in result.error_text
    assert "etcdpyutl recover" in result.error_text
    assert "disk full" not in result.error_text


def test_damaged_small_bucket_is_only_a_warning_for_a_restore(utl: Utl, data: Path) -> None:
    stored_id = LEASE.to_bytes(8, "big")
    replace_in(data / "member/snap/db", stored_id, stored_id[:-1] + b"\x00")
    assert "the bucket lease does not match" in utl.run("verify", data).output
    result = utl.run("snapshot", "restore", data / "member/snap/db", "--skip-hash-check", "--data-dir=new")
    assert result.code == 0
    assert "the bucket lease does not match its checksum" in result.log_messages


def test_damaged_page_and_damaged_log_are_both_reported(utl: Utl, data: Path) -> None:
    with (data / "member/snap/db").open("r+b") as file:
        pages = PageFile(file.fileno())
        file.seek(pages.meta.main_root * pages.page_bytes)
        file.write(bytes(pages.page_bytes))
    shutil.rmtree(data / "member/wal")
    result = utl.run("verify", data)
    assert result.code == 1
    page, log, summary = result.output.splitlines()
    assert "has the wrong page number" in page
    assert "holds no log" in log
    assert summary == "The keys were not checked."


def test_unreadable_block_is_a_finding(utl: Utl, data: Path) -> None:
    path = data / "member/snap/db"
    for offset in (0, path.read_bytes().rindex(b"precious")):
        with bad_sector(path, offset):
            result = utl.run("verify", data)
        assert result.code == 1
        assert "the disk cannot read" in result.output
        assert "Otherwise, run `etcdpyutl recover" in result.error_text


def test_hole_in_the_log_is_a_finding(utl: Utl, data: Path) -> None:
    log, _ = wal.Log.open(data / "member/wal", wal.SnapshotRecord())
    for _ in range(50):
        Writer(log).batch(1, term=9, size=200)
    log.close()
    with next(data.glob("member/wal/*.wal")).open("r+b") as file:
        file.seek(4096)
        file.write(bytes(4096))
    result = utl.run("verify", data)
    assert result.code == 1
    assert ".wal: corrupt record at offset" in result.output


def test_database_of_another_member_is_a_finding(utl: Utl, data: Path) -> None:
    backend = Backend.open(data / "member/snap/db", sync=False)
    backend.put(Bucket.IDENTITY, IDENTITY_KEY, IDENTITY_IDS.pack(0xA, 0xB))
    backend.close()
    result = utl.run("verify", data)
    assert result.code == 1
    assert "is the database of member a of cluster b, but the log" in result.output


@pytest.mark.parametrize(("roles", "is_only_voter"), MEMBERSHIPS)
def test_only_voter_whose_log_ends_before_its_database_is_a_finding(utl, data, roles, is_only_voter):
    backend = Backend.open(data / "member/snap/db", sync=False)
    own_id, _ = IDENTITY_IDS.unpack(backend.get(Bucket.IDENTITY, IDENTITY_KEY))
    for key, value in member_rows(own_id, roles).items():
        backend.put(Bucket.MEMBERS, key, value)
    backend.set_consistent(1000, backend.consistent_term)
    backend.close()
    result = utl.run("verify", data)
    assert result.code == int(is_only_voter)
    assert ("the database is at index 1000, but the log ends at" in result.output) == is_only_voter


def test_member_that_cannot_be_decoded_is_a_finding(utl: Utl, data: Path) -> None:
    backend = Backend.open(data / "member/snap/db", sync=False)
    backend.put(Bucket.MEMBERS, b"a", b"{")
    backend.close()
    result = utl.run("verify", data)
    assert result.code == 1
    assert "the membership cannot be decoded" in result.output


def test_running_member_is_refused(utl: Utl, data: Path) -> None:
    with open(lock_data_directory(Layout(data, data / "member/wal"))):
        result = utl.run("verify", data, "--timeout=1ms")
    assert result.code == 1
    assert "stop the member first" in result.error_text
