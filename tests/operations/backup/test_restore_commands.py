"""`etcdpyutl backup list`, `verify`, `restore` and `export` on intact, damaged and ambiguous archives."""

import io
import itertools
import json
import os
import shlex
import stat
import subprocess
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from etcdpy.api.v2.extension import store_of
from etcdpy.commands.utl.main import main
from etcdpy.operations.backup import names
from etcdpy.operations.backup.applying import offline_state
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import time_text
from etcdpy.operations.backup.encryption import Recipients
from etcdpy.operations.backup.format import Gap, Timeline
from etcdpy.operations.backup.store import open_store
from etcdpy.operations.offline import revision_bump
from etcdpy.operations.offline.database import open_lmdb
from etcdpy.operations.offline.revision_bump import REVISION_MARGIN
from etcdpy.raft.messages import Entry, EntryType
from etcdpy.storage.backend import Bucket
from tests.operations.backup.archives import with_checksum
from tests.operations.backup.drill import backup_json, run_utl
from tests.operations.backup.recording import TIMELINE, Content
from tests.support.backups import generate_identity
from tests.support.client import Client
from tests.support.programs import clean_environment, reference_program
from tests.support.server import Server
from tests.support.terminal import terminal

pytestmark = pytest.mark.land

OTHER = "00000000000000bb"
THREE = "--initial-cluster=" + ",".join(f"m{n}=http://127.0.0.{n}:2380" for n in (1, 2, 3))
BILLION = 1_000_000_000


@pytest.fixture(autouse=True)
def in_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TMPDIR", str(tmp_path))


@pytest.fixture
def fixed_bump(monkeypatch):
    """Make a restore add only the margin. The clock would hide the effect of the timelines."""
    monkeypatch.setattr(revision_bump, "_clock_ms", lambda: 0)


@pytest.fixture
def url(recording, tmp_path):
    return recording.write(tmp_path / "archive")


@pytest.fixture
def points(recording):
    return recording.points


def content_of(data_dir):
    with open_lmdb(Path(data_dir, "member/snap/db")) as backend:
        return Content.of_state(offline_state(backend, 2))


def refused(*arguments, code=1):
    """Run a command that must fail and leave nothing behind. Return its error."""
    before = set(Path().rglob("*"))
    done = run_utl("backup", *arguments)
    assert done.code == code, done
    assert set(Path().rglob("*")) == before
    return done.errors


def segment_after(point):
    return Path("archive", names.segment_name(TIMELINE, point.mark.index + 1))


def base_files():
    return sorted(Path("archive", TIMELINE, "base").glob("*-*"))


def flip(path, position=-1):
    data = bytearray(path.read_bytes())
    data[position] ^= 1
    path.write_bytes(data)


def test_list_and_verify(url, points):
    last = points["end"].mark
    (timeline,) = backup_json("list", url)["timelines"]
    assert [(span["first_revision"], span["last_revision"]) for span in timeline["spans"]] == [
        (1, last.revision)
    ]
    listed = f"revisions 1 to {last.revision} (2023-11-14T22:13:20.000Z to {time_text(last.time_ns)})"
    assert listed in run_utl("backup", "list", url).output
    assert TIMELINE in run_utl("backup", "list", url, "-w", "table").output
    (checked,) = backup_json("verify", url)["timelines"]
    assert checked["replayed_entries"] == last.index - points["start"].mark.index
    assert (checked["bases"], checked["bases_equal_to_replay"], checked["problems"]) == (3, 2, [])


def test_verify_prints_the_age_of_a_stale_archive_and_still_passes(url, points, monkeypatch):
    now_ns = points["end"].mark.time_ns + 90_061 * 10**9
    monkeypatch.setattr("etcdpy.commands.utl.backup.inspection.time", SimpleNamespace(time_ns=lambda: now_ns))
    done = run_utl("backup", "verify", url)
    assert done.code == 0
    assert done.output.endswith("  its newest entry is 25h1m1s old\nThe archive is intact.\n")
    assert backup_json("verify", url)["timelines"][0]["age_seconds"] == 90_061


def test_list_checks_sizes_also_in_a_long_log(url, points, monkeypatch):
    monkeypatch.setattr("etcdpy.operations.backup.catalog.CHECKED_LOCAL_MAX", 0)
    base_files()[0].unlink()
    os.truncate(segment := segment_after(points["auth"]), segment.stat().st_size - 1)
    (timeline,) = backup_json("list", url)["timelines"]
    assert [(one["first_index"], one["last_index"]) for one in timeline["spans"]] == [
        (points["compacted"].mark.index, points["auth"].mark.index)
    ]
    for form in ("simple", "table"):
        output = run_utl("backup", "list", url, "-w", form).output
        assert ("is missing" in output, "is truncated" in output) == (True, True)


