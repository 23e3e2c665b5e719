"""`etcdpyutl salvage`: each kind of damage, and seeded random damage."""

import json
import mmap
import os
import random
import shlex
import shutil
import sys
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import TYPE_CHECKING

import lmdb
import pytest

from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.revision_bump import REVISION_MARGIN
from etcdpy.operations.offline.stopped_member import read_member
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Role, User
from etcdpy.raft import codec
from etcdpy.raft.messages import Entry, EntryType, HardState
from etcdpy.server.startup.bootstrap import LostDatabase, lock_data_directory
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.storage import wal
from etcdpy.storage.backend.environment import ENGINE
from tests.commands.utl import salvaging
from tests.commands.utl.conftest import Utl
from tests.commands.utl.in_place_checks import files_of
from tests.commands.utl.salvaging import (
    DATABASE,
    LEASE,
    LONG_KEY,
    PASSWORD,
    Served,
    append,
    apply,
    copy,
    delete,
    image_of,
    overwrite,
    put,
    put_if,
    put_v2,
    replace_in,
    request,
    salvage,
    segment,
    serve,
    unreadable,
    zero_pages,
)
from tests.damage.pages import BRANCHES, FREE_LIST, MAIN, META_PAGE
from tests.releases import stored_data
from tests.support.releases import RELEASES
from tests.support.tiers import sized

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.release

BLOCK = 4096
BUMP = "--bump-revision=2000000000"


@dataclass
class Original:
    """An intact directory, and what a member serves from it."""

    path: Path
    truth: Served


@pytest.fixture(scope="module")
def founded(tmp_path_factory: pytest.TempPathFactory) -> Original:
    """A member whose log begins with the cluster's first entry."""
    path = tmp_path_factory.mktemp("founded") / "data"
    salvaging.fill(path)
    return Original(path, serve(path))


@pytest.fixture(scope="module")
def restored(founded: Original, tmp_path_factory: pytest.TempPathFactory) -> Original:
    """A member whose log has only the latest writes. The last of them are not applied or committed."""
    utl = Utl(tmp_path_factory.mktemp("restored"))
    path = utl.directory / "data"
    utl.run_ok(
        "snapshot",
        "restore",
        founded.path / DATABASE,
        "--skip-hash-check",
        f"--data-dir={path}",
        "--bump-revision=0",
    )
    serve(path)
    recent = [put(b"recent/%02d" % n, b"recent value %02d" % n) for n in range(60)]
    apply(path, [put_v2("/dir/a", "first v2 value"), *recent], snapshot_count=50)
    apply(path, [put_v2("/dir/b", "second v2 value"), put(b"last", b"applied")])
    append(path, [put(b"tail", b"uncommitted"), delete(b"key/002"), put_v2("/dir/c", "third v2 value")])
    return Original(path, serve(copy(path, utl.directory / "truth")))


@pytest.fixture
def data(restored: Original, tmp_path: Path) -> Path:
    return copy(restored.path, tmp_path / "data")


@pytest.fixture
def truth(restored: Original) -> Served:
    return restored.truth


def remove_checksums(data: Path) -> None:
    """Leave the file as a release before 0.4.0 writes it."""
    with lmdb.open(str(data / DATABASE), subdir=False, max_dbs=32, lock=False, lib_version=ENGINE) as env:
        for _ in range(3):  # so that neither meta page leads to a seal
            with env.begin(write=True) as txn:
                txn.drop(env.open_db(b"sums", txn=txn))
                txn.delete(b"seal")
                txn.put(b"tally", b"")


@pytest.mark.usefixtures("fixed_bump")
def test_intact_directory_keeps_everything_also_beyond_the_commit_index(
    utl: Utl, data: Path, truth: Served
) -> None:
    result = salvage(utl, data, maintains=True)
    assert result.served.content() == truth.content()
    assert result.served.keys[b"tail"].value == b"uncommitted"
    assert result.served.revision == truth.revision + REVISION_MARGIN
    assert (result.fates, result.warnings, result.report["isListComplete"]) == ({}, "", True)


