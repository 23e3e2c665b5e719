"""`etcdpyutl recover --in-place` on a stopped member: its guards, crashes, full disks, and going back."""

import errno
import json
import os
import shlex
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack
from unittest.mock import patch

import pytest

from etcdpy.operations.backup.store import open_store
from etcdpy.operations.fencing.files import (
    SetAside,
    is_set_aside,
    read_exemptions,
    read_notes,
    read_set_aside,
    write_set_aside,
)
from etcdpy.operations.fencing.records import History, LogTail
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.backup_file import open_backup
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.new_member import write_new_member
from etcdpy.operations.offline.revision_bump import REVISION_MARGIN
from etcdpy.operations.offline.stopped_member import read_member
from etcdpy.operations.recover import recovery
from etcdpy.operations.recover.old_members import OldMembers, check_voters_stopped
from etcdpy.operations.recover.report import RecoveryReport
from etcdpy.operations.recover.scope import REQUEST_IDS_MAX
from etcdpy.operations.recover.snapshot import SnapshotSource
from etcdpy.proto.etcdserver_pb2 import Metadata
from etcdpy.proto.raft_pb2 import ConfChange, ConfChangeRemoveNode
from etcdpy.proto.rpc_pb2 import PutRequest
from etcdpy.raft.messages import Entry, EntryType
from etcdpy.server.apply.requests import encode_request
from etcdpy.server.member.stored_id import encode_id
from etcdpy.server.startup.bootstrap import DataDirectoryError, check_is_usable, lock_data_directory
from etcdpy.state.cluster.member import MemberRecord
from etcdpy.storage import wal
from etcdpy.storage.backend import Backend, Bucket
from etcdpy.testing.ports import free_ports
from tests.commands.utl import salvaging
from tests.commands.utl.conftest import Utl, our_environment
from tests.commands.utl.in_place_checks import IN_PLACE, Volumes, check_crashes, check_full_disks, files_of
from tests.commands.utl.outages import describe, digest_of_files, stored_keys
from tests.commands.utl.salvaging import DATABASE, append, copy, put, segment
from tests.operations.backup import archives
from tests.support.backups import sample_snapshot
from tests.support.small_disk import NAMESPACE

pytestmark = pytest.mark.land

BILLION = 10**9
# For a snapshot, the default depends on the clock.
BUMP = f"--bump-revision={BILLION}"
NEW_MEMBER = ("--name=new", "--initial-advertise-peer-urls=http://127.0.0.1:1")


@pytest.fixture(scope="module")
def ports():
    return free_ports(2)


@pytest.fixture(scope="module")
def original(tmp_path_factory, ports):
    """A directory with the snapshot `file`, and `data` of one of two members. Only its log has `last`."""
    utl = Utl(tmp_path_factory.mktemp("original"))
    (utl.directory / "file").write_bytes(sample_snapshot())
    own, other = (f"http://127.0.0.1:{port}" for port in ports)
    flags = ("--name=m1", f"--initial-advertise-peer-urls={own}", f"--initial-cluster=m1={own},m2={other}")
    utl.run_ok("snapshot", "restore", "file", "--data-dir=data", "--bump-revision=0", *flags)
    append(utl.directory / "data", [put(b"last", b"last")])
    os.truncate(segment(utl.directory / "data"), 1 << 12)
    return utl.directory


@pytest.fixture
def data(original, utl):
    shutil.copy(original / "file", utl.directory)
    return copy(original / "data", utl.directory / "data")


def in_place(utl, *words):
    return json.loads(utl.run_ok("recover", *words, *IN_PLACE, "-w", "json"))


def refusal(utl, *words):
    """Return the error of a command that must fail, and change nothing but the lock file."""

    def state():
        return {
            path: digest for path, digest in digest_of_files(utl.directory).items() if path.name != "lock"
        }

    before = state()
    done = utl.run("recover", *IN_PLACE, *words)
    assert done.code
    assert state() == before
    return done.errors


def removed_ids(data):
    with open_backup(data / DATABASE) as contents:
        return sorted(key.decode() for key, _ in contents.items(Bucket.MEMBERS_REMOVED))


