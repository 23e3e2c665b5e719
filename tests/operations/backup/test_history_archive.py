"""`etcdpyctl history --from-backup`: authors, compacted revisions, and archives that cannot be used."""

import base64
import json
import shlex
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from etcdpy.client import Client, rpcs
from etcdpy.operations import past
from etcdpy.operations.backup import change_replay
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.documents import encode_document
from etcdpy.operations.backup.format import Gap
from etcdpy.operations.backup.store import open_store
from etcdpy.proto import rpc_pb2 as pb
from tests.operations.backup.histories import history, history_text
from tests.operations.backup.rolling_back import OFTEN, PATIENT, QUICK, PrefixScene, wait_until_archived
from tests.releases import stored_data
from tests.releases.stored_archive import KEY, OF_RELEASES, name_of
from tests.support.backups import generate_identity
from tests.support.server import Server
from tests.support.terminal import terminal

pytestmark = pytest.mark.release


@pytest.fixture
def url(tmp_path):
    return (tmp_path / "archive").as_uri()


@pytest.fixture
def start(candidate, url, tmp_path, capfd, monkeypatch):
    """Starts a server, by default with a backup, and returns its scene. The one before is stopped."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(past, "UPLOAD_WAIT_S", 120)
    monkeypatch.setattr(past, "UPLOAD_POLL_S", 0.05)
    server = Server(candidate, tmp_path)
    with ExitStack() as stack:

        def start_server(*flags, has_backup=True):
            stack.close()
            server.flags = (*QUICK, *flags, *((OFTEN, f"--backup-url={url}") if has_backup else ()))
            client = stack.enter_context(Client(stack.enter_context(server).endpoint, timeout=30))
            if has_backup:
                wait_until_archived(url, 1)
            else:
                monkeypatch.setattr(past, "UPLOAD_WAIT_S", 0)
            return PrefixScene(server.endpoint, client, "/app/", capfd, monkeypatch)

        yield start_server


def control(scene, *commands):
    for command in commands:
        scene.run(f"--endpoints={scene.endpoint}", *PATIENT, *shlex.split(command))


def put_and_archive(scene, url, **pairs):
    """Write keys, and wait until they end a segment. Return the revision and the segment's name."""
    revision = scene.put(**pairs)
    wait_until_archived(url, revision)
    timeline = Catalog(Archive(open_store(url))).timelines[-1]
    headers = map(timeline.log.header, timeline.segments)
    return revision, next((one.name for one in headers if one.revision_after == revision), None)


def test_compacted_changes_have_authors_and_can_be_undone(start, url, tmp_path):
    scene, source, user = start(), f"--from-backup={url}", "ann\x1b[2J"
    began = datetime.now(UTC)
    first = scene.put(a="good")
    control(
        scene,
        *("user add root:pw", "user grant-role root root", f"user add {user}:pw", "role add app"),
        *("role grant-permission app readwrite /app/ --prefix", f"user grant-role {user} app", "auth enable"),
        f"--user={user}:pw put /app/a bad",
        "--user=root:pw put /other 1",
        f"--user=root:pw compaction {first + 2}",
    )
    found = history(scene, source, f"--user={user}:pw", "--values")
    assert (found["rows"], found["gaps"]) == ([(first + 1, "put", "a"), (first, "put", "a")], [])
    assert [(one["user"], one["member"]) for one in found["changes"]] == [
        (user, "default"),
        (None, "default"),
    ]
    assert [base64.b64decode(one["value"]) for one in found["changes"]] == [b"bad", b"good"]
    assert all(began < datetime.fromisoformat(one["time"]) < datetime.now(UTC) for one in found["changes"])
    text = history_text(scene, source, f"--user={user}:pw")
    assert (r"ann\x1b[2J" in text, "\x1b" in text) == (True, False)

    words = shlex.split(found["command"].replace(r"$'--user=ann\x1b[2J'", "--user=root:pw"))
    scene.run(*words[1:], "--yes")
    control(scene, "--user=root:pw auth disable")
    assert scene.keys == {"a": "good"}
    assert not list(tmp_path.glob("etcdpy-replay-*"))


def test_only_the_needed_bases_are_replayed(start, url, monkeypatch):
    scene, source, revisions, times = start(), f"--from-backup={url}", [], []
    for value in "123":
        if revisions:
            control(scene, "backup now")
        times.append(datetime.now(UTC))
        revisions.insert(0, put_and_archive(scene, url, a=value)[0])
    opened, open_base = [], change_replay.opened_base
    monkeypatch.setattr(
        change_replay, "opened_base", lambda *more: opened.append(more[1]) or open_base(*more)
    )

    def search(*flags):
        opened.clear()
        return [row[0] for row in history(scene, source, *flags)["rows"]], len(opened)

    assert search() == (revisions, 3)
    assert search("--limit=1") == (revisions[:1], 1)
    assert search(f"--since={times[1].isoformat()}") == (revisions[:2], 2)
    assert search("--since=1h") == (revisions, 3)
    assert "--since means 20" in scene.errors
    assert search("--since=0s") == ([], 1)
    with terminal() as (_, received):
        history_text(scene, source)
    assert b"Replaying the log" in received


