"""`etcdpyutl recover` with the archive of a real member: bases for another source's log, and timelines."""

import json
import os
import shlex
import shutil
from contextlib import contextmanager
from datetime import UTC, datetime
from unittest.mock import patch

import pytest

from etcdpy.client import Client
from etcdpy.commands.ctl.backup import MAKE_BASE
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.archiver.copies import PAUSED
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.store import open_store
from etcdpy.operations.offline.backup_file import open_backup
from etcdpy.operations.recover import directory
from etcdpy.operations.recover.timelines import Branch, Rival, rivals
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import User
from etcdpy.proto.backup_pb2 import MakeBaseRequest
from etcdpy.storage.backend import Bucket
from tests.commands.utl import salvaging
from tests.commands.utl.outages import recover, stored_keys
from tests.commands.utl.salvaging import DATABASE, append, copy, put, put_v2, request
from tests.support.server import Server
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


class Machine:
    """A single member with an archive. Each value equals its key."""

    def __init__(self, kind, utl):
        self.utl = utl
        self.server = Server(kind, utl.directory)
        self.data = self.server.data_directory
        self.archive = utl.directory / "archive"
        self.archive.mkdir()
        self.url = self.archive.as_uri()

    def timelines(self):
        return Catalog(Archive(open_store(self.url))).timelines

    @contextmanager
    def running(self, *flags, timelines):
        """Yield a client once the archive has this many timelines. A clean stop archives all writes."""
        self.server.flags = (
            "--unsafe-no-fsync",
            f"--backup-url={self.url}",
            "--backup-interval=100ms",
            "--refuse-empty-bootstrap=false",
            *flags,
        )
        self.server.start()
        try:
            eventually(lambda: sum(bool(timeline.bases) for timeline in self.timelines()) == timelines)
            with Client(self.server.endpoint, timeout=30) as client:
                yield client
        finally:
            self.server.stop()

    def write(self, *keys, flags=(), timelines):
        with self.running(*flags, timelines=timelines) as client:
            for key in keys:
                client.put(key, key)

    def save(self, name):
        return copy(self.data, self.utl.directory / name)

    def use(self, saved):
        shutil.rmtree(self.data)
        if saved is not None:
            copy(saved, self.data)

    def in_place(self, *words):
        words = ("recover", *words, f"--data-dir={self.data}", "--in-place", "-w", "json")
        return json.loads(self.utl.run_ok(*words))


@pytest.fixture
def machine(candidate, utl):
    """It has written `a`. `early` is a copy of its data, and `snapshot` a snapshot."""
    machine = Machine(candidate, utl)
    with machine.running(timelines=1) as client:
        client.put("a", "a")
        client.save_snapshot(utl.directory / "snapshot")
    machine.early = machine.save("early")
    return machine


@pytest.mark.release
def test_the_log_of_a_corrupt_database_continues_any_kind_of_base(machine, utl):
    machine.write("b", flags=["--snapshot-count=1"], timelines=1)
    append(machine.data, [put(b"c", b"c"), put_v2("/old", "value"), *salvaging.accounts()])
    damaged = machine.save("damaged")
    truth = salvaging.serve(machine.data).content()
    with patch.object(directory, "salvaged_data", side_effect=AssertionError("nothing needs a salvage")):
        assert recover(utl, damaged).fields["report"]["totalKeys"] == 3
        os.truncate(damaged / DATABASE, 8192)
        for base in (machine.url, "early", "snapshot"):
            assert recover(utl, damaged, base).fields["base"] == base
            assert salvaging.serve(utl.directory / "new").content() == truth


@pytest.mark.release
def test_the_log_of_an_archive_without_a_base_continues_a_directory(machine, utl):
    machine.write("b", timelines=1)
    for file in machine.archive.glob("*/base/*-*"):
        file.write_bytes(bytes(file.stat().st_size))
    result = recover(utl, "early", machine.url)
    assert (result.fields["base"], result.keys) == ("early", {b"a", b"b"})