def test_the_member_keeps_its_name_and_fences_the_old_ids_but_a_drill_does_not(utl, data, ports):
    utl.run_ok("recover", "data", "--data-dir=drill")
    assert removed_ids(utl.directory / "drill") == []
    result = in_place(utl, "data")
    assert (result["name"], result["peer_urls"]) == ("m1", [f"http://127.0.0.1:{ports[0]}"])
    assert removed_ids(data) == result["sources"][0]["members"] == result["fenced_members"]
    assert len(result["fenced_members"]) == 2
    assert result["warnings"] == []
    assert b"last" in salvaging.serve(data).keys


def record_of(data):
    return read_notes(data / "member/wal", int(cluster_of(data), 16)).record


@pytest.mark.release
@pytest.mark.parametrize("place", ["own copy", "own, set aside", "copy of another", "described copy"])
def test_a_cluster_that_the_host_has_left_is_not_named(utl, data, place):
    own = int(cluster_of(data), 16)
    left = utl.directory / "left"
    utl.run_ok("snapshot", "restore", "file", "--data-dir=left", "--bump-revision=0")
    other = copy(data, utl.directory / "other")
    words = ["data"]
    if place == "own, set aside":
        shutil.rmtree(data)
        left.rename(data)
        utl.run_ok("recover", "--data-dir=data", "--set-aside")
        words = ["other", "--name=m1"]
    elif place == "own copy":
        (left / "member").rename(data / "member.before-1")
    else:
        shutil.rmtree(other / "member")
        (left / "member").rename(other / "member.before-1")
        words.append(
            f"--other-member={describe(utl, other, 'other.json') if 'described' in place else other}"
        )
    result = in_place(utl, *words)
    assert (record_of(data).cluster_ids, result["copies"]) == ({own}, [])
    assert "http://localhost:2380" not in record_of(data).peer_urls


@pytest.mark.release
@pytest.mark.parametrize("is_source", [False, True])
def test_the_cluster_of_a_removed_member_is_named_only_if_its_data_is_a_source(utl, data, is_source):
    identity = read_member(resolve_layout(str(data), "")).identity
    removal = ConfChange(id=1, type=ConfChangeRemoveNode, node_id=identity.member_id)
    append(data, [removal.SerializeToString()], kind=EntryType.CONF_CHANGE)
    result = in_place(utl, "data" if is_source else "file", *NEW_MEMBER)
    assert result["replaces"] == (["data"] if is_source else [])


def test_skip_peer_check_leaves_a_record_that_only_reports_and_a_later_recovery_keeps_it_so(utl, data):
    production = int(cluster_of(data), 16)
    result = in_place(utl, "data", "--skip-peer-check")
    assert (record_of(data).cluster_ids, record_of(data).only_reports) == ({production}, True)
    assert (result["fenced_members"], "does not fence them" in result["next_steps"][0]) == ([], True)
    in_place(utl, "data")
    assert record_of(data).in_force.cluster_ids == {int(result["cluster_id"], 16)}