@pytest.mark.usefixtures("fixed_bump")
def test_lost_and_older_keys_are_listed(utl: Utl, data: Path, truth: Served) -> None:
    for value in (b"first of 001", b"second of 003", b"value of the long key"):
        replace_in(data / DATABASE, value, value.upper())
    result = salvage(utl, data)
    assert result.fates == {b"key/001": "lost", b"key/003": "older", LONG_KEY: "lost"}
    assert result.differences(truth) == set(result.fates)
    older = result.served.keys[b"key/003"]
    assert older.value.startswith(b"first of 003")
    assert older.mod_revision > truth.revision
    assert result.served.revision == truth.revision + REVISION_MARGIN
    lines = utl.run_ok("salvage", data, "--data-dir=text").splitlines()
    assert lines[0] == 'lost: key "key/001": its value of revision 3 is lost'
    assert lines[-2] == f"Salvaged {len(truth.keys) - 2} keys to text. Listed keys: 3."


def test_small_bump_stays_above_the_revisions_of_listed_keys(utl: Utl, data: Path, truth: Served) -> None:
    for value in (b"first of 001", b"second of 003", b"value of the long key"):
        replace_in(data / DATABASE, value, value.upper())
    served = salvage(utl, data, "--bump-revision=1").served
    assert served.revision > served.keys[b"key/003"].mod_revision > truth.revision