def test_the_commands_for_several_members_come_with_the_warnings_of_the_scan(url, points):
    segment_after(points["start"]).write_bytes(b"")
    done = run_utl("backup", "restore", url, "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2")
    assert f"{segment_after(points['start']).name} is empty" in done.output


def test_an_oversized_segment_is_not_read_to_its_end(url, points):
    os.truncate(max(Path("archive", TIMELINE, "log").iterdir()), 1 << 40)
    assert "it is longer than it was written" in refused("verify", url)
    revision = points["leases"].mark.revision
    assert backup_json("restore", url, f"--revision={revision}", "--data-dir=new")["revision"] == revision


def rewrite(path, change):
    """Change the document at the start of a file, and correct its checksum."""
    line, _, body = path.read_bytes().partition(b"\n")
    change(fields := json.loads(line))
    path.write_bytes(json.dumps(with_checksum(fields)).encode() + b"\n" + body)


@pytest.mark.release
@pytest.mark.parametrize(
    ("folder", "change", "problem"),
    [
        ("log", lambda fields: fields.update(size=8 << 30), "declares more than"),
        ("log", lambda fields: fields.update(entries_bytes=8 << 30), "declares more than"),
        ("log", lambda fields: fields["marks"][0].__setitem__(2, 10**30), "negative or too large"),
        ("base", lambda fields: fields.update(time_ns=-(10**30)), "negative or too large"),
        ("base", lambda fields: fields["snapshot"].update(size=1 << 63), "is truncated"),
        ("base", lambda fields: fields["snapshot"].update(content_bytes=1 << 60), "no space left for the"),
    ],
)
def test_absurd_numbers_are_named(url, folder, change, problem):
    rewrite(max(Path("archive", TIMELINE, folder).iterdir()), change)
    assert problem in refused("verify", url)
    assert run_utl("backup", "list", url).code == 0


def test_text_from_an_archive_is_escaped(recording, points, tmp_path):
    text = "\x1b[2J\nThe archive is intact."
    url = recording.write(tmp_path / "archive", gap=Gap(points["compacted"].mark.index, text))
    rewrite(
        Path("archive", names.timeline_name(TIMELINE)), lambda fields: fields.update(reason=text, parent=text)
    )
    rewrite(max(Path("archive", TIMELINE, "log").iterdir()), lambda fields: fields.update(recipients=[text]))
    for command in (["list"], ["list", "-w", "table"], ["verify"], ["restore", "--data-dir=new"]):
        done = run_utl("backup", *command, url)
        shown = done.output + done.errors
        assert (r"\x1b[2J\n" in shown, "\x1b" in shown, "\nThe archive is" in shown) == (True, False, False)


@pytest.mark.usefixtures("fixed_bump")
def test_the_newest_state_starts_as_a_new_cluster_above_all_revisions(url, recording, candidate, tmp_path):
    end, server = recording.points["end"], Server(candidate, tmp_path / "server")
    result = backup_json("restore", url, f"--data-dir={server.data_directory}")
    assert (result["revision"], result["account_changes"], result["warnings"]) == (end.mark.revision, [], [])
    assert [path.name for path in server.data_directory.iterdir()] == ["member"]
    with server, Client(server.endpoint) as client:
        assert Content.of_server(client.log_in("root", "first")) == end.content
        header = client.put(b"new").header
        assert header.revision == end.mark.revision + REVISION_MARGIN + 1
        assert header.cluster_id == int(result["cluster_id"], 16)
        assert client.hash_kv().compact_revision == end.mark.revision + REVISION_MARGIN
    assert backup_json("restore", url, "--data-dir=again")["cluster_id"] != result["cluster_id"]


def test_a_repeated_restore_begins_above_one_that_left_no_timeline(url, monkeypatch):
    monkeypatch.setattr(revision_bump, "_clock_ms", itertools.count().__next__)
    first, second = (backup_json("restore", url, f"--data-dir={name}")["new_revision"] for name in "ab")
    assert first < second