def test_each_attempt_begins_above_all_old_data_and_fences_that_which_was_in_use(utl, data):
    first = in_place(utl, "file", BUMP)
    assert "data may be ahead of the choice" in first["warnings"][0]
    assert b"last" not in stored_keys(data / DATABASE), "the directory is a source only if it is listed"
    second = in_place(utl, "file", BUMP)
    assert "data is ahead of the choice" in second["warnings"][0]
    (data / "member").rename(data / "member.before")
    third = in_place(utl, "file", BUMP)
    assert any("member.before is ahead of the choice" in warning for warning in third["warnings"])
    assert [result["new_revision"] // BILLION for result in (first, second, third)] == [1, 2, 3]
    assert [len(result["fenced_members"]) for result in (first, second, third)] == [2, 3, 0]
    assert third["name"] == "m1"
    (data / "member.before/snap/db").write_bytes(b"damage")
    assert "member.before cannot be read" in in_place(utl, "file")["warnings"][-1]


def test_the_unknown_revision_of_a_copy_is_reported_unless_it_shares_the_chosen_history(utl, data):
    kept = copy(data / "member", data / "member.before")
    (kept / "snap/db").unlink()
    for member in (data / "member", kept):
        (member / "wal/history").write_bytes(encode_id(1))
    assert in_place(utl, "data", "--dry-run")["warnings"] == []
    in_place(utl, "data")
    (data / "member/wal/history").write_bytes(encode_id(2))
    assert "member.before cannot be read" in in_place(utl, "data", "--dry-run")["warnings"][0]
    (kept / "snap/db").mkdir()  # unlike a missing permission, this stops root too
    assert "member.before cannot be read" in in_place(utl, "data", "--dry-run")["warnings"][0]


def test_the_data_of_etcd_counts_too(utl, data):
    in_place(utl, "data", BUMP)
    utl.run_ok("export", "--from=data", "--data-dir=of-etcd")
    shutil.rmtree(data)
    (utl.directory / "of-etcd").rename(data)
    result = in_place(utl, "file", BUMP)
    assert (result["name"], result["new_revision"] // BILLION, len(result["fenced_members"])) == ("m1", 2, 3)
    assert result["warnings"][0].startswith("data is ahead of the choice")


def test_another_directory_names_a_member_that_knows_only_its_id(utl, data):
    copy(data, utl.directory / "other")
    for path in (data / "member/snap").iterdir():
        path.unlink()
    salvaging.replace_in(segment(data), b'"m1"', bytes(4))
    assert "does not name its member" in refusal(utl, "file")
    assert in_place(utl, "other")["name"] == "m1"


def test_a_running_member_is_refused(utl, data, ports):
    lock = lock_data_directory(resolve_layout(str(data), ""))
    assert "stop the member first" in refusal(utl, "file", "--timeout=10ms")
    os.close(lock)
    with socket.create_server(("127.0.0.1", ports[1])):
        assert f"still running at http://127.0.0.1:{ports[1]}," in refusal(utl, "file")
        assert "still running" in refusal(utl, "--go-back=member.before")
        data.rename(utl.directory / "other")
        data.mkdir()
        assert "still running" in refusal(utl, "other", "--name=m1")
        by_name = ("--name=new", f"--initial-advertise-peer-urls=http://localhost:{ports[0]}")
        assert "still running" in refusal(utl, "other", *by_name, "--dry-run")
        clone = in_place(utl, "other", *NEW_MEMBER)
        assert (clone["fenced_members"], "It is not fenced" in clone["warnings"][0]) == ([], True)
        assert in_place(utl, "other", "--name=m1", "--skip-peer-check")["name"] == "m1"


def test_a_recovery_from_only_a_snapshot_notes_whom_it_fences(utl, data):
    members = OldMembers({7}, {7: ("http://127.0.0.1:1",)})
    shutil.rmtree(data / "member")
    with patch.object(SnapshotSource, "read_members", lambda *_: members):
        result = in_place(utl, "file", *NEW_MEMBER, "--new-disk")
    (mark,) = read_notes(data / "member/wal", int(result["cluster_id"], 16)).record.snapshots
    assert mark.next_revision == result["new_revision"]


@pytest.mark.parametrize("is_undo", [False, True])
def test_going_back_exempts_from_successors_but_the_undo_of_setting_aside_does_not(utl, data, is_undo):
    if is_undo:
        utl.run_ok("recover", "--data-dir=data", "--set-aside")
    else:
        in_place(utl, "data")
    in_place(utl, f"--go-back={next(data.glob('member.before*')).name}")
    exemptions = read_exemptions(data / "member/wal")
    assert (exemptions.is_overruling, bool(exemptions.overruled)) == (not is_undo, not is_undo)


def test_a_voter_whose_client_port_does_not_respond_may_have_data(monkeypatch):
    def dial(_host, port, _timeout_s):
        if port == 2379:
            raise TimeoutError
        return socket.socket()

    monkeypatch.setattr("etcdpy.api.peer.addresses.dial_blocking", dial)
    members = OldMembers()
    members.add_members([MemberRecord(7, ("http://127.0.0.1:2380",), client_urls=("http://127.0.0.1:2379",))])
    with pytest.raises(CommandError, match="still running"):
        check_voters_stopped([members])


def test_only_a_voter_that_may_have_data_stops_a_recovery(ports):
    peer_url, client_url = (f"http://127.0.0.1:{port}" for port in ports)

    def is_refused(*, entries=(), **fields):
        members = OldMembers()
        members.add_members([MemberRecord(7, (peer_url,), **fields)])
        members.add_entries(entries)
        try:
            check_voters_stopped([members])
        except CommandError:
            return True
        return False

    promotion = ConfChange(node_id=7, context=b'{"id":7,"isPromote":true}').SerializeToString()
    with socket.create_server(("127.0.0.1", ports[0])):
        assert is_refused()
        assert not is_refused(is_learner=True)
        assert is_refused(is_learner=True, entries=[Entry(1, 1, EntryType.CONF_CHANGE, promotion)])
        assert not is_refused(client_urls=(client_url,))
        with socket.create_server(("127.0.0.1", ports[1])):
            assert is_refused(client_urls=(client_url,))


def test_a_member_that_starts_during_the_recovery_is_refused(utl, data, ports):
    with ExitStack() as stack:

        def write_and_listen(*arguments):
            write_new_member(*arguments)
            stack.enter_context(socket.create_server(("127.0.0.1", ports[1])))

        with patch.object(recovery, "write_new_member", write_and_listen):
            assert "still running" in refusal(utl, "file")


def test_a_recovery_at_another_address_is_a_copy_although_the_cluster_is_silent(utl, data):
    data.rename(utl.directory / "production")
    result = in_place(utl, "production", *NEW_MEMBER)
    assert (result["replaces"], result["copies"], result["fenced_members"]) == ([], ["production"], [])
    assert not (data / "member/wal/recovery").exists()
    assert "does not fence them" in result["next_steps"][0]
    output = utl.run_ok("recover", "production", *IN_PLACE, "--skip-peer-check")
    assert "replaces the cluster of data." in output
    assert "only a copy of production" in output
    assert set(removed_ids(data)).isdisjoint(result["sources"][0]["members"])


@pytest.mark.parametrize(("count", "end"), [(4, "c and of d."), (5, "c, and of 2 more copies and sources.")])
def test_a_long_list_of_replaced_data_is_cut_short(capsys, count, end):
    RecoveryReport(is_json=False).show_scope("abcde"[:count], [], fences=True)
    assert capsys.readouterr().out == f"This recovery replaces the cluster of a and of b and of {end}\n"


def test_for_a_script_the_report_has_its_way_back_instead_of_manual_steps(utl, data):
    original = cluster_of(data)
    script = ("--script=recover.sh", "--resume-command=recover.sh --resume")
    output = utl.run_ok("recover", "data", *IN_PLACE, *script)
    assert f": recover.sh --go-back={original}\n" in output
    assert "Next steps" not in output
    assert "--join" not in utl.run_ok("recover", "--data-dir=data", "--set-aside", *script)


def cluster_of(data):
    return f"{read_member(resolve_layout(str(data), '')).identity.cluster_id:x}"


def test_going_back_by_id_skips_an_attempt_and_can_be_repeated(utl, data):
    original = cluster_of(data)
    attempt = in_place(utl, "file")["cluster_id"]
    (data / "member/wal/fenced").write_text('{"gave_way_to": "cluster 1", "left_out": 0}')
    steps = in_place(utl, "file")["steps_back"]
    assert steps[1].endswith(f"--go-back={original}")
    assert f"--go-back={attempt} for cluster" in steps[-1]
    for kept in (1, 0):
        result = in_place(utl, f"--go-back={original.upper()}")
        assert (result["cluster_id"], len(result["previous_data"])) == (original, kept)
        assert result["revision"] < REVISION_MARGIN
        assert cluster_of(data) == original
    assert f"has cluster {attempt} at revision" in utl.run_ok("recover", *IN_PLACE, f"--go-back={attempt}")
    assert not (data / "member/wal/fenced").exists()


def test_one_command_takes_several_members_back(utl, data):
    original = cluster_of(data)
    other = copy(data, utl.directory / "other")
    in_place(utl, "file", "--other-member=other")
    assert is_set_aside(resolve_layout(str(other), ""))
    in_place(utl, f"--go-back={original}", "--other-member=other")
    assert [cluster_of(data), cluster_of(other)] == [original, original]


def test_a_dry_run_needs_a_source_and_leaves_out_a_member_that_was_set_aside_without_data(utl, data):
    assert "requires sources" in utl.run("recover", "--dry-run").errors
    (utl.directory / "empty").mkdir()
    utl.run_ok("recover", "--data-dir=empty", "--set-aside")
    sources = in_place(utl, "data", "empty", "--dry-run")["sources"]
    assert len(sources) == 1


@pytest.mark.release
def test_going_back_lists_several_copies_of_a_cluster_and_changes_nothing_for_a_wrong_id(utl, data):
    original = cluster_of(data)
    longer = copy(data / "member", data / "member.before-1")
    assert "use --set-aside" in refusal(utl, "--go-back=abc")
    data_of_copy = utl.directory / "longer"
    data_of_copy.mkdir()
    longer.rename(data_of_copy / "member")
    append(data_of_copy, [put(b"later", b"")])
    (data_of_copy / "member").rename(longer)
    assert "several copies" in refusal(utl, f"--go-back={original}")
    steps = in_place(utl, "file")["steps_back"]
    assert "--go-back=member.before-" in steps[1]
    assert steps[2].endswith(f"For the other members, write --go-back={original}.")
    assert refusal(utl, f"--go-back={original}").count(f": cluster {original} at revision") == 2


@pytest.mark.release
@pytest.mark.parametrize("wal_dir", ["", "log"])
def test_a_crash_while_setting_aside_leaves_the_data_or_the_mark(tmp_path, original, wal_dir):
    volumes = Volumes(tmp_path, original, wal_dir)
    _, images = volumes.crashes("--set-aside")
    for image in images:
        volumes.load(image)
        assert volumes.files() == volumes.old_files or is_set_aside(volumes.layout)
        volumes.utl.run_ok("recover", *volumes.flags, "--set-aside")
        check_is_usable(volumes.layout)
        assert volumes.files() == {}
        assert files_of(*tmp_path.rglob("member.before-*/*")) == volumes.old_files
        assert read_set_aside(volumes.layout).tail.writes


def test_setting_aside_replaces_the_mark_of_earlier_data(utl, data):
    layout = resolve_layout(str(data), "")
    write_set_aside(layout, SetAside(LogTail(History(0)), "member.before-0"))
    utl.run_ok("recover", "--data-dir=data", "--set-aside")
    assert read_set_aside(layout).tail.writes


@pytest.mark.parametrize("has_written", [False, True])
def test_the_mark_of_a_recovery_has_the_logs_of_its_sources_until_a_client_writes(utl, data, has_written):
    in_place(utl, "data")
    logs = record_of(data).logs
    assert logs
    if has_written:
        append(data, [put(b"new", b"")])
    utl.run_ok("recover", "--data-dir=data", "--set-aside")
    assert read_set_aside(resolve_layout(str(data), "")).source_logs == (() if has_written else logs)


def test_setting_aside_says_what_it_has_set_aside(utl, data):
    cluster = cluster_of(data)
    keys = (
        len(salvaging.serve(salvaging.copy(data, utl.directory / "forced"), force_new_cluster=True).keys) - 1
    )
    output = utl.run_ok("recover", "--data-dir=data", "--set-aside")
    assert f"Set aside cluster {cluster} at revision up to " in output
    assert f"with {keys} keys at its last flush." in output


@pytest.mark.parametrize(
    "words",
    [
        ["--data-dir={}", "--set-aside"],
        ["--data-dir={}", "--wal-dir=data/member/wal", "--set-aside"],
        ["--data-dir={}", "--dry-run"],
        ["data", *IN_PLACE, "--other-member={}"],
    ],
    ids=["set-aside", "with the real log", "description", "other-member"],
)
@pytest.mark.parametrize("path", ["dtaa", "unrelated"])
def test_a_mistyped_directory_is_an_error_unless_the_disk_is_new(utl, data, words, path):
    (utl.directory / "unrelated").mkdir()
    (utl.directory / "unrelated/notes.txt").touch()
    words = [word.format(path) for word in words]
    before = digest_of_files(utl.directory)
    done = utl.run("recover", *words)
    assert (done.code != 0, f"{path} " in done.errors, "--new-disk" in done.errors) == (True, True, True)
    assert digest_of_files(utl.directory) == before
    utl.run_ok("recover", *words, "--new-disk")


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["--set-aside", "--resume-command=its Job, again"], "Check the path"),
        (["--dry-run"], "Check the path"),
        (["--in-place", "--go-back=abc"], "Check the path"),
        (["--in-place", "--go-back=abc", "--new-disk"], "must name a copy"),
        (["--in-place", "data"], "does not name its member"),
    ],
)
def test_a_mistyped_directory_is_not_created_for_a_script_or_by_a_failure(
    utl, data, monkeypatch, words, text
):
    monkeypatch.setenv("ETCD_DATA_DIR", "mis/typed")
    assert text in utl.run("recover", "--data-dir=mis/typed", *words).errors
    assert not (utl.directory / "mis").exists()