def add_later_leaf(utl: Utl, data: Path) -> None:
    later = copy(data, utl.directory / "later")
    apply(later, [put(b"key/004", b"only in a page")])
    image = image_of(later)
    leaves = (image.content(page.number) for page in image.pages["key"])
    leaf = next(one for one in leaves if b"only in a page" in one)
    # Add the leaf without its commit and its log entry. A page begins with its own number.
    end = (data / DATABASE).stat().st_size
    overwrite(data / DATABASE, end, (end // image.page_bytes).to_bytes(8, sys.byteorder) + leaf[8:])


def test_change_that_the_log_lacks_is_listed_beside_a_lost_key(utl: Utl, data: Path) -> None:
    add_later_leaf(utl, data)
    replace_in(data / DATABASE, b"first of 001", b"FIRST OF 001")
    assert salvage(utl, data).fates == {b"key/001": "lost", b"key/004": "uncertain"}


@pytest.mark.parametrize(
    "tables",
    [
        ("index",),
        ("links",),
        ("sums",),
        ("tails", "counts", "attachments"),
        ("meta",),
        ("members", "cluster", "identity"),
        ("auth",),
        ("v2",),
        (BRANCHES,),
        (MAIN,),
        (META_PAGE,),
        (FREE_LIST,),
    ],
    ids="-".join,
)
def test_redundant_pages_cost_nothing(utl: Utl, data: Path, truth: Served, tables: tuple[str, ...]) -> None:
    zero_pages(data, *tables)
    result = salvage(utl, data)
    assert result.served.content() == truth.content()
    assert result.fates == {}


def test_both_meta_pages_can_be_lost(utl: Utl, data: Path, truth: Served) -> None:
    overwrite(data / DATABASE, 0, bytes(2 * image_of(data).page_bytes))
    assert salvage(utl, data).served.content() == truth.content()


@pytest.fixture(scope="module")
def compacted(restored: Original, tmp_path_factory: pytest.TempPathFactory) -> Original:
    """A member whose free pages have keys that were deleted and compacted."""
    path = copy(restored.path, tmp_path_factory.mktemp("compacted") / "data")
    revision = apply(path, [delete(b"key/100", b"key/250")]).revision
    apply(path, [request("compaction", pb.CompactionRequest(revision=revision)), put(b"after", b"it")])
    return Original(path, serve(path))


@pytest.mark.parametrize("table", ["key", "index", "sums", "links", "meta", BRANCHES, MAIN])
def test_one_page_costs_no_more_without_the_meta_pages(utl: Utl, compacted: Original, table: str) -> None:
    image = image_of(compacted.path)
    for page in image.pages[table][: sized(1, 100)]:
        data = copy(compacted.path, utl.directory / str(page.number))
        for number in (0, 1, page.number):
            overwrite(data / DATABASE, number * image.page_bytes, bytes(image.page_bytes))
        result = salvage(utl, data, BUMP)
        assert result.differences(compacted.truth) == set(result.fates)
        assert all(key in image.content(page.number) or key == b"large" for key in result.fates)
        assert result.served.keys.keys() <= compacted.truth.keys.keys()


def test_earlier_state_with_a_gap_is_not_taken_for_the_last(utl: Utl, data: Path) -> None:
    add_later_leaf(utl, data)
    zero_pages(data, "key", containing=b"first of 100")
    overwrite(data / DATABASE, 0, bytes(2 * mmap.PAGESIZE))
    result = salvage(utl, data, BUMP)
    assert not result.report["isListComplete"]
    assert result.served.keys[b"key/004"].value == b"only in a page"


def test_values_without_their_checksums_are_compared_with_the_log(utl: Utl, data: Path) -> None:
    value = random.Random(1).randbytes(10_000)
    refused = put(b"recent/02", b"recent value no", lease=1)
    truth = apply(data, [put(b"logged", value[::-1]), put(b"logged", value), refused])
    zero_pages(data, "sums")
    replace_in(data / DATABASE, value[5_000:9_000], bytes(4_000))
    replace_in(data / DATABASE, b"large value " * 1_500, bytes(18_000))
    replace_in(data / DATABASE, b"recent value 01", b"recent value 03")
    result = salvage(utl, data)
    assert result.differences(truth) == {b"large", b"recent/01"}
    assert set(result.fates) == {b"large", b"recent/01", b"recent/02", b"logged"}


def test_list_is_not_complete_while_a_value_cannot_be_verified(utl: Utl, data: Path) -> None:
    zero_pages(data, "sums")
    replace_in(data / DATABASE, b"first of 001", b"first of 007")
    assert not salvage(utl, data).report["isListComplete"]
    assert "The list may be incomplete" in utl.run_ok("salvage", data, "--data-dir=text")


def test_records_are_rebuilt_from_a_log_that_begins_later(utl: Utl, data: Path, truth: Served) -> None:
    replace_in(data / DATABASE, b"recent value", b"RECENT VALUE")
    result = salvage(utl, data)
    assert result.served.content() == truth.content()
    assert "60 damaged records were rebuilt" in result.warnings


@pytest.mark.parametrize("damage", ["missing", "truncated", "zeroed", "unchecked"])
def test_whole_log_replaces_the_database(utl: Utl, founded: Original, damage: str) -> None:
    data = copy(founded.path, utl.directory / "data")
    if damage == "missing":
        (data / DATABASE).unlink()
    elif damage == "truncated":
        os.truncate(data / DATABASE, 10 * BLOCK)
    elif damage == "zeroed":
        zero_pages(data, "key", "lease", "authUsers")
    else:
        remove_checksums(data)
        replace_in(data / DATABASE, b"first of 001", b"first of 007")
    result = salvage(utl, data)
    assert result.served.content() == founded.truth.content()
    assert (result.fates, result.report["isListComplete"]) == ({}, True)


@pytest.mark.parametrize("share", [0, 0.3, 0.6, 0.9])
def test_truncated_database_keeps_its_readable_records(
    utl: Utl, data: Path, truth: Served, share: float
) -> None:
    os.truncate(data / DATABASE, int(share * (data / DATABASE).stat().st_size))
    rest = (data / DATABASE).read_bytes()
    result = salvage(utl, data, BUMP)
    readable = [key for key, record in truth.keys.items() if record.SerializeToString() in rest]
    readable = [key for key in readable if key != b"large"]  # its leaf, index entry and checksum may be lost
    for key in [*readable, b"recent/00", b"tail"]:
        assert result.served.keys[key].value == truth.keys[key].value
    assert result.differences(truth) <= set(result.fates) or not result.report["isListComplete"]
    assert result.served.is_auth_enabled
    assert result.served.v2 == truth.v2


def test_deleted_key_stays_deleted_without_its_tombstone(utl: Utl, data: Path, truth: Served) -> None:
    tombstone = b"t\n\x07key/040"
    zero_pages(data, "index", containing=b"key/040")
    replace_in(data / DATABASE, tombstone, tombstone.upper())
    result = salvage(utl, data)
    assert result.served.content() == truth.content()


def test_deleted_key_that_comes_back_is_listed(utl: Utl, data: Path) -> None:
    zero_pages(data, "sums", "index")
    replace_in(data / DATABASE, b"t\n\x07key/040", bytes(10))
    result = salvage(utl, data)
    assert b"key/040" in result.served.keys
    assert any("change or deletion" in one["reason"] for one in result.report["keys"])
    assert b"key/040" in result.fates


def test_record_without_a_name_is_listed_by_its_revision(utl: Utl, data: Path, truth: Served) -> None:
    zero_pages(data, "index", containing=b"key/001")
    replace_in(data / DATABASE, b"first of 001", b"FIRST OF 001")
    result = salvage(utl, data)
    assert result.report["unnamedRevisions"] == [{"first": 3, "last": 3}]
    assert (result.differences(truth), result.report["isListComplete"]) == ({b"key/001"}, False)


@pytest.mark.usefixtures("fixed_bump")
def test_log_names_the_keys_that_the_database_has_no_trace_of(utl: Utl, data: Path, truth: Served) -> None:
    zero_pages(data, "index", "key", containing=b"recent/10")
    result = salvage(utl, data)
    assert result.served.keys[b"recent/10"].value == truth.keys[b"recent/10"].value
    assert result.fates[b"recent/10"] == "uncertain"
    assert result.served.revision == truth.revision + REVISION_MARGIN


def test_large_value_outlives_its_leaf(utl: Utl, data: Path, truth: Served) -> None:
    zero_pages(data, "key", containing=encode_revision(truth.keys[b"large"].mod_revision))
    assert salvage(utl, data).served.keys[b"large"] == truth.keys[b"large"]


def test_only_a_compare_of_a_lost_value_is_in_doubt(utl: Utl, data: Path, truth: Served) -> None:
    lost = truth.keys[b"key/001"]
    tail = [
        put_if(b"by revision", compared=lost.key, target=pb.Compare.MOD, mod_revision=lost.mod_revision),
        delete(b"key/004"),
        put(b"key/005", b"replaced"),
        put_if(b"by value", compared=lost.key, target=pb.Compare.VALUE, value=lost.value),
    ]
    append(data, tail)
    expected = serve(copy(data, utl.directory / "truth"))
    for value in (b"first of 001", b"first of 004", b"first of 005"):
        replace_in(data / DATABASE, value, value.upper())
    result = salvage(utl, data)
    assert result.fates == {lost.key: "lost", b"by value": "uncertain"}
    assert result.differences(expected) == set(result.fates)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (LEASE.to_bytes(8) + b"\x08", (LEASE + 1).to_bytes(8) + b"\x08"),
        (b"\x1a\x04key0", b"\x1a\x04keyp"),
        (b"authEnabled\x01", b"authEnabled\x00"),
    ],
    ids=["lease", "permission", "switch"],
)
def test_flipped_bit_is_corrected_by_the_digest(
    utl: Utl, data: Path, truth: Served, old: bytes, new: bytes
) -> None:
    replace_in(data / DATABASE, old, new)
    assert salvage(utl, data).served.content() == truth.content()