@pytest.mark.usefixtures("fixed_bump")
def test_revisions_never_go_back(recording, points, tmp_path):
    url = recording.write(tmp_path / "archive", until="leases")
    recording.write(tmp_path / "archive", timeline_id=OTHER)
    highest, flags = (
        points["end"].mark.revision,
        (f"--timeline={TIMELINE}", "--revision=2", "--data-dir=data"),
    )
    error = refused("restore", url, *flags, f"--bump-revision={highest - 2}", code=128)
    assert f"timeline {OTHER} has reached {highest}" in error
    assert "would miss changes" in refused("restore", url, *flags, "--bump-revision=0", code=128)
    assert "too few" in refused("restore", url, *flags, f"--bump-revision={2**63}", code=128)
    result = backup_json("restore", url, *flags)
    assert result["new_revision"] == highest + REVISION_MARGIN
    assert result["warnings"] == [f"the archive has later timelines: {OTHER}"]


@pytest.mark.usefixtures("fixed_bump")
def test_revisions_are_above_those_of_a_timeline_that_has_no_files_yet(url):
    begun = Timeline(
        id=OTHER, cluster_id=1, created_ns=1 << 60, reason="restored", start_revision=3 * BILLION
    )
    Archive(open_store(url)).create_timeline(begun)
    error = refused("restore", url, "--data-dir=data", f"--bump-revision={BILLION}", code=128)
    assert f"timeline {OTHER} has reached {3 * BILLION}" in error
    assert backup_json("restore", url, "--data-dir=data")["new_revision"] == 3 * BILLION + REVISION_MARGIN


def test_a_time_at_which_no_member_archived_is_refused(recording, points, tmp_path):
    late = replace(points["leases"], mark=points["leases"].mark._replace(is_approximate=True))
    url = replace(recording, points=points | {"leases": late}).write(tmp_path / "archive", until="many")
    flag = f"--time={time_text(late.mark.time_ns - 10**9)}"
    for command in (("export", url, "file"), ("restore", url, "--data-dir=data")):
        error = refused(*command, flag)
        assert "may lack writes from before that time" in error
        assert f"pass --revision={points['keys'].mark.revision} " in error
    recovery = run_utl("recover", url, flag, "--data-dir=data")
    assert (recovery.code, Path("data/member").exists()) == (1, False)
    assert f"pass --revision={points['keys'].mark.revision} " in recovery.errors
    assert "# Warning: this revision may lack" in run_utl("backup", "restore", url, THREE, flag).output
    asked = run_utl("backup", "restore", url, THREE, "--time=2100-01-01T00:00Z", "-wjson")
    assert "ends before that time" in json.loads(asked.output)["warnings"][0]


def test_a_time_selects_the_last_moment_before_it_and_clears_nospace(url, points):
    point = points["full"]
    result = backup_json("restore", url, "--data-dir=data", f"--time={time_text(point.mark.time_ns + 10**9)}")
    assert (result["index"], result["time"]) == (point.mark.index, time_text(point.mark.time_ns))
    assert point.content.alarms
    assert content_of("data") == replace(point.content, alarms=[])
    assert "NOSPACE" in result["warnings"][0]
    with open_lmdb(Path("data/member/snap/db")) as backend:
        assert store_of(offline_state(backend, 2)).get("/1/old").node.value == "api"
    late = backup_json("restore", url, "--data-dir=late", "--time=2100-01-01T00:00:00Z")
    assert "the archive ends before that time" in late["warnings"][0]


def test_a_restore_says_which_users_it_takes_back(url, points):
    done = run_utl("backup", "restore", url, "--data-dir=data", f"--revision={points['users'].mark.revision}")
    assert done.output.splitlines()[2:] == [
        "Users or passwords were different then than at the end of the archive:",
        "  authentication was disabled",
        "  users that were deleted later: bob",
        "  users that did not exist yet: eve",
        "  users with another password: ann",
    ]
    last = backup_json("restore", url, "--data-dir=last", f"--revision={points['end'].mark.revision}")
    assert last["account_changes"] == ["users that did not exist yet: eve"]
    assert f"--index={points['end'].mark.index} includes them" in last["warnings"][0]


