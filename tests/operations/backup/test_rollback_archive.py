"""`etcdpyctl rollback --from-backup`: the cluster's own archive is used, and any other is refused."""

import shutil
import subprocess
from contextlib import ExitStack
from datetime import UTC, datetime

import pytest

from etcdpy.client import Client, rpcs
from etcdpy.commands.ctl.rollback import archive
from etcdpy.operations import past
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog, TimelineCatalog
from etcdpy.operations.backup.directory_store import TEMPORARY_MARK
from etcdpy.operations.backup.store import open_store
from etcdpy.proto import rpc_pb2 as pb
from tests.operations.backup.rolling_back import OFTEN, PATIENT, QUICK, PrefixScene, wait_until_archived
from tests.support.backups import generate_identity
from tests.support.programs import reference_program
from tests.support.server import Server
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


@pytest.fixture
def start(tmp_path, capfd, monkeypatch):
    """Starts a server, and returns its scene. The one before is stopped."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(past, "UPLOAD_WAIT_S", 120)
    monkeypatch.setattr(past, "UPLOAD_POLL_S", 0.05)
    with ExitStack() as stack:

        def start_server(server):
            stack.close()
            client = stack.enter_context(Client(stack.enter_context(server).endpoint, timeout=30))
            return PrefixScene(server.endpoint, client, "/app/", capfd, monkeypatch)

        yield start_server


@pytest.mark.release
def test_compacted_revisions_and_times_come_from_an_encrypted_archive(
    start, candidate, tmp_path, monkeypatch
):
    url, key_file = (tmp_path / "archive").as_uri(), tmp_path / "key"
    private, public = generate_identity()
    key_file.write_text(private)
    flags = (*QUICK, OFTEN, f"--backup-url={url}", f"--backup-recipient={public}")
    scene = start(Server(candidate, tmp_path, flags))
    source = (f"--from-backup={url}", f"--identity={key_file}")
    wait_until_archived(url, 1)
    lease = scene.client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=600)).ID
    scene.client.put("/app/lock", "held", lease=lease)
    first = scene.put({b"\xff": "1"}, a="1")
    second = scene.put({f"k{number}": "2" for number in range(10)}, a="2")
    wait_until_archived(url, second)
    between, before = datetime.now(UTC).isoformat(), scene.keys
    scene.clear()
    scene.client.compact(scene.put(new="3"))

    scene.text(first, "--yes", code=1)
    assert "pass --from-backup" in scene.errors
    scene.text(first, source[0], "--yes", code=1)
    assert "--identity" in scene.errors

    preview = scene.decode(
        scene.run(*scene.command(f"--to-time={between}", *source, "--dry-run", "--skip-leased", "-wjson"))
    )
    assert (preview["to_revision"], archive.UNCONFIRMED in preview["notes"]) == (second, False)
    assert f"--timeline={preview['timeline']}" in preview["command"]
    by_age = scene.decode(scene.run(*scene.command("--to-time=0s", *source, "--dry-run", "-wjson")))
    assert (by_age["to_revision"], "--to-time means 20" in scene.errors) == (scene.revision, True)
    scene.put(k0="theirs")
    scene.put(k0=None)
    report = scene.repeat(preview, "--yes", code=1)
    assert (report["keys"]["leased"], report["keys"]["modified"]) == (["lock"], ["k0"])
    assert scene.keys == {key: value for key, value in before.items() if key not in ("lock", "k0")}

    scene.client.compact(scene.revision)
    assert scene.repeat(preview, "--yes", code=1)["keys"] == report["keys"]
    scene.text(first, *source, "--yes", "--skip-leased")
    assert scene.keys == {"a": "1", "\xff": "1"}

    for flags, code, text in (
        (("--to-time=2001-01-01T00:00:00Z", *source), 1, "can restore"),
        (("--to-time=2001-01-01 00:00", *source), 128, "zone"),
        ((f"--to-rev={first}", *source, "--timeline=0123"), 1, "has no timeline"),
        ((f"--to-rev={first}", f"--from-backup={url}-typo"), 1, "archive"),
        ((f"--to-rev={first}", "--from-backup=ftp://x"), 128, "file://"),
    ):
        scene.run(*scene.command(*flags, "--yes"), code=code)
        assert text in scene.errors

    # A copy stands for an archive that is no longer written.
    wait_until_archived(url, scene.revision)
    vanishing = shutil.ignore_patterns(f"*{TEMPORARY_MARK}*")
    stale = shutil.copytree(tmp_path / "archive", tmp_path / "stale", ignore=vanishing).as_uri()
    scene.put(a="later")
    monkeypatch.setattr(past, "UPLOAD_WAIT_S", 0)
    now = f"--to-time={datetime.now(UTC).isoformat()}"
    scene.run(*scene.command(now, f"--from-backup={stale}", source[1], "--yes"), code=1)
    assert "the archive ends before that moment" in scene.errors
    scene.client.compact(scene.clear())
    unconfirmed, timeline = (f"--from-backup={stale}", source[1]), f"--timeline={preview['timeline']}"
    scene.text(first, *unconfirmed, "--yes", code=1)
    assert (timeline in scene.errors, scene.keys) == (True, {})
    assert "No key confirms" in scene.text(first, *unconfirmed, timeline, "--dry-run", code=1)
    assert not list(tmp_path.glob("etcdpy-replay-*"))


def restore(server, snapshot, *flags):
    """Replace the data by a snapshot, with the flags from which the cluster id is derived."""
    server.kill()
    shutil.rmtree(server.data_directory)
    peer = f"http://127.0.0.1:{server.peer_port}"
    cluster = (f"--initial-cluster=default={peer}", f"--initial-advertise-peer-urls={peer}")
    command = (reference_program("etcdutl"), "snapshot", "restore", snapshot, *cluster, *flags)
    subprocess.run([*command, f"--data-dir={server.data_directory}"], check=True, capture_output=True)


@pytest.mark.release
def test_the_archive_of_another_cluster_or_timeline_is_refused(
    start, candidate, reference, tmp_path, monkeypatch
):
    url, snapshot = (tmp_path / "archive").as_uri(), tmp_path / "snapshot"
    server = Server(candidate, tmp_path, (*QUICK, OFTEN, f"--backup-url={url}"))
    scene = start(server)
    wait_until_archived(url, 1)
    shared = scene.put(a="shared")
    scene.run(f"--endpoints={server.endpoint}", *PATIENT, "snapshot", "save", str(snapshot))
    scene.client.put("/other", "archived")
    end = scene.put(b="same")
    wait_until_archived(url, end)
    server.kind, server.flags = reference, QUICK
    monkeypatch.setattr(past, "UPLOAD_WAIT_S", 0)  # nothing more is archived

    def refusal(revision=shared):
        before = scene.revision
        scene.text(revision, f"--from-backup={url}", "--yes", code=1)
        assert "is not the history of this cluster" in scene.errors
        assert scene.revision == before
        return scene.errors

    restore(server, snapshot, "--initial-cluster-token=other")
    scene = start(server)
    assert "it is of cluster" in refusal()

    restore(server, snapshot, "--bump-revision=1000", "--mark-compacted")
    scene = start(server)
    assert "raft index" in refusal()

    restore(server, snapshot)
    scene = start(server)
    assert f"it goes up to revision {end}" in refusal()
    for _ in range(20):  # entries without a revision
        scene.client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=600))
    scene.client.put("/other", "restored")
    assert scene.put(b="same") == end
    scene.clear()
    assert "key /other" in refusal()
    assert "key /other" in refusal(end)
    scene.client.compact(scene.revision)
    assert "key /other" in refusal()


@pytest.mark.release
def test_the_timeline_of_the_cluster_is_chosen(start, candidate, tmp_path):
    url = (tmp_path / "archive").as_uri()
    for number, name in enumerate(("first", "second"), 1):
        flags = (*QUICK, OFTEN, f"--backup-url={url}", "--refuse-empty-bootstrap=false")
        scene = start(Server(candidate, tmp_path / name, flags))
        eventually(lambda number=number: len(Catalog(Archive(open_store(url))).timelines) == number)
        wait_until_archived(url, 1)
        then = scene.put(a=name)
        wait_until_archived(url, scene.clear())
    first, second = Catalog(Archive(open_store(url))).timelines
    scene.text(then, f"--from-backup={url}", f"--timeline={first.id}", "--yes", code=1)
    assert scene.json(then, f"--from-backup={url}", "--yes")["timeline"] == second.id
    assert scene.keys == {"a": "second"}


@pytest.mark.release
@pytest.mark.parametrize("is_compacted", [False, True])
def test_writes_during_the_replay_are_left_alone(start, candidate, tmp_path, monkeypatch, is_compacted):
    url = (tmp_path / "archive").as_uri()
    scene = start(Server(candidate, tmp_path, (*QUICK, OFTEN, f"--backup-url={url}")))
    wait_until_archived(url, 1)
    good = scene.put(early="good", changed="good", deleted="good", reverted="good", kept="good")
    wait_until_archived(url, scene.put(changed="bad", reverted="bad"))
    replayed = past.replayed

    def write_and_replay(timeline, moment, progress):
        if moment.revision == good:
            early = scene.put(early="theirs")
            scene.put(changed="theirs", deleted=None, created="theirs")
            if is_compacted:
                scene.client.compact(early)
        return replayed(timeline, moment, progress=progress)

    monkeypatch.setattr(past, "replayed", write_and_replay)
    scene.text(good, f"--from-backup={url}", "--yes", code=1)
    if is_compacted:
        assert (scene.keys["reverted"], "at which this command began" in scene.errors) == ("bad", True)
        monkeypatch.setattr(past, "replayed", replayed)
        scene.repeat({"command": scene.errors.splitlines()[-1]}, code=1)
    assert scene.keys == {
        "early": "theirs",
        "changed": "theirs",
        "created": "theirs",
        "reverted": "good",
        "kept": "good",
    }


@pytest.mark.release
def test_rollback_and_history_do_not_scan_an_intact_archive(start, candidate, tmp_path, monkeypatch):
    url = (tmp_path / "archive").as_uri()
    scene = start(Server(candidate, tmp_path, (*QUICK, OFTEN, f"--backup-url={url}")))
    wait_until_archived(url, 1)
    first = scene.put(a="1")
    wait_until_archived(url, scene.put(a="2"))
    monkeypatch.setattr("etcdpy.operations.backup.log.scan_headers", lambda *_: pytest.fail("a scan"))
    for target in (f"--to-rev={first}", "--to-time=0s"):
        scene.run(*scene.command(target, f"--from-backup={url}", "--dry-run"))
    scene.run(f"--endpoints={scene.endpoint}", *PATIENT, "history", "/app/a", f"--from-backup={url}")


def test_a_time_that_may_mean_another_revision_is_refused(start, candidate, tmp_path, monkeypatch):
    url = (tmp_path / "archive").as_uri()
    scene = start(Server(candidate, tmp_path, (*QUICK, OFTEN, f"--backup-url={url}")))
    wait_until_archived(url, 1)
    wait_until_archived(url, revision := scene.put(a="1"))
    monkeypatch.setattr(TimelineCatalog, "is_time_uncertain", lambda *_: True)
    scene.run(*scene.command("--to-time=0s", f"--from-backup={url}", "--yes"), code=1)
    assert f"pass --to-rev={revision} instead" in scene.errors