def test_lost_lease_is_granted_again(utl: Utl, data: Path, truth: Served) -> None:
    zero_pages(data, "lease", containing=LEASE.to_bytes(8))
    result = salvage(utl, data)
    assert (result.fates, result.served.keys) == ({b"leased": "lease"}, truth.keys)
    assert (result.served.leases[LEASE], result.served.leases[LEASE + 299]) == (3600, 9299)


def test_unverifiable_grants_are_removed_and_printed(utl: Utl, data: Path) -> None:
    replace_in(data / DATABASE, b"\x1a\x04key0", b"\x1a\x04zzzz")
    replace_in(data / DATABASE, b"\x1a\x06reader", b"\x1a\x06writer")
    result = salvage(utl, data, maintains=True)
    assert not Role.FromString(result.served.roles[b"reader"]).keyPermission
    assert not User.FromString(result.served.users[b"ann"]).roles
    assert 'grant them again: read "key/" to "zzzz"' in result.warnings
    assert 'grant them again: "writer"' in result.warnings


def test_authentication_stays_on_without_the_users(utl: Utl, data: Path, truth: Served) -> None:
    zero_pages(data, "auth", "authUsers")
    result = salvage(utl, data)
    assert (result.served.is_auth_enabled, result.served.keys) == (True, truth.keys)
    assert "--root-password-file" in result.warnings
    (utl.directory / "password").write_text(f"{PASSWORD}\n", "utf-16")
    assert salvage(utl, data, "--root-password-file=password", maintains=True).served.is_auth_enabled