def test_printed_commands_give_equal_members_while_the_archive_grows(recording, points, tmp_path):
    url = recording.write(tmp_path / "archive", until="last put")
    asked = run_utl("backup", "restore", url, THREE, "--name=m1", "--data-dir=m1/m1.etcd")
    assert (asked.code, Path("m1").exists()) == (128, False)
    assert "needs --timeline, --revision and --bump-revision" in asked.errors
    commands = [shlex.split(line)[2:] for line in asked.output.splitlines()[1:]]
    results = [backup_json(*commands[0])]
    recording.write(tmp_path / "archive")  # adds a lease and a user, but no revision
    results.append(backup_json(*commands[1]))
    (cluster_id,) = {result["cluster_id"] for result in results}
    # The first two members run, and have begun a timeline above the revision of the restore.
    shifted = {
        name: replace(one, mark=one.mark._replace(revision=2 * BILLION)) for name, one in points.items()
    }
    replace(recording, points=shifted).write(
        tmp_path / "archive", timeline_id=OTHER, cluster_id=int(cluster_id, 16)
    )
    late = backup_json(*commands[2])
    assert (late["cluster_id"], late["new_revision"]) == (cluster_id, results[0]["new_revision"])
    assert "has already written timeline" in late["warnings"][-1]
    assert [content_of(f"m1/m{n}.etcd") for n in (1, 2, 3)] == [points["last put"].content] * 3


def test_members_of_different_moments_have_different_cluster_ids(recording, points, tmp_path):
    url, revision = recording.write(tmp_path / "archive", until="last put"), points["end"].mark.revision

    def restore(number, *flags):
        member = (f"--name=m{number}", f"--initial-advertise-peer-urls=http://127.0.0.{number}:2380")
        moment = (f"--timeline={TIMELINE}", f"--revision={revision}", "--bump-revision=1000")
        return backup_json("restore", url, THREE, *member, *moment, *flags)["cluster_id"]

    first = restore(1)
    recording.write(tmp_path / "archive")
    assert restore(2) == first != restore(3, f"--index={points['end'].mark.index}")
    assert content_of("m1.etcd") == content_of("m2.etcd") == points["last put"].content
    assert content_of("m3.etcd") == points["end"].content


def test_nothing_is_written_over_existing_data(url):
    Path("data/member/snap").mkdir(parents=True)
    Path("data/member/snap/db").touch()
    Path("file").write_text("mine")
    Path("link").symlink_to("nowhere")
    Path("etcdpy-replay-20260131/member").mkdir(parents=True)  # named like a temporary directory
    backup_json("export", url, "exported")
    assert Path("etcdpy-replay-20260131/member").exists()
    assert "not empty" in refused("restore", url, "--data-dir=data")
    assert "not empty" in refused("restore", url, "--data-dir=archive")
    assert "exists" in refused("restore", url, "--data-dir=new", "--wal-dir=data")
    for name in ("file", "link", "data"):
        assert "nothing is exported over it" in refused("export", url, name)
    assert "temporary files of the replay in missing: No such file" in refused("export", url, "missing/file")
    assert Path("file").read_text() == "mine"


def test_a_stray_timeline_does_not_block_a_restore(url, recording, points, tmp_path):
    Archive(open_store(url)).create_timeline(Timeline(id="f" * 16, cluster_id=1, created_ns=1, reason="died"))
    Path("archive/notes.txt").touch()
    assert backup_json("restore", url, "--data-dir=first")["timeline"] == TIMELINE
    recording.write(tmp_path / "archive", timeline_id=OTHER, until="start")
    error = refused("restore", url, "--data-dir=data")
    assert "choose one with --timeline" in error
    assert f"revisions 1 to {points['end'].mark.revision}" in error
    for path in Path("archive", OTHER).rglob("*.json"):
        flip(path, 20)
    result = backup_json("restore", url, "--data-dir=data", f"--timeline={TIMELINE}")
    assert OTHER in result["warnings"][0]
    assert content_of("data") == points["end"].content


@pytest.mark.parametrize("damage", [flip, Path.unlink])
def test_a_damaged_newest_base_is_reported_and_an_older_one_is_used(url, points, damage):
    damaged = base_files()[-1]
    damage(damaged)
    assert damaged.name in backup_json("restore", url, "--data-dir=data")["warnings"][0]
    assert content_of("data") == points["end"].content
    assert damaged.name in refused("verify", url)


@pytest.mark.release
@pytest.mark.parametrize("position", [-1, 30], ids=["body", "header"])
def test_a_damaged_last_segment_is_never_skipped(recording, points, tmp_path, position):
    url, whole = recording.write(tmp_path / "archive", until="last put"), points["password"]
    damaged = segment_after(whole)
    flip(damaged, position)
    for command in (("restore", url, "--data-dir=data"), ("export", url, "file", "--time=2100-01-01T00:00Z")):
        error = refused(*command)
        assert damaged.name in error
        assert f"revisions 1 to {whole.mark.revision} " in error
    assert damaged.name in refused("verify", url)
    result = backup_json("restore", url, "--data-dir=data", f"--revision={whole.mark.revision}")
    assert damaged.name in result["warnings"][0]
    assert content_of("data") == whole.content