def test_only_an_early_revocation_is_certain(start, url):
    scene = start()
    for name, ttl in (("long", 600), ("short", 10)):
        lease = scene.client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=ttl)).ID
        scene.client.put(f"/app/{name}", "", lease=lease)
        scene.client.revoke(lease)
    rows = history(scene, f"--from-backup={url}")["rows"]
    assert [row[1:] for row in rows[::2]] == [("expire-or-revoke", "short"), ("revoke", "long")]
    text = history_text(scene, f"--from-backup={url}")
    assert all(part in text for part in ("lease expired or revoked", "lease revoked", "cannot restore"))


def test_the_cluster_supplies_what_the_archive_lacks(start, url, tmp_path):
    early = start(has_backup=False).put(a="before the backup")
    scene, source = start(), f"--from-backup={url}"
    kept, _ = put_and_archive(scene, url, a="kept")
    lost, segment = put_and_archive(scene, url, b="lost")
    control(scene, "backup now")
    later, _ = put_and_archive(scene, url, c="later")
    scene = start(has_backup=False)
    newest = scene.put(d="not archived")
    (tmp_path / "archive" / segment).unlink()

    found = history(scene, source)
    assert [(one["revision"], "time" in one) for one in found["changes"]] == [
        *((newest, False), (later, True), (lost, False), (kept, True), (early, False))
    ]
    assert [(gap["last_revision"], gap["missing"]) for gap in found["gaps"]] == [
        *((newest, False), (lost, False), (early, False))
    ]
    scene.client.compact(later)
    text = history_text(scene, source, "--prefix", key="a", code=1)
    assert (
        f"has a gap. Neither archive nor cluster has revisions {lost} to {lost}: {segment} is missing" in text
    )
    assert f"The history begins after revision {early}." in text
    assert f"--revert={kept} --from-backup=" in text.splitlines()[-1]
    scene.run(f"--endpoints={scene.endpoint}", *PATIENT, "kube", "deleted", source, code=1)
    assert f"the list is incomplete, because revisions {lost} to {lost} are missing" in scene.errors
    # A single key's own revision shows that the gap has not changed it.
    assert (
        f"--to-rev={early} --unchanged-since={newest}" in history(scene, source, key="a", code=1)["command"]
    )


def test_a_recorded_gap_and_an_unreadable_end_are_explained(start, url, tmp_path):
    scene = start()
    lost, lost_segment = put_and_archive(scene, url, a="1")
    control(scene, "backup now")
    _, last_segment = put_and_archive(scene, url, a="2")
    scene = start(has_backup=False)
    scene.client.compact(lost)
    base = Catalog(Archive(open_store(url))).timelines[0].bases[-1]
    manifest = replace(base, gap=Gap(0, "the store was full"))
    (tmp_path / "archive" / base.name).write_bytes(encode_document(manifest))
    (tmp_path / "archive" / lost_segment).unlink()
    (tmp_path / "archive" / last_segment).write_bytes(b"damaged")
    text = history_text(scene, f"--from-backup={url}", code=1)
    assert f"revisions {lost} to {lost}: the store was full." in text
    assert f"Warning: {last_segment} " in text


def test_the_log_leads_past_a_damaged_base(start, url, tmp_path):
    scene = start()
    first = scene.put(a="1")
    control(scene, "backup now")
    second, _ = put_and_archive(scene, url, a="2")
    scene = start(has_backup=False)
    base = Catalog(Archive(open_store(url))).timelines[0].bases[-1]
    (tmp_path / "archive" / base.name_of(base.snapshot)).write_bytes(b"damaged")
    found = history(scene, f"--from-backup={url}")
    assert (found["rows"], found["gaps"]) == ([(second, "put", "a"), (first, "put", "a")], [])


def test_unusable_archives_are_explained(start, url, tmp_path):
    private, public = generate_identity()
    (tmp_path / "key").write_text(private)
    scene, source, key = start(f"--backup-recipient={public}"), f"--from-backup={url}", tmp_path / "key"
    put_and_archive(scene, url, a="archived")
    for flags, code, text in (
        ((source,), 1, "give its key with --identity"),
        ((source, f"--identity={key}-typo"), 128, "key-typo"),
        ((f"{source}-typo",), 1, "archive-typo"),
        ((source, "--since=yesterday"), 128, "or an age"),
    ):
        history_text(scene, *flags, code=code)
        assert text in scene.errors

    for flags, text in (((), "key /app/a"), (("--initial-cluster-token=other",), "it is of cluster")):
        scene = start(*flags, f"--data-dir={tmp_path / text[:2]}", has_backup=False)
        scene.put(a="other")
        for _ in range(10):  # entries without a revision
            scene.client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=600))
        history_text(scene, source, f"--identity={key}", code=1)
        assert "is not the history of this cluster" in scene.errors
        assert text in scene.errors


@pytest.mark.parametrize("recorded", OF_RELEASES, ids=name_of)
def test_the_archives_of_earlier_releases_are_read(recorded, start, url, tmp_path):
    stored_data.unpack(recorded / "files.tar.xz", tmp_path)
    first, second = map(int, json.loads((recorded / "contents.json").read_text()))
    scene = start("--enable-v2", has_backup=False)
    scene.root = b""
    identity = [f"--identity={tmp_path / KEY}"] if (tmp_path / KEY).exists() else []
    found = history(scene, f"--from-backup={url}", "--user=root:secret", *identity)
    assert [row for row in found["rows"] if row[2] in ("last", "history")] == [
        *((second, "put", "last"), (second - 1, "put", "history")),
        *((first, "put", "last"), (first - 1, "put", "history")),
    ]
    assert {(one["user"], one["member"]) for one in found["changes"]} == {("root", "default")}
    assert found["gaps"] == []