def test_an_empty_volume_stays_one_after_a_script_was_killed(utl):
    (utl.directory / "empty").mkdir()
    (utl.directory / "empty/resume-command").write_text("sh restore.sh")
    utl.run_ok("recover", "--data-dir=empty", "--set-aside")


@pytest.mark.release
@pytest.mark.parametrize("source", ["file", "other"])
def test_after_going_back_the_rejected_cluster_is_a_question(utl, data, source):
    original = cluster_of(data)
    data.rename(utl.directory / "other")
    data.mkdir()
    members = ("--other-member=other", "--initial-cluster=m1=http://127.0.0.1:1")
    rejected = in_place(utl, source, *members)["cluster_id"]
    assert rejected in in_place(utl, f"--go-back={original}", members[0])["warnings"][0]
    for sources, recommended in ((["data", "other"], "other"), (["data"], None)):
        done = utl.run("recover", *sources, *IN_PLACE, *members, "-w", "json")
        assert (done.code, json.loads(done.output)["recommended"]) == (1, recommended)
    assert "a cluster that --go-back has set aside" in json.loads(done.output)["reason"]
    url = (utl.directory / "archive").as_uri()
    for timeline_id in ("00000000000000aa", "00000000000000bb"):
        archives.History(open_store(url), timeline_id).base(5)
    done = utl.run("recover", "data", url, *IN_PLACE, *members, "-w", "json")
    assert json.loads(done.output)["recommended"] == f"{url} --timeline=00000000000000bb"
    assert in_place(utl, "data", "other", *members, "--choose=other")["left_out_writes"] == {"data": None}
    assert b"last" in stored_keys(data / DATABASE)