def test_database_without_checksums_is_salvaged_with_a_warning(utl: Utl, data: Path, truth: Served) -> None:
    remove_checksums(data)
    zero_pages(data, "key", containing=b"first of 100")
    result = salvage(utl, data, maintains=True)
    assert set(result.fates) == result.differences(truth) != set()
    assert "records have no checksum" in result.warnings


def test_write_that_an_unverified_auth_revision_rejects_is_listed(utl: Utl, data: Path) -> None:
    remove_checksums(data)
    replace_in(data / DATABASE, b"authRevision\0", b"authRevision\1")
    assert salvage(utl, data).fates[b"tail"] == "uncertain"


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_directory_of_an_earlier_release_is_salvaged(utl: Utl, release: Path) -> None:
    stored_data.unpack(release / "files.tar.xz", utl.directory / "release")
    data = copy(utl.directory / "release/data", utl.directory / "data")
    truth = serve(copy(data, utl.directory / "truth"))
    zero_pages(data, "index")
    assert salvage(utl, data).served.content() == truth.content()
    shutil.rmtree(data / "member/wal")
    served = salvage(utl, data, "--allow-missing-log").served  # without the last writes
    assert (served.users[b"root"], served.is_auth_enabled) == (truth.users[b"root"], True)
    stored = (data / DATABASE).read_bytes()
    flushed = {key: record for key, record in truth.keys.items() if record.SerializeToString() in stored}
    assert {key: served.keys[key] for key in flushed} == flushed != {}


def test_entries_after_a_hole_in_the_log_are_kept(utl: Utl, data: Path) -> None:
    guarded = put_if(b"guarded", compared=b"hole/100", target=pb.Compare.VERSION, version=1)
    append(data, [*(put(b"hole/%03d" % n, bytes([1]) * 100) for n in range(200)), guarded])
    start = segment(data).read_bytes().index(b"hole/100") // BLOCK * BLOCK
    with unreadable(segment(data), start, start + BLOCK):
        result = salvage(utl, data)
    (hole,) = result.report["missingEntries"]
    kept = [key for key in result.served.keys if key.startswith(b"hole/")]
    assert 200 - len(kept) == hole["last"] - hole["first"] + 1 < 30
    assert (result.fates[b"guarded"], result.report["isListComplete"]) == ("uncertain", False)


def test_lost_entries_cannot_leave_authentication_off(utl: Utl) -> None:
    data = utl.directory / "data"
    serve(data)
    *users, enable = salvaging.accounts()
    apply(data, users)
    append(data, [enable, request("put", pb.PutRequest(key=b"a"), auth_revision=7)])
    replace_in(segment(data), enable, bytes(len(enable)))
    result = salvage(utl, data, maintains=True)
    assert (result.served.is_auth_enabled, list(result.served.keys)) == (True, [b"a"])