@pytest.mark.release
def test_a_snapshot_of_another_cluster_with_the_same_ids_is_no_base(machine, utl):
    machine.use(None)
    machine.write("x", "y", timelines=2)
    (machine.data / DATABASE).unlink()
    assert recover(utl, machine.data, "snapshot").fields["code"] == "damaged"


@pytest.mark.release
def test_alarms_and_a_new_password_do_not_depend_on_the_kind_of_source(machine, utl):
    alarms = [pb.AlarmRequest(action="ACTIVATE", memberID=7, alarm=kind) for kind in ("NOSPACE", "CORRUPT")]
    append(machine.data, [request("alarm", alarm) for alarm in alarms])
    with machine.running("--auto-maintenance=false", timelines=1) as client:
        client.save_snapshot(utl.directory / "alarmed")
    salvaging.zero_pages(machine.save("damaged"), "index")
    (utl.directory / "password").write_text("new")
    for source in (machine.data, "damaged", machine.url, "alarmed"):
        warnings = recover(utl, source, "--root-password-file=password").fields["report"]["warnings"]
        assert [text.split()[1] for text in warnings if " alarm " in text] == ["NOSPACE", "CORRUPT"]
        with open_backup(utl.directory / "new" / DATABASE) as contents:
            left = [pb.AlarmMember.FromString(key).alarm for key, _ in contents.items(Bucket.ALARM)]
            assert left == [pb.CORRUPT]
            assert User.FromString(dict(contents.items(Bucket.AUTH_USERS))[b"root"]).password


@pytest.mark.release
@pytest.mark.parametrize("lost", ["key", "role"])
def test_writes_that_forcing_has_lost_are_not_given_up_in_silence(machine, utl, lost):
    with machine.running(timelines=1) as client:
        client.put("b", "b") if lost == "key" else client.role_add("role")
    machine.use(machine.early)
    machine.write(flags=["--force-new-cluster"], timelines=2)
    for words in ([machine.url], [machine.url, "--timeline=latest"], [machine.data, machine.url]):
        fields = recover(utl, *words).fields
        assert fields["recommended"] == f"{machine.url} --timeline={machine.timelines()[0].id}"
    utl.run_ok(*shlex.split(fields["commands"][fields["recommended"]])[1:])
    served = salvaging.serve(utl.directory / "new")
    assert b"b" in served.keys or b"role" in served.roles
    if lost == "key":
        forced = f"--timeline={machine.timelines()[1].id}"
        assert "has writes that this one" in utl.run_ok("backup", "restore", machine.url, forced)


@pytest.mark.release
def test_forcing_that_has_lost_nothing_needs_no_choice_beside_the_forced_directory(machine, utl):
    machine.write("b", flags=["--force-new-cluster"], timelines=2)
    assert recover(utl, machine.data, machine.url).keys == {b"a", b"b"}
    assert recover(utl, machine.url).fields["code"] == "timeline"  # a drill may have forced a copy


@pytest.mark.release
@pytest.mark.parametrize("place", ["nowhere", "log", "base"])
def test_a_stale_directory_does_not_win_over_a_descendant_with_writes(machine, utl, place):
    machine.in_place(machine.data)
    if place == "base":
        machine.write("b", flags=["--backup-url=none"], timelines=1)
    machine.write(*["b"] * (place == "log"), timelines=2)
    fields = recover(utl, "early", machine.url).fields
    assert fields["code"] == ("newest" if place == "nowhere" else "timeline")
    assert fields["left_out_timelines"] == {machine.url: [machine.timelines()[1].id]}


@pytest.mark.release
def test_the_timeline_of_an_empty_cluster_is_left_out(machine, utl):
    machine.use(None)
    machine.write(timelines=2)
    assert recover(utl, machine.url).keys == {b"a"}
    assert recover(utl, "early", machine.url, "--timeline=latest").keys == {b"a"}
    assert recover(utl, machine.data, machine.url).fields["recommended"] == machine.url
    machine.write("b", timelines=2)
    assert recover(utl, "early", machine.url).keys == {b"a"}
    assert recover(utl, machine.url).fields["code"] == "timeline"
    assert recover(utl, machine.data, machine.url).fields["code"] == "timeline"
    assert recover(utl, "early", machine.url, "--timeline=latest").fields["code"] == "timeline"