def test_a_missing_segment_blocks_only_the_moments_up_to_the_next_base(url, points):
    segment_after(points["keys"]).unlink()
    error = refused("restore", url, "--data-dir=data", f"--revision={points['many'].mark.revision}")
    assert f"revisions 1 to {points['keys'].mark.revision} " in error
    assert f"revisions {points['compacted'].mark.revision} to {points['end'].mark.revision} " in error
    assert f"{segment_after(points['keys']).name} is missing" in refused("verify", url)
    backup_json("restore", url, "--data-dir=data", f"--revision={points['compacted'].mark.revision}")


def test_a_moment_in_a_recorded_gap_is_refused(recording, points, tmp_path):
    url = recording.write(tmp_path / "archive", gap=Gap(points["full"].mark.index, "the store was down"))
    lost = points["users"].mark
    for flag in (f"--revision={lost.revision}", f"--time={time_text(lost.time_ns)}", f"--index={lost.index}"):
        assert "a gap: the store was down" in refused("export", url, "file", flag)
    before = backup_json("list", url)["timelines"][0]["spans"][0]
    assert (
        backup_json("export", url, "whole", f"--time={before['last_time']}")["index"] == before["last_index"]
    )
    assert "not in the archive yet" in refused("export", url, "file", "--revision=1000")
    assert "before the oldest" in refused("export", url, "file", "--time=2000-01-01T00:00Z")
    assert "a gap: the store was down" in run_utl("backup", "verify", url).output
    assert backup_json("verify", url)["problems"] == []


def test_a_base_that_is_ahead_of_the_log_is_no_damage(recording, points, tmp_path):
    """The members upload a base at once, and the last entries before it up to an interval later."""
    url = recording.write(tmp_path / "archive", until="compacted")
    segment_after(points["deleted"]).unlink()
    (timeline,) = backup_json("verify", url)["timelines"]
    assert timeline["spans"][0]["end_reason"].endswith("before the next base are not uploaded yet")

    gap = Gap(points["deleted"].mark.index, "the uploader has died")
    recording.write(tmp_path / "archive", gap=gap)
    spans = backup_json("verify", url)["timelines"][0]["spans"]
    assert [span["end_reason"] for span in spans] == [f"a gap: {gap.reason}"] * 2 + [""]


def test_a_log_that_ends_before_two_bases_is_missing(recording, points, tmp_path):
    url = recording.write(tmp_path / "archive", until="auth")
    for path in sorted(Path("archive", TIMELINE, "log").iterdir())[1:]:
        path.unlink()
    assert f"{segment_after(points['keys']).name} is missing" in refused("verify", url)


def test_a_log_that_does_not_give_the_members_state_is_noticed(recording, points, tmp_path):
    def without(word):
        first = next(entry for entry in recording.entries if word in entry.data)
        emptied = Entry(first.term, first.index, EntryType.NORMAL, b"")
        return replace(recording, entries=[emptied if one is first else one for one in recording.entries])

    assert "replay up to it: users and roles" in refused("verify", without(b"bob").write(tmp_path / "users"))
    url = without(b"long/").write(tmp_path / "keys")
    assert "but the member had" in refused(
        "export", url, "file", f"--revision={points['many'].mark.revision}"
    )


def test_a_base_that_does_not_fit_its_manifest_is_not_used(recording, points, tmp_path):
    auth = points["auth"]
    renamed = replace(auth, mark=auth.mark._replace(revision=auth.mark.revision + 1))
    url = replace(recording, points={"auth": renamed}).write(tmp_path / "archive")
    assert f"has revision {auth.mark.revision}, but its manifest says" in refused("export", url, "file")


def test_an_encrypted_archive_needs_its_key(recording, points, tmp_path):
    (key, recipient), (wrong, _) = generate_identity(), generate_identity()
    Path("key").write_text(key)
    Path("wrong").write_text(wrong)
    url = recording.write(tmp_path / "archive", recipients=Recipients([recipient]))
    assert backup_json("list", url)["timelines"][0]["recipients"] == [recipient]
    for flags in ((), ("--identity=wrong",)):
        error = refused("restore", url, "--data-dir=data", *flags)
        assert f"is encrypted for {recipient}" in error
        assert f"revisions 1 to {points['end'].mark.revision}" in error
    assert "only digests could be checked" in refused("verify", url)
    backup_json("restore", url, "--data-dir=data", "--identity=wrong", "--identity=key")
    assert content_of("data") == points["end"].content