def test_authentication_is_enabled_if_the_lost_end_of_the_log_may_have_done_that(utl: Utl) -> None:
    data = utl.directory / "data"
    serve(data)
    *users, enable = salvaging.accounts()
    apply(data, users)
    append(data, [enable])
    shutil.rmtree(data / "member/wal")
    result = salvage(utl, data, "--allow-missing-log", maintains=True)
    assert result.served.is_auth_enabled
    assert "so it is ENABLED now" in result.warnings


@pytest.mark.parametrize("damage", ["torn", "missing"])
def test_lost_end_of_the_log_is_reported(utl: Utl, data: Path, damage: str) -> None:
    if damage == "torn":
        cut_log(data, b"uncommitted")
    else:
        shutil.rmtree(data / "member/wal")
    result = salvage(utl, data, "--allow-missing-log")
    assert (b"last" in result.served.keys, b"tail" in result.served.keys) == (True, False)
    assert not result.report["isListComplete"]


def test_damage_to_applied_entries_and_snapshots_costs_nothing(utl: Utl, data: Path, truth: Served) -> None:
    replace_in(segment(data), b"recent value 30", b"RECENT VALUE 30")
    for path in (data / "member/snap").glob("*.snap"):
        overwrite(path, 20, b"damage")
    result = salvage(utl, data)
    assert (result.served.content(), result.report["isListComplete"]) == (truth.content(), True)


def test_v2_keys_are_kept_as_far_as_they_are_readable(utl: Utl, data: Path, truth: Served) -> None:
    lose_v2_keys(data)
    result = salvage(utl, data)
    assert result.served.v2 == truth.v2
    assert "v2 keys may be lost or wrong" in result.warnings


def lose_v2_keys(data: Path) -> None:
    replace_in(data / DATABASE, b'["/1/dir",', b"[?????????")
    for path in (data / "member/snap").glob("*.snap"):
        path.unlink()


def lose_an_entry(data: Path) -> None:
    replace_in(segment(data), b"uncommitted", b"UNCOMMITTED")


def cut_log(data: Path, text: bytes) -> None:
    os.truncate(segment(data), segment(data).read_bytes().index(text))


LOSSES = {
    'key "key/001" (lost': lambda data: replace_in(data / DATABASE, b"first of 001", b"FIRST OF 001"),
    'key "key/003" (older': lambda data: replace_in(data / DATABASE, b"second of 003", b"SECOND OF 003"),
    "more keys, ": lambda data: replace_in(data / DATABASE, b"second of ", b"SECOND OF "),
    'key "leased" (lease': lambda data: zero_pages(data, "lease", containing=LEASE.to_bytes(8)),
    "the table of roles": lambda data: replace_in(data / DATABASE, b"\x1a\x04key0", b"\x1a\x04zzzz"),
    "the table of v2 keys": lose_v2_keys,
    "writes whose keys are unknown": lose_an_entry,
    "the log has lost at its end": lambda data: cut_log(data, b"recent value 59"),
}


@pytest.mark.parametrize("loss", LOSSES)
def test_recover_builds_nothing_from_a_salvage_with_losses_until_it_is_chosen(
    utl: Utl, data: Path, loss: str
) -> None:
    LOSSES[loss](data)
    words = ("recover", "data", "--data-dir=data", "--in-place", "--bump-revision=2000000000")
    before = files_of(data / "member/snap", data / "member/wal")
    for flags in (["--dry-run"], []):
        done = utl.run(*words, *flags)
        assert (done.code, "nothing was built" in done.errors, loss in done.output) == (1, True, True), done
    assert files_of(data / "member/snap", data / "member/wal") == before
    assert [path.name for path in data.iterdir()] == ["member"]
    (command,) = (line for line in done.output.splitlines() if "--choose=data" in line)
    assert "Salvaged " in utl.run_ok(*shlex.split(command)[1:])


@pytest.mark.parametrize("damage", ["torn by a crash", "rebuilt from the log", "log that may be missing"])
def test_recover_needs_no_choice_for_a_salvage_without_losses(utl: Utl, data: Path, damage: str) -> None:
    if damage == "torn by a crash":
        cut_log(data, b"uncommitted")
    elif damage == "rebuilt from the log":
        replace_in(data / DATABASE, b"recent value", b"RECENT VALUE")
    else:
        shutil.rmtree(data / "member/wal")
    assert "Salvaged " in utl.run_ok("recover", "data", "--data-dir=new", "--allow-missing-log")