def test_a_source_that_an_earlier_recovery_has_left_out_is_not_dismissed(utl, data):
    copy(data, utl.directory / "other")
    in_place(utl, "file")
    for _ in range(2):  # the second result has a revision above all of the source's
        done = utl.run("recover", "data", "other", *IN_PLACE)
        assert (done.code, "You have to choose" in done.output) == (1, True)
        in_place(utl, "data")


def test_a_source_that_an_earlier_recovery_has_kept_is_neither_a_question_nor_a_warning(utl, data):
    copy(data, utl.directory / "other")
    in_place(utl, "data")
    result = in_place(utl, "data", "other")
    assert (result["chosen"], result["warnings"]) == ("data", [])


def begin_to_join(data, recovered):
    """Leave the files of a member that has the record of a recovery, and has received nothing else."""
    identity = read_member(resolve_layout(str(recovered), "")).identity
    metadata = Metadata(NodeID=identity.member_id + 1, ClusterID=identity.cluster_id).SerializeToString()
    shutil.rmtree(data / "member", ignore_errors=True)
    (data / "member/snap").mkdir(parents=True)
    wal.Log.create(data / "member/wal", metadata, [], None, segment_bytes=1 << 12).close()
    Backend.open(data / DATABASE).close()
    shutil.copy(recovered / "member/wal/recovery", data / "member/wal")


