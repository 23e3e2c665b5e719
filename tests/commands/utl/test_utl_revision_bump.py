"""A restore begins above the revisions that watchers have seen."""

import itertools
import json
import shutil
import sys
from contextlib import closing

import pytest

from etcdpy.client import Client
from etcdpy.client.errors import CompactedError
from etcdpy.commands.ctl.main import run_command as etcdpyctl
from etcdpy.commands.utl.main import main as etcdpyutl
from etcdpy.operations.offline import revision_bump
from etcdpy.operations.offline.revision_bump import BUMP_MAX, REVISION_MARGIN
from etcdpy.operations.recover.timelines import Branch, Rival, rivals
from tests.support.backups import sample_snapshot
from tests.support.client import Client as RawClient
from tests.support.server import Server

pytestmark = pytest.mark.land

SEVERAL = "--initial-cluster=default=http://localhost:2380,other=http://localhost:2381"


@pytest.fixture
def file(utl):
    (utl.directory / "file").write_bytes(sample_snapshot())
    return str(utl.directory / "file")


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """Let a second pass between two restores. The real clock might just end the bump's cycle."""
    monkeypatch.setattr(revision_bump, "_clock_ms", itertools.count(0, 1000).__next__)


def revision_of(utl, path):
    return json.loads(utl.run_ok("snapshot", "status", path, "-w", "json"))["revision"]


def database(utl, name):
    return utl.directory / name / "member/snap/db"


@pytest.mark.release
@pytest.mark.parametrize("command", ["snapshot restore", "recover"])
def test_a_watcher_learns_of_each_restore(candidate, utl, command):
    server = Server(candidate, utl.directory)
    peer = f"http://127.0.0.1:{server.peer_port}"
    flags = (f"--data-dir={server.data_directory}", f"--initial-cluster=default={peer}")
    flags += (f"--initial-advertise-peer-urls={peer}",)

    def save_and_write(client, name):
        client.save_snapshot(utl.directory / name)
        return max(client.put("key", "lost").header.revision for _ in range(3))

    with server, Client(server.endpoint, timeout=30) as client:
        client.put("key", "saved")
        seen = save_and_write(client, "0")
    # The same snapshot twice, then one of a restored cluster twice, and then the first again. Only the last
    # restore lowers the revision.
    for number, source in enumerate("00220", 1):
        shutil.rmtree(server.data_directory)
        utl.run_ok(*command.split(), source, *flags)
        with server, Client(server.endpoint, timeout=30) as client:
            assert client.get("key").value == b"saved"
            assert (client.get("key").header.revision > seen) == (number < 5)
            with pytest.raises(CompactedError), client.watch("key", start_revision=seen + 1) as watch:
                next(iter(watch))
            seen = save_and_write(client, str(number))


@pytest.mark.release
@pytest.mark.parametrize(
    ("bump", "flags", "is_cancelled"),
    [((), (), False), (("--bump-revision=0",), (), True), ((), ("--force-new-cluster",), True)],
)
def test_a_near_watch_is_cancelled_only_if_revisions_are_used_again(
    candidate, utl, file, bump, flags, is_cancelled
):
    server = Server(candidate, utl.directory, flags)
    utl.run_ok("snapshot", "restore", file, f"--data-dir={server.data_directory}", *bump)
    with server:
        assert cancels_near_watch(server) == is_cancelled
        if is_cancelled:  # a restart gives up nothing, also with a flag that stays set
            server.stop()
            server.start()
            assert not cancels_near_watch(server)


def cancels_near_watch(server):
    with RawClient(server.endpoint) as client, closing(client.watch_stream()) as stream:
        for watch_id, ahead in enumerate((5, 10**6), 1):
            stream.create(key=b"key", start_revision=client.revision() + ahead, watch_id=watch_id)
            assert stream.wait(lambda count=watch_id: sum(each.created for each in stream.responses) == count)
        assert stream.wait(lambda: 2 in {each.watch_id for each in stream.responses if each.canceled})
        return any(each.canceled and each.watch_id == 1 for each in stream.responses)


@pytest.mark.parametrize("command", ["recover", "salvage"])
def test_a_directory_is_recovered_above_earlier_restores_that_left_no_trace(utl, file, command):
    utl.run_ok("snapshot", "restore", file, "--data-dir=old", "--bump-revision=0")
    utl.run_ok("snapshot", "restore", file, "--data-dir=0")
    for target in "12":
        utl.run_ok(command, "old", f"--data-dir={target}")
    first, second, third = (revision_of(utl, database(utl, name)) for name in "012")
    assert first < second < third