def test_logs_can_have_directories_of_their_own(utl: Utl, data: Path, truth: Served) -> None:
    (data / "member/wal").rename(utl.directory / "old-wal")
    flags = ["--data-dir=new", "--from-wal-dir=old-wal", "--wal-dir=new-wal", "-w", "json"]
    assert json.loads(utl.run_ok("salvage", data, *flags))["warnings"] == []
    assert serve(utl.directory / "new", wal_dir=utl.directory / "new-wal").content() == truth.content()


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--data-dir=data", "is inside"),
        ("--data-dir=link/new", "is inside"),
        ("--data-dir=new --wal-dir=data/log", "is inside"),
        ("--data-dir=.", "contains"),
        ("--data-dir=used", "not empty"),
        ("--data-dir=new --from-wal-dir=used", "holds no log"),
        ("--data-dir=new --bump-revision=0", "must be between"),
        ("--data-dir=new --initial-cluster=default=http://localhost:2380,b=http://b:1", "one member"),
        ("--data-dir=new --root-password-file=used/file", "used/file is empty"),
        ("--data-dir=new -w table", "simple and json"),
    ],
)
def test_bad_arguments_create_nothing(utl: Utl, data: Path, flags: str, message: str) -> None:
    (utl.directory / "link").symlink_to(data)
    (utl.directory / "used").mkdir()
    (utl.directory / "used/file").touch()
    before = set(utl.directory.rglob("*"))
    result = utl.run("salvage", "data", *flags.split())
    assert result.code != 0
    assert message in result.error_text
    assert set(utl.directory.rglob("*")) == before


def test_missing_log_is_refused_by_default(utl: Utl, data: Path) -> None:
    shutil.rmtree(data / "member/wal")
    error = utl.run("salvage", data, "--data-dir=new").error_text
    assert "--from-wal-dir" in error
    assert "--allow-missing-log" in error
    assert not (utl.directory / "new").exists()


@pytest.mark.parametrize("was_started", [False, True])
def test_lost_revision_of_a_restored_member_needs_a_bump(utl: Utl, data: Path, was_started: bool) -> None:
    (data / DATABASE).unlink()
    if was_started:  # that leaves an empty database
        with pytest.raises(LostDatabase):
            serve(data)
    assert "Pass a --bump-revision" in utl.run("salvage", data, "--data-dir=new").error_text
    assert not (utl.directory / "new").exists()
    result = salvage(utl, data, BUMP)
    assert result.served.revision > 2_000_000_000
    assert not result.report["isListComplete"]


def test_restored_member_without_its_snapshots_needs_its_database(
    utl: Utl, data: Path, truth: Served
) -> None:
    for path in (data / "member/snap").glob("*.snap"):
        path.unlink()
    utl.run_ok("verify", data)
    assert read_member(resolve_layout(str(data), "")).snapshot_index == 1
    assert serve(data).content() == truth.content()
    shutil.rmtree(data / "member/snap")
    with pytest.raises(LostDatabase, match="etcdpyutl recover"):
        serve(data)
    assert "before the raft snapshot at 1" in utl.run("verify", data).output