@pytest.mark.release
def test_a_cluster_from_a_snapshot_uses_its_own_timeline(machine, utl):
    assert "--backup-url is not among the sources" in machine.in_place("snapshot")["warnings"][-1]
    machine.write("b", timelines=2)
    assert recover(utl, machine.data, machine.url, "--timeline=latest").keys == {b"a", b"b"}
    assert recover(utl, "early", machine.url).fields["code"] == "timeline"
    machine.in_place(machine.url)
    assert stored_keys(machine.data / DATABASE) == {b"a", b"b"}


@pytest.mark.release
def test_writes_of_a_forced_member_before_its_timeline_count(machine, utl):
    machine.write("b", "c", "d", timelines=1)
    machine.save("other")
    machine.use(machine.early)
    machine.write("x", flags=["--force-new-cluster", "--backup-url=none"], timelines=1)
    machine.write(timelines=2)
    for source in ("other", machine.data):
        fields = recover(utl, source, machine.url).fields
        assert (fields["code"], fields["recommended"]) == ("timeline", None)


@pytest.mark.release
def test_a_moment_selects_its_timeline_and_later_clusters_are_fenced(machine, utl):
    machine.write("b", "c", timelines=1)
    between = datetime.now(UTC).isoformat()
    result = machine.in_place(machine.url, "--revision=3")
    machine.write("d", timelines=2)
    parent, child = machine.timelines()
    assert child.timeline.parent_index < parent.newest().index
    assert recover(utl, machine.url, f"--time={between}").keys == {b"a", b"b", b"c"}
    assert recover(utl, machine.url, "--time=0s").keys == {b"a", b"b", b"d"}
    assert (
        "no timeline has that moment" in utl.run("recover", machine.url, "--revision=9", "--dry-run").errors
    )
    machine.use(None)
    result = machine.in_place(machine.url, "--revision=2", f"--initial-cluster=new={result['peer_urls'][0]}")
    assert stored_keys(machine.data / DATABASE) == {b"a"}
    assert len(result["fenced_members"]) == 2


def restore_copy(machine, *words):
    """Restore into the directory of a second server, which has other ports and the same `--backup-url`."""
    other = Server(machine.server.kind, machine.utl.directory / "copy", machine.server.flags)
    peer = f"http://127.0.0.1:{other.peer_port}"
    flags = ["--name=default", f"--initial-cluster=default={peer}", f"--initial-advertise-peer-urls={peer}"]
    other.directory.mkdir()
    machine.utl.run_ok(*words, f"--data-dir={other.data_directory}", *flags)
    return other


@pytest.mark.parametrize(
    ("command", "source"),
    [
        (["recover"], ""),
        pytest.param(["backup", "restore"], "", marks=pytest.mark.release),
        pytest.param(["recover"], "snapshot", marks=pytest.mark.release),
        pytest.param(["salvage"], "early", marks=pytest.mark.release),
    ],
)
def test_a_copy_beside_its_running_source_uploads_nothing(machine, utl, command, source):
    with machine.running(timelines=1):
        drill = restore_copy(machine, *command, source or machine.url)
        with drill:
            eventually(lambda: PAUSED in drill.log)
            drill.stop()
    with drill, Client(drill.endpoint, timeout=30) as client:  # also once the source is down
        client.put("b", "b")
        eventually(lambda: PAUSED in drill.log)
    assert len(machine.timelines()) == 1
    assert recover(utl, machine.url).keys == {b"a"}


@pytest.mark.release
def test_a_copy_that_uploads_on_request_is_recovered_only_by_choice(machine, utl):
    drill = restore_copy(machine, "recover", machine.url)
    machine.write("b", timelines=1)  # the copy cannot reach its source, but finds this write
    with drill, Client(drill.endpoint, timeout=30) as client:
        client.put("c", "c")
        eventually(lambda: PAUSED in drill.log)
        client.call(MAKE_BASE, MakeBaseRequest())
    for words in ([], ["--timeline=latest"], ["--time=0s"]):
        assert recover(utl, machine.url, *words).fields["code"] == "timeline"
    assert "may be a drill's" in utl.run("backup", "export", machine.url, "file", "--timeline=latest").errors
    assert recover(utl, machine.url, f"--timeline={machine.timelines()[0].id}").keys == {b"a", b"b"}


