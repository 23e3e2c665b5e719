"""`etcdpyutl recover` on the files of one outage: its choices, its output, and what it refuses."""

import gzip
import json
import os
import shlex
import shutil
import signal
from pathlib import Path
from types import SimpleNamespace

import pytest

from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.revision_bump import REVISION_MARGIN
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.member.stored_id import encode_id
from etcdpy.server.startup.bootstrap import DataDirectoryError, lock_data_directory
from tests.commands.utl import salvaging
from tests.commands.utl.conftest import Utl
from tests.commands.utl.interrupting import SCRIPT
from tests.commands.utl.outages import Outage, digest_of_files, recover, stored_keys
from tests.commands.utl.salvaging import DATABASE, append, copy, put, replace_in, request, segment
from tests.support.application import Application
from tests.support.backups import generate_identity, sample_snapshot
from tests.support.tiers import sized
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

BILLION = 10**9


@pytest.fixture(scope="module")
def scene(candidate, tmp_path_factory):
    """A cluster with an encrypted archive, which is lost and recovered from its lagging member alone."""
    directory = tmp_path_factory.mktemp("outage")
    private, public = generate_identity()
    (directory / "key.txt").write_text(private)
    found = SimpleNamespace(key=f"--identity={directory / 'key.txt'}")
    with (
        Outage(directory, candidate, 3, f"--backup-recipient={public}") as outage,
        Application(outage.endpoints) as application,
    ):
        survivor = outage.followers()[0]
        outage.write()
        outage.wait_archived()
        outage.write()
        outage.wait_archived()
        found.old_snapshot, found.early_revision = outage.snapshot(), max(outage.acknowledged.values())
        outage.stop_member(survivor)
        found.lagging, found.early_keys = outage.copy_of(survivor), set(outage.acknowledged)
        found.lost_key = application.write()
        outage.write(3)
        outage.wait_archived()
        found.new_snapshot, leader = outage.snapshot(), outage.leader()
        outage.kill_all()
        found.newest, found.archive = outage.copy_of(leader), outage.copy_of_archive()
        found.keys, found.revision = set(outage.acknowledged), max(outage.acknowledged.values())
        for member in outage.members:
            shutil.rmtree(directory / member.name)
        found.output = Utl(directory).run_ok("recover", found.lagging, f"--data-dir={survivor.name}")
        outage.start_member(survivor)
        found.outage, found.application, found.survivor = outage, application, survivor
        yield found


def refusal(utl, *words):
    done = utl.run("recover", *words, "--data-dir=refused")
    assert done.code
    assert not (utl.directory / "refused").exists()
    return done.errors


def continued(scene, utl, entries):
    """Return a copy of the lagging directory with more entries."""
    data = copy(scene.lagging, utl.directory / "data")
    append(data, entries)
    os.truncate(segment(data), 1 << 20)  # reading the preallocated end takes most of a test's time
    return data


def test_application_lives_through_the_next_steps(scene, utl):
    outage, survivor = scene.outage, scene.survivor
    assert f"--name={survivor.name} --initial-advertise-peer-urls={survivor.peer_url} " in scene.output
    assert f"--join={survivor.url}" in scene.output
    assert "authentication is off" in scene.output
    outage.flags += (f"--join={survivor.url}",)
    outage.start_member(next(one for one in outage.members if one is not survivor))
    scene.application.check()
    assert scene.application.relists == 1
    assert scene.lost_key not in scene.application.stored()
    outage.check_equal_data(revisions=1)

    # The next recovery asks about the new timeline, and stays above it even if it takes the old one.
    url = outage.archive.as_uri()
    eventually(lambda: len({one.parent for one in outage.archive.glob("*/base/*.json")}) == 2, 90)
    (old,) = Path(scene.archive.removeprefix("file://")).glob("*/base")
    assert "may be a drill's" in utl.run("recover", url, scene.key, "--dry-run").errors
    fields = recover(utl, url, scene.key, f"--timeline={old.parent.name}").fields
    assert fields["new_revision"] > 2 * REVISION_MARGIN


@pytest.mark.usefixtures("fixed_bump")
def test_archive_has_what_the_survivor_has_missed(scene, utl):
    result = recover(utl, scene.lagging, scene.old_snapshot, scene.archive, scene.key)
    assert (result.fields["chosen"], result.keys) == (scene.archive, scene.keys)
    assert (result.fields["name"], result.fields["peer_urls"]) == (
        scene.survivor.name,
        [scene.survivor.peer_url],
    )
    assert result.fields["report"]["revision"] == scene.revision
    served = salvaging.serve(utl.directory / "new")
    assert served.revision == served.compact_revision == scene.revision + REVISION_MARGIN


def test_dry_run_prints_the_same_line_beside_any_other_source(scene, utl):
    sources = [scene.lagging, scene.newest, scene.archive, scene.new_snapshot]
    lines = utl.run_ok("recover", *sources, scene.key, "--dry-run", "--data-dir=new").splitlines()
    assert lines[:4] == [
        utl.run_ok("recover", one, scene.key, "--dry-run").splitlines()[0] for one in sources
    ]
    assert f"The choice is {scene.newest}:" in lines[5]
    assert not list(utl.directory.iterdir())