def test_a_member_that_has_only_begun_to_join_supersedes_nothing(utl, data):
    copy(data, utl.directory / "old")
    in_place(utl, "data")
    begin_to_join(utl.directory / "joiner", data)
    result = json.loads(utl.run_ok("recover", "joiner", "old", "--data-dir=new", *NEW_MEMBER, "-w", "json"))
    assert result["chosen"] == "old"


@pytest.mark.parametrize("is_set_aside_again", [False, True])
def test_a_failed_join_does_not_hide_the_data_that_was_set_aside(utl, data, is_set_aside_again):
    copy(data, utl.directory / "recovered")
    utl.run_ok("recover", "recovered", "--data-dir=recovered", "--in-place")
    utl.run_ok("recover", "--data-dir=data", "--set-aside")
    begin_to_join(data, utl.directory / "recovered")
    if is_set_aside_again:
        utl.run_ok("recover", "--data-dir=data", "--set-aside")
    assert "may be ahead" in in_place(utl, "file", "--dry-run")["warnings"][0]
    in_place(utl, "data")
    assert b"last" in stored_keys(data / DATABASE)


@pytest.mark.release
def test_a_snapshot_is_not_dismissed_because_of_the_bump_of_an_earlier_recovery(utl, data):
    later = copy(data, utl.directory / "later")
    append(later, [put(b"later", b"later")] * 3)
    salvaging.serve(later, snapshot=utl.directory / "later.db", force_new_cluster=True)
    for _ in range(2):
        in_place(utl, "data")
        assert in_place(utl, "data", "later.db", "--dry-run")["left_out_writes"] == {"later.db": None}