@pytest.mark.release
@pytest.mark.parametrize("command", ["snapshot restore", "recover", "salvage"])
def test_ten_of_the_largest_bumps_fit_31_bits(utl, file, monkeypatch, command):
    monkeypatch.setattr(revision_bump, "_clock_ms", lambda: 18_000 * REVISION_MARGIN - 1)
    utl.run_ok("snapshot", "restore", file, "--data-dir=0", "--bump-revision=0")
    for number in range(10):
        is_file = command == "snapshot restore"
        source = [database(utl, str(number)), "--skip-hash-check"] if is_file else [str(number)]
        utl.run_ok(*command.split(), *source, f"--data-dir={number + 1}")
    revisions = [revision_of(utl, database(utl, str(number))) for number in range(11)]
    assert {later - earlier for earlier, later in itertools.pairwise(revisions)} == {BUMP_MAX - 1}
    assert revisions[-1] < 2**31


def test_a_cluster_with_13_digits_still_rises(utl, file):
    utl.run_ok("snapshot", "restore", file, "--data-dir=0", f"--bump-revision={10**12}", "--mark-compacted")
    utl.run_ok("recover", "0", "--data-dir=1")
    assert revision_of(utl, database(utl, "1")) == revision_of(utl, file) + 10**12 + REVISION_MARGIN


def test_a_recovery_is_above_any_earlier_one_that_has_set_its_source_aside(utl, file):
    utl.run_ok("snapshot", "restore", file, "--data-dir=old", "--bump-revision=0")
    utl.run_ok("recover", "--data-dir=old", "--set-aside")
    (copy,) = (utl.directory / "old").glob("member.before*")
    utl.run_ok("recover", copy, "--data-dir=new")
    assert revision_of(utl, database(utl, "new")) == revision_of(utl, file) + BUMP_MAX + REVISION_MARGIN


@pytest.mark.parametrize("minimum", [5, 10**15])
def test_a_minimum_only_raises_the_revision(utl, file, minimum):
    utl.run_ok("recover", file, "--data-dir=new", f"--min-revision={minimum}")
    default = revision_of(utl, file) + REVISION_MARGIN
    assert revision_of(utl, database(utl, "new")) == max(default, minimum)


def test_a_later_restore_with_lower_revisions_is_a_rival():
    first = Branch("first", 1, revisions=(190_000_000, 190_000_050))
    later = Branch("later", 1, revisions=(110_000_000, 110_000_005))
    bootstrapped = Branch("bootstrapped", 1, revisions=(1, 5))
    assert list(rivals("first", [first, later, bootstrapped])) == [Rival("later")]


@pytest.mark.parametrize("members", [(), (SEVERAL,)])
def test_zero_keeps_the_revision(utl, file, members):
    utl.run_ok("snapshot", "restore", file, "--data-dir=new", "--bump-revision=0", *members)
    assert revision_of(utl, database(utl, "new")) == revision_of(utl, file)


def test_several_members_need_the_flag(utl, file):
    done = utl.run("snapshot", "restore", file, "--data-dir=new", SEVERAL)
    assert (done.code, "needs --bump-revision" in done.error_text) == (128, True)
    assert etcdpyctl(["snapshot", "restore", file, f"--data-dir={utl.directory}/new", SEVERAL]) == 128
    assert not (utl.directory / "new").exists()
    utl.run_ok(
        "snapshot", "restore", file, "--data-dir=new", SEVERAL, "--bump-revision=9", "--mark-compacted"
    )
    assert revision_of(utl, database(utl, "new")) == revision_of(utl, file) + 9


@pytest.mark.parametrize("name", ["etcdutl", "etcdctl"])
def test_a_link_bumps_one_member_and_restores_several_as_etcd_does(utl, file, monkeypatch, capsys, name):
    def restore(target, *flags):
        words = ["snapshot", "restore", file, f"--data-dir={utl.directory / target}", *flags]
        assert (etcdpyctl if name == "etcdctl" else etcdpyutl)(words) == 0
        return revision_of(utl, database(utl, target)) - revision_of(utl, file)

    monkeypatch.setattr(sys, "argv", [f"/usr/local/bin/{name}"])
    assert restore("one") >= REVISION_MARGIN
    assert restore("several", SEVERAL) == 0
    assert "watchers would miss writes" in capsys.readouterr().err