def test_printed_commands_stay_above_every_source(scene, utl, fixed_bump):
    fields = recover(utl, scene.lagging, scene.new_snapshot).fields
    assert fields["code"] == "snapshot"
    cluster_ids = {fields["sources"][0]["cluster_id"]}
    for command, keys in zip(fields["commands"].values(), (scene.early_keys, scene.keys), strict=True):
        built = json.loads(utl.run_ok(*shlex.split(command)[1:]))
        assert built["new_revision"] == scene.revision + REVISION_MARGIN
        assert stored_keys(utl.directory / "new" / DATABASE) == keys
        cluster_ids.add(built["cluster_id"])
        shutil.rmtree(utl.directory / "new")
    assert len(cluster_ids) == 3


def test_unreadable_revision_of_a_later_restore_needs_a_bump(scene, utl):
    """A restore with the old flags keeps the cluster id, so that id does not limit the revision."""
    names = ("--name=", "--initial-cluster=", "--initial-advertise-peer-urls=")
    flags = [one for one in scene.outage._arguments(scene.survivor) if one.startswith(names)]
    raised = (f"--bump-revision={2 * BILLION}", "--mark-compacted")
    utl.run_ok("snapshot", "restore", scene.new_snapshot, "--data-dir=data", *flags, *raised)
    (utl.directory / "data" / DATABASE).unlink()
    words = ("data", scene.archive, scene.key, f"--choose={scene.archive}")
    assert "Pass a --bump-revision" in refusal(utl, *words)
    fields = recover(utl, *words, f"--bump-revision={3 * BILLION}").fields
    assert len({one["cluster_id"] for one in fields["sources"]}) == 1


def test_snapshot_is_compared_with_the_replayed_revision(scene, utl):
    data = continued(
        scene, utl, [request("lease_grant", pb.LeaseGrantRequest(ID=n, TTL=60)) for n in range(1, 30)]
    )
    assert recover(utl, data, scene.new_snapshot).fields["code"] == "snapshot"


@pytest.mark.release
def test_forced_member_conflicts_with_the_archive(scene, utl):
    data = copy(scene.lagging, utl.directory / "data")
    salvaging.serve(data, force_new_cluster=True)
    assert recover(utl, data, scene.archive, scene.key).fields["code"] == "conflict"


@pytest.mark.release
def test_forced_member_whose_log_has_lost_the_forced_entries_is_undecided(scene, utl):
    data = copy(scene.lagging, utl.directory / "data")
    salvaging.serve(data, force_new_cluster=True)
    salvaging.apply(data, [put(b"forced", b"forced")])
    shutil.copy(segment(scene.lagging), segment(data))
    refused = recover(utl, data, scene.archive, scene.key)
    assert "too damaged to tell which writes it has" in refused.fields["reason"]
    assert refused.fields["sources"][0]["condition"] == "damaged"
    assert recover(utl, data).fields["code"] == "salvage"
    assert b"forced" in recover(utl, data, f"--choose={data}").keys


@pytest.mark.release
@pytest.mark.parametrize("part", ["record", "index", "database", "log"])
def test_damaged_directory_wins_alone_or_if_its_log_continues_an_intact_one(scene, utl, part):
    data = continued(scene, utl, [put(b"last", b"last")])
    if part == "database":
        (data / DATABASE).unlink()
    elif part == "index":
        salvaging.zero_pages(data, "index")
    else:
        replace_in(data / DATABASE if part == "record" else segment(data), b"alive", b"ALIVE")
    both = recover(utl, scene.lagging, data)
    if part == "log":
        assert (both.fields["code"], both.fields["recommended"]) == ("damaged", str(data))
    else:
        assert (both.fields["base"], both.keys) == (str(scene.lagging), scene.early_keys | {b"last"})
    assert recover(utl, data).keys == scene.early_keys | {b"last"}


def test_damage_that_only_the_restore_finds_is_undecided(scene, utl):
    archive = copy(Path(scene.archive.removeprefix("file://")), utl.directory / "archive")
    last = max(archive.glob("*/log/[0-9]*"))
    last.write_bytes(last.read_bytes()[:-6] + b"damage")
    assert recover(utl, scene.lagging, archive.as_uri(), scene.key).fields["code"] == "damaged"
    earlier = recover(utl, archive.as_uri(), scene.key, f"--revision={scene.early_revision}")
    assert earlier.keys == scene.early_keys


def test_recorded_disagreement_is_undecided(scene, utl):
    data = copy(scene.lagging, utl.directory / "data")
    (data / "member/snap/disagreement").write_text("{}")
    assert recover(utl, data, scene.newest).fields["code"] == "disagreement"