@pytest.mark.parametrize("has_database", [True, False])
def test_entries_that_a_hole_may_have_replaced_are_in_doubt(utl: Utl, has_database: bool) -> None:
    data = utl.directory / "data"
    serve(data)
    *users, enable = salvaging.accounts()
    apply(data, users)
    layout = resolve_layout(str(data), "")
    term = read_member(layout).hard_state.term
    log, _ = wal.Log.open(layout.wal_dir, wal.SnapshotRecord())
    last = log.last_index

    def write(term: int, first: int, commit: int, *requests: bytes) -> None:
        entries = [Entry(term, index, EntryType.NORMAL, one) for index, one in enumerate(requests, first)]
        encoded = [(entry.index, codec.encode_entry(entry)) for entry in entries]
        log.append(encoded, codec.encode_hard_state(HardState(term, 0, commit)), sync=True)

    write(term, last + 1, last, put(b"dead", b""), put(b"dead too", b""))
    write(term + 1, last + 1, last + 1, enable)
    write(term + 1, last + 2, last + 2, request("put", pb.PutRequest(key=b"later"), auth_revision=7))
    log.close()
    replace_in(segment(data), enable, bytes(len(enable)))
    if not has_database:
        (data / DATABASE).unlink()
    result = salvage(utl, data)
    assert result.report["missingEntries"] == [{"first": last + 1, "last": last + 1}]
    assert (result.fates[b"dead"], b"dead too" in result.served.keys) == ("uncertain", False)
    assert (result.served.is_auth_enabled, result.report["isListComplete"]) == (True, False)


def test_running_member_is_refused(utl: Utl, data: Path) -> None:
    descriptor = lock_data_directory(resolve_layout(str(data), ""))
    result = utl.run("salvage", data, "--data-dir=new", "--timeout=10ms")
    os.close(descriptor)
    assert "stop the member first" in result.error_text
    assert not (utl.directory / "new").exists()


def test_log_of_another_member_is_refused(utl: Utl, data: Path) -> None:
    serve(utl.directory / "other", initial_cluster_token="other")
    result = utl.run("salvage", data, "--data-dir=new", "--from-wal-dir=other/member/wal")
    assert "belong to different members" in result.error_text
    assert not (utl.directory / "new").exists()


def damage_at_random(data: Path, earlier: bytes, rng: random.Random) -> AbstractContextManager[None]:
    """Damage one page that is in use. The damage lasts at least as long as the returned context."""
    image, path = image_of(data), data / DATABASE
    table = rng.choice([*sorted(image.pages), *["key", "index", "sums"] * 4])
    page = rng.choice(image.pages[table])
    size, start = image.page_bytes, page.number * image.page_bytes
    kind = rng.choice(
        ["bit"] * 5 + ["bytes", "sector", "zeros", "garbage", "unreadable", "stale", "misplaced"]
    )
    offset = rng.choice(rng.choice(page.live))
    if kind == "unreadable":
        return unreadable(path, start, start + size)
    place, content = {
        "bit": (offset, bytes([image.data[offset] ^ 1 << rng.randrange(8)])),
        "bytes": (offset, rng.randbytes(3)),
        "sector": (offset // 512 * 512, bytes(512)),
        "zeros": (start, bytes(size)),
        "garbage": (start, rng.randbytes(size)),
        "stale": (start, earlier[start : start + size].ljust(size, b"\0")),
        "misplaced": (start, image.content(rng.randrange(len(image.data) // size))),
    }[kind]
    overwrite(path, place, content)
    return nullcontext()


@pytest.mark.parametrize("seed", range(sized(16, 1_000)))
def test_random_damage_changes_only_listed_keys(utl: Utl, data: Path, seed: int) -> None:
    earlier = (data / DATABASE).read_bytes()
    apply(data, [put(b"key/%03d" % n, b"third") for n in range(seed % 7, 300, 40)])
    append(data, [put(b"tail", b"again"), delete(b"key/100", b"key/110")])
    truth = serve(copy(data, utl.directory / "truth"))
    (utl.directory / "password").write_text(PASSWORD)
    with damage_at_random(data, earlier, random.Random(seed)):
        result = salvage(utl, data, "--root-password-file=password", maintains=True)
    served = result.served
    assert result.differences(truth) <= set(result.fates)
    assert len(result.fates) < 100
    assert served.revision > truth.revision
    assert served.is_auth_enabled
    assert served.v2 == truth.v2
    assert served.leases == truth.leases or "leases is damaged" in result.warnings
    for name, role in served.roles.items():
        assert role == truth.roles.get(name) or not Role.FromString(role).keyPermission
    for name, user in served.users.items():
        assert name == b"root" or user == truth.users.get(name) or not User.FromString(user).roles