@pytest.mark.release
def test_going_back_to_two_histories_with_one_cluster_id_says_so(utl, data):
    other = copy(data, utl.directory / "other")
    for history_id, directory in enumerate((data, other), 1):
        (directory / "member/wal/history").write_bytes(encode_id(history_id))
    original = cluster_of(data)
    in_place(utl, "file", "--other-member=other")
    warnings = in_place(utl, f"--go-back={original}", "--other-member=other")["warnings"]
    assert any("different histories" in warning for warning in warnings)


@pytest.mark.release
def test_the_directory_of_etcd_is_named_although_its_revision_is_lower(utl, data):
    utl.run_ok("export", "--from=data", "--data-dir=of-etcd")
    in_place(utl, "data")
    result = in_place(utl, "data", "--other-member=of-etcd")
    assert result["left_out_writes"] == {"of-etcd": None}
    assert "left out (their number is unknown)" in result["warnings"][0]


@pytest.mark.release
def test_the_record_of_a_recovery_has_every_uncommitted_write(utl, data):
    count = REQUEST_IDS_MAX + 1
    request = PutRequest(key=b"key").SerializeToString()
    requests = [encode_request("put", request, number) for number in range(1, count + 1)]
    append(data, requests)
    cluster_id = int(in_place(utl, "data")["cluster_id"], 16)
    (log,) = read_notes(data / "member/wal", cluster_id).record.logs
    assert set(log.writes.values()) >= set(range(1, count + 1))


def test_damaged_data_can_be_set_aside_but_not_that_of_a_running_member(utl, data):
    lock = lock_data_directory(resolve_layout(str(data), ""))
    assert "stop the member first" in refusal(utl, "--set-aside", "--timeout=10ms")
    os.close(lock)
    assert "takes no source" in refusal(utl, "--set-aside", "file")
    in_place(utl, "file")
    shutil.copy(next(data.glob("member.before-*/wal/*.wal")), segment(data))  # the log of another member
    before = files_of(data / "member/snap", data / "member/wal")
    output = utl.run_ok("recover", "--data-dir=data", "--set-aside")
    assert files_of(*(data / output.rpartition("--go-back=")[2].split()[0]).iterdir()) == before


@pytest.mark.usefixtures("fixed_bump")
def test_a_fenced_directory_needs_its_successor_or_a_bump(utl, data):
    utl.run_ok("recover", "data", "--data-dir=successor")
    (data / "member/wal/fenced").touch()
    for source in ("data", "file"):
        assert "pass a --bump-revision" in refusal(utl, source)
    assert "is fenced" in in_place(utl, "data", "--dry-run", "--bump-revision=5000000000")["warnings"][0]
    assert in_place(utl, "successor")["new_revision"] > 2 * REVISION_MARGIN
    assert not (data / "member/wal/fenced").exists()


def test_the_new_database_is_refused_beside_the_old_log(utl, data):
    old = (data / "member").rename(utl.directory / "old")
    in_place(utl, "file", *NEW_MEMBER)
    with pytest.raises(DataDirectoryError, match="has another log"):
        salvaging.serve(data, wal_dir=old / "wal")
    shutil.rmtree(data / "member/wal")
    with pytest.raises(DataDirectoryError, match="is the database of member"):
        salvaging.serve(data, wal_dir=old / "wal")


def test_an_empty_member_stays_stopped_after_a_signal(utl, data):
    shutil.rmtree(data)
    with patch.object(Progress, "advance", side_effect=KeyboardInterrupt):
        assert utl.run("recover", "file", *IN_PLACE, *NEW_MEMBER).code
    with pytest.raises(DataDirectoryError, match="has not finished"):
        check_is_usable(resolve_layout(str(data), ""))


def test_mistakes_change_nothing(utl, data):
    assert "no interrupted recovery" in refusal(utl)
    assert "which is probably data" in refusal(utl, "file", "--data-dir=data/member")
    assert "leave out --wal-dir" in refusal(utl, "file", "--wal-dir=log")
    assert "must name a copy" in refusal(utl, "--go-back=member")
    assert "no source" in refusal(utl, "file", "--go-back=member.before")
    assert "no --dry-run" in refusal(utl, "--go-back=member.before", "--dry-run")
    (utl.directory / "empty").mkdir()
    assert "leave it out of the sources" in refusal(utl, "empty", "file", "--data-dir=empty")
    assert "does not name its member" in refusal(utl, "data", "--data-dir=empty")
    (data / "member/wal").rename(utl.directory / "log")
    assert "pass that flag here too" in refusal(utl, "file")