def pipe(monkeypatch, text):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))


def test_the_key_on_standard_input_opens_every_archive(recording, points, tmp_path, monkeypatch):
    key, recipient = generate_identity()
    urls = [recording.write(tmp_path / name, recipients=Recipients([recipient])) for name in "ab"]
    pipe(monkeypatch, key)
    backup_json("restore", urls[0], "--data-dir=data", "--identity=-")
    assert content_of("data") == points["end"].content
    pipe(monkeypatch, key)
    done = run_utl("recover", *urls, f"--choose={urls[1]}", "--dry-run", "--identity=-")
    assert done.code == 0, done.errors


def test_unusable_standard_input_is_refused(url, monkeypatch):
    restore = ("restore", url, "--data-dir=data", "--identity=-")
    for text, error in (("", "standard input contains no key"), ("#" * (2 << 20), "too long")):
        pipe(monkeypatch, text)
        assert error in refused(*restore, code=128)
    done = run_utl("recover", "/dev/stdin", url, "--dry-run", "--identity=-")
    assert "cannot share standard input with /dev/stdin" in done.errors
    monkeypatch.setattr("sys.stdin", None)
    assert "needs a pipe or a file" in refused(*restore, code=128)


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        (["--revision=0"], "must be at least 1"),
        (["--revision=-1"], "must be at least 1"),
        (["--time="], "is not a time"),
        (["--time=2023-11-14T22:20:00"], "with a zone"),
        (["--time=0001-01-01T00:00:00+01:00"], "is not a time"),
        (["--revision=2", "--time=2023-11-14T22:20:00Z"], "cannot be combined"),
        (["--identity=missing"], "missing"),
        (["more"], "exactly one argument"),
    ],
)
def test_bad_flags(flags, text):
    assert text in refused("restore", "./archive", "--data-dir=data", *flags, code=128)


def test_an_empty_initial_cluster_is_not_taken_for_several_members(url):
    done = run_utl("backup", "restore", url, "--data-dir=data", "--initial-cluster=")
    assert (done.code != 0, done.output, Path("data").exists()) == (True, "", False)
    assert "initial cluster" in done.errors


def test_a_url_without_an_archive():
    for command in (
        ("list", "./none"),
        ("verify", "./none"),
        ("restore", "./none"),
        ("export", "./none", "f"),
    ):
        assert "there is no archive at ./none" in refused(*command)


@pytest.mark.usefixtures("fixed_bump")
def test_an_export_is_an_ordinary_private_snapshot(url, points):
    point = points["full"]
    result = backup_json("export", url, "a file", f"--revision={point.mark.revision}")
    assert "v2 API" in result["warnings"][-1]
    assert stat.S_IMODE(Path("a file").stat().st_mode) == 0o600
    assert sorted(path.name for path in Path().iterdir()) == ["a file", "archive"]
    assert run_utl(*shlex.split(result["command"])[1:], "--data-dir=data").code == 0
    assert content_of("data") == replace(point.content, alarms=[])
    with open_lmdb(Path("data/member/snap/db")) as backend:
        assert (
            int.from_bytes(backend.last(Bucket.KEY)[0][:8], "big")
            == points["end"].mark.revision + REVISION_MARGIN
        )


@pytest.mark.usefixtures("fixed_bump")
def test_etcd_starts_on_an_export(url, points, reference, tmp_path):
    point, server = points["many"], Server(reference, tmp_path / "etcd")
    command = shlex.split(backup_json("export", url, "file", f"--revision={point.mark.revision}")["command"])
    arguments = [reference_program(command[0]), *command[1:], f"--data-dir={server.data_directory}"]
    subprocess.run(arguments, env=clean_environment(), capture_output=True, check=True)
    with server, Client(server.endpoint) as client:
        assert Content.of_server(client) == point.content
        assert client.revision() == points["end"].mark.revision + REVISION_MARGIN


def test_progress_is_shown_on_a_terminal(url, capsys):
    with terminal() as (_, received):
        assert main(["backup", "restore", url, "--data-dir=data"]) == 0
    assert " to data\n" in capsys.readouterr().out
    for label in (b"Reading the base", b"Replaying the log 100%", b"Writing the database"):
        assert label in received