def test_logs_elsewhere_and_a_result_on_the_same_volume(scene, utl):
    data = copy(scene.newest, utl.directory / "data")
    (data / "member/wal").rename(utl.directory / "log")
    assert "--from-wal-dir" in refusal(utl, "data", scene.lagging)
    assert "SOURCE=WAL-DIR" in refusal(utl, "data", scene.lagging, "--from-wal-dir=log")
    assert "different members" in refusal(utl, "data", f"--from-wal-dir={scene.lagging}/member/wal")
    inside = utl.run("recover", "data", "--from-wal-dir=log", "--data-dir=data/new")
    assert "write data/member --data-dir=data/recovered" in inside.errors
    (data / "member").rename(data / "old")
    utl.run_ok("recover", scene.lagging, "data/old", "--from-wal-dir=data/old=log", "--data-dir=data/new")
    assert stored_keys(data / "new" / DATABASE) == scene.keys


def test_authentication_is_reported(scene, utl):
    data = continued(scene, utl, salvaging.accounts())
    output = utl.run_ok("recover", data, "--data-dir=new")
    assert "--join-password-file" in output
    assert "authentication is off" not in output


@pytest.mark.release
def test_foreign_source_is_refused(scene, utl):
    salvaging.serve(utl.directory / "other")
    assert "their cluster ids are" in refusal(utl, scene.archive, "other", scene.key)
    data = copy(scene.lagging, utl.directory / "data")
    (data / "member/wal/history").write_bytes(encode_id(1))
    error = refusal(utl, scene.newest, data)
    assert "their history ids are" in error
    assert "keep both and pass --choose" in error


def test_running_member_is_refused(scene, utl):
    running = scene.outage.directory / scene.survivor.name
    for source in (running, running / "member"):
        assert "stop the member first" in refusal(utl, scene.newest, source, "--timeout=10ms")


def test_missing_key_is_refused_even_if_the_archive_would_lose(scene, utl):
    assert "give its key with --identity" in refusal(utl, scene.newest, scene.archive)
    assert "lost.txt" in refusal(utl, scene.newest, scene.archive, "--identity=lost.txt")


def test_other_mistakes_are_named(scene, utl):
    (utl.directory / "empty").mkdir()
    (utl.directory / "etcd/member/snap").mkdir(parents=True)
    (utl.directory / "etcd" / DATABASE).write_bytes(sample_snapshot())
    (utl.directory / "changed.db").write_bytes(sample_snapshot().replace(b"value 7", b"VALUE 7"))
    for words, text in (
        ([], "requires sources"),
        (["missing"], "stat missing: no such file"),
        (["empty"], "empty is not a data directory"),
        (["etcd"], "etcdpyutl import --from=etcd"),
        ([scene.newest, "changed.db"], "changed.db: expected sha256"),
        ([scene.archive.removeprefix("file://")], f"name it by its URL: {scene.archive}"),
        ([utl.directory.as_uri()], "refused is inside"),
        ([scene.newest, "--choose=other"], "must be one of the sources"),
        ([scene.newest, scene.archive, "--revision=2"], "gives up later writes"),
        ([scene.newest, "--bump-revision=0"], "must be between"),
        ([scene.newest, "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2"], "one member"),
    ):
        assert text in refusal(utl, *words)
    assert "not empty" in utl.run("recover", scene.newest, "--data-dir=etcd").errors


@pytest.mark.release
def test_full_target_leaves_nothing(scene, utl):
    for source in [scene.newest, scene.archive, scene.new_snapshot][: sized(1, 3)]:
        for size in [20_000, 1000, 100_000, 10**7][: sized(1, 4)]:
            done = utl.run_in_subprocess("recover", source, scene.key, "--data-dir=new", file_bytes_max=size)
            assert done.code == 1
            assert done.error_text.startswith("Error: "), done.errors
            assert "new" in done.error_text
            assert not list(utl.directory.iterdir())


def test_interruption_is_reported(scene, utl, monkeypatch):
    def interrupt(*_arguments):
        raise KeyboardInterrupt

    monkeypatch.setattr(Progress, "advance", interrupt)
    assert "interrupted. Nothing was built" in refusal(utl, scene.newest)


@pytest.mark.release
def test_signal_at_any_step_leaves_all_or_nothing_that_starts(scene, utl):
    (utl.directory / "runs").mkdir()
    before = digest_of_files(scene.newest)
    script = "import etcdpy.commands.utl.recover_command" + SCRIPT
    signals = json.dumps([signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
    done = utl.run_script(script, signals, 2, "recover", scene.newest, "--data-dir=runs/RUN")
    assert done.code == 0, done.errors
    assert "Traceback" not in done.errors
    assert digest_of_files(scene.newest) == before
    for data in (utl.directory / "runs").iterdir():
        if (data / "member").exists():
            assert stored_keys(data / DATABASE) == scene.keys
        elif any(data.iterdir()):
            with pytest.raises(DataDirectoryError):
                lock_data_directory(resolve_layout(str(data), ""))
        shutil.rmtree(data)


def test_packed_snapshot_alone_is_restored(utl, fixed_bump):
    (utl.directory / "file").write_bytes(gzip.compress(sample_snapshot()))
    fields = recover(utl, "file", "--initial-cluster=one=http://127.0.0.1:1").fields
    assert (fields["name"], fields["new_revision"]) == ("one", REVISION_MARGIN + 301)