@pytest.mark.parametrize(("file", "text"), [(None, "write data: "), ("some/file", "some/file: ")])
def test_an_error_names_its_file_or_else_the_directory(utl, data, file, text):
    with patch.object(recovery, "write_new_member", side_effect=OSError(errno.EIO, "Broken", file)):
        assert f"{text}broken" in refusal(utl, "file")


def test_a_failed_exchange_is_finished_only_with_all_new_files(utl, data):
    obstacle = data / "member/wal/origin"
    obstacle.unlink()
    obstacle.mkdir()
    done = utl.run("recover", "data", *IN_PLACE)
    assert (done.code, "Nothing is lost" in done.errors) == (1, True)
    obstacle.rmdir()
    staged = data / "etcdpyutl.tmp/member/wal"
    unmounted = staged.rename(utl.directory / "unmounted")
    assert "are all volumes mounted?" in refusal(utl)
    unmounted.rename(staged)
    utl.run_ok(*shlex.split(done.errors.partition("run: etcdpyutl ")[2]))
    assert b"last" in salvaging.serve(data).keys


@pytest.mark.release
@pytest.mark.parametrize("wal_dir", ["", "log", pytest.param("data", marks=pytest.mark.release)])
def test_a_crash_at_each_step_leaves_the_old_data_or_the_new(tmp_path, original, wal_dir):
    check_crashes(tmp_path, original, wal_dir)


def test_an_empty_member_stays_stopped_until_the_repeated_command_has_finished(tmp_path, original):
    volumes = Volumes(tmp_path, original, "")
    volumes.load({volumes.layout.data_dir: None, volumes.layout.lock.parent: None})
    words = (original / "file", *NEW_MEMBER, BUMP)
    result, images = volumes.crashes(*words)
    begun = [image for image in images if volumes.layout.data_dir / "etcdpyutl.tmp" in image]
    unfinished = [image for image in begun if volumes.layout.wal_dir / "origin" not in image]
    for image in unfinished:
        volumes.load(image)
        with pytest.raises(DataDirectoryError, match="has not finished"):
            check_is_usable(volumes.layout)
    for image in (unfinished[0], unfinished[-1]):
        volumes.load(image)
        assert volumes.crashes(*words)[0]["new_revision"] == result["new_revision"]
        assert [path.name for path in volumes.layout.data_dir.iterdir()] == ["member"]


@pytest.mark.release
def test_an_error_at_each_step_loses_nothing(tmp_path, original):
    volumes = Volumes(tmp_path, original, "log")
    start = volumes.image()
    steps = []
    volumes.run(lambda: steps.append(False), "data")
    for failing in range(len(steps)):
        failures = iter([*steps[:failing], True])

        def fail(failures=failures):
            if next(failures, False):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        volumes.load(start)
        done = volumes.run(fail, "data")
        assert done.code == 0 or "no space left" in done.errors.lower(), done.errors
        outcome = volumes.settle()
        assert done.code or outcome == "new"


@pytest.mark.release
@pytest.mark.parametrize("points", ["data", "data log", "data/member", "data/member/snap data/member/wal"])
@pytest.mark.parametrize(
    ("mount", "check"), [("--bind $point", check_crashes), ("-t tmpfs -o size=100m tmpfs", check_full_disks)]
)
def test_on_mount_points(tmp_path, original, points, mount, check):
    if subprocess.run([*NAMESPACE, "true"], check=False, capture_output=True).returncode:
        pytest.skip("needs a mount namespace")
    script = f'for point in {points}; do mkdir -p $point; mount {mount} $point; done; exec "$@"'
    program = (
        f"import sys, tests.commands.utl.in_place_checks as checks; checks.{check.__name__}(*sys.argv[1:])"
    )
    arguments = [sys.executable, "-c", program, tmp_path, original, "log" if "log" in points else ""]
    subprocess.run(
        [*NAMESPACE, "sh", "-ec", script, "sh", *arguments], cwd=tmp_path, env=our_environment(), check=True
    )


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize("owner", [2379, 0])
def test_root_keeps_the_owner(utl, data, owner):
    os.chown(utl.directory, 1234, 1234)
    for path in (data, *data.rglob("*")):
        os.chown(path, owner, owner)
    in_place(utl, "data")
    assert {(path.stat().st_uid, path.stat().st_gid) for path in data.rglob("*")} == {(owner, owner)}