@pytest.mark.release
def test_a_restore_at_new_addresses_backs_up_but_is_recovered_only_by_choice(machine, utl):
    """It may be the successor, or a drill that cannot reach its idle source."""
    with machine.running(timelines=1):
        moved = restore_copy(machine, "recover", machine.url)
    machine.server = moved
    machine.write("b", timelines=2)
    for words in ([], ["--timeline=latest"], ["--time=0s"]):
        fields = recover(utl, machine.url, *words).fields
        assert (fields["code"], fields["recommended"]) == ("timeline", None)
    for timeline, keys in zip(machine.timelines(), ({b"a"}, {b"a", b"b"}), strict=True):
        assert recover(utl, machine.url, f"--timeline={timeline.id}").keys == keys
    assert recover(utl, moved.data_directory, machine.url).keys == {b"a", b"b"}


@pytest.mark.release
def test_a_timeline_without_files_has_not_grown_since_a_recovery(machine):
    for folder in list(machine.archive.glob("*/*/")):
        shutil.rmtree(folder)
    machine.server = restore_copy(machine, "recover", "early", machine.url, "--choose=early")
    with machine.server:
        eventually(lambda: PAUSED in machine.server.log or len(machine.timelines()) == 2)
        assert PAUSED not in machine.server.log


@pytest.mark.parametrize(
    "form",
    [
        "recover",
        *(pytest.param(form, marks=pytest.mark.release) for form in ("restore", "salvage", "snapshot")),
    ],
)
def test_a_restore_at_the_same_peer_url_backs_up_but_is_recovered_only_by_choice(machine, utl, form):
    """It may be the successor, or a drill on another network."""
    peer = f"http://127.0.0.1:{machine.server.peer_port}"
    words = {
        "recover": ["recover", machine.url],
        "restore": ["backup", "restore", machine.url],
        "salvage": ["salvage", "early"],
        "snapshot": ["snapshot", "restore", "snapshot"],
    }[form]
    flags = [f"--initial-cluster=default={peer}", f"--initial-advertise-peer-urls={peer}"]
    utl.run_ok(*words, "--data-dir=drill", *flags)
    machine.use(utl.directory / "drill")
    machine.write("b", timelines=2)
    for words in ([], ["--timeline=latest"], ["--time=0s"]):
        assert recover(utl, machine.url, *words).fields["code"] == "timeline"
    assert recover(utl, machine.url, f"--timeline={machine.timelines()[0].id}").keys == {b"a"}
    assert recover(utl, machine.data, machine.url).keys == {b"a", b"b"}


def test_a_recovery_in_place_continues_its_timeline_without_a_question(machine, utl):
    machine.in_place(machine.url)
    machine.write("b", timelines=2)
    for words in ([], ["--time=0s"]):
        assert recover(utl, machine.url, *words).keys == {b"a", b"b"}


@pytest.mark.release
def test_a_drill_that_is_repeated_in_place_is_still_a_copy(machine, utl):
    drill = restore_copy(machine, "snapshot", "restore", "snapshot")
    machine.server = drill
    machine.data = drill.data_directory
    assert machine.in_place(machine.url)["copies"] == [machine.url]
    machine.write("b", timelines=2)
    assert recover(utl, machine.url).fields["code"] == "timeline"


def test_rivals_reach_through_forcing_but_not_through_a_restore():
    branches = [
        Branch("before the restore", 1),
        Branch("restored", 2, "before the restore", 3),
        Branch("forced", 2, "restored", 5),
        Branch("forced elsewhere", 2, "restored", 6),
        Branch("chosen", 2, "forced", 9),
        Branch("child", 3, "chosen", 11),
        Branch("grandchild", 4, "child", 4),
    ]
    others = map(Rival, ["forced elsewhere", "child", "grandchild"])
    assert set(rivals("chosen", branches)) == {Rival("forced", 9), Rival("restored", 5), *others}
