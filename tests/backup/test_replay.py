"""A replay gives what the server had, also from the log of etcd."""

import stat
import tracemalloc
from types import SimpleNamespace

import pytest

from etcdpy.backend import Backend, Bucket
from etcdpy.backup import applying
from etcdpy.backup.applying import apply_entries, offline_state
from etcdpy.backup.archive import Archive
from etcdpy.backup.catalog import Catalog
from etcdpy.backup.errors import BackupError, SettingError
from etcdpy.backup.moments import Moment, parse_time
from etcdpy.backup.replay import replayed
from etcdpy.backup.store import open_store
from etcdpy.backup.workspace import PREFIX, SUFFIX, workspace
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import Entry, EntryType
from etcdpy.server.apply.requests import encode_request
from etcdpy.utl.backup.outcome import contents_of
from etcdpy.v2.extension import store_of
from tests.backup.recording import Content, record


@pytest.fixture
def state(tmp_path):
    backend = Backend.open(tmp_path / "db", sync=False)
    yield offline_state(backend, 5)
    backend.abandon()


def timeline_at(url):
    return Catalog(Archive(open_store(url))).choose_timeline()


def entries_of(*requests):
    return [
        Entry(1, index, EntryType.NORMAL, encode_request(kind, request.SerializeToString(), index))
        for index, (kind, request) in enumerate(requests, 1)
    ]


def check_each_step(recording, state):
    for name, point in recording.points.items():
        apply_entries(state, recording.entries, index_max=point.mark.index)
        assert Content.of_state(state) == point.content, name
        assert (state.store.revision, state.store.hash_kv().hash) == (point.mark.revision, point.hash), name
    assert state.membership.cluster_version.short == "3.7"
    assert (len(state.membership.members), len(state.membership.removed_ids)) == (1, 1)


def test_the_log_gives_the_state_after_each_step(recording, state):
    check_each_step(recording, state)


def test_the_log_of_etcd_gives_the_state_after_each_step(reference, state, tmp_path):
    recording = record(reference, tmp_path / "etcd")
    check_each_step(recording, state)
    with replayed(timeline_at(recording.write(tmp_path / "archive")), Moment(), parent=tmp_path) as replay:
        assert Content.of_state(replay.state) == recording.points["end"].content


def test_a_replay_has_the_keys_of_the_v2_api(recording, tmp_path):
    moment = Moment(time_ns=recording.points["full"].mark.time_ns)
    with replayed(timeline_at(recording.write(tmp_path / "archive")), moment, parent=tmp_path) as replay:
        assert store_of(replay.state).get("/1/old").node.value == "api"


def test_no_lease_expires_during_a_replay(state):
    grant, put = pb.LeaseGrantRequest(ID=1, TTL=1), pb.PutRequest(key=b"lock", lease=1)
    elected = Entry(2, 3, EntryType.NORMAL, b"")  # on a leader, this starts the deadlines
    apply_entries(state, [*entries_of(("lease_grant", grant), ("put", put)), elected])
    (lease,) = state.lessor.leases()
    assert (lease.ttl, lease.expires_at, list(lease.keys)) == (5, float("inf"), [b"lock"])


def test_unflushed_changes_are_bounded(state, monkeypatch):
    monkeypatch.setattr(applying, "BATCH_OPERATIONS_MAX", 100)
    monkeypatch.setattr(applying, "BATCH_BYTES_MAX", 100_000)
    puts = [pb.PutRequest(key=b"%d" % n, value=bytes(30_000 * (n < 20))) for n in range(1000)]
    pending = []

    def observed():
        for entry in entries_of(*[("put", put) for put in puts]):
            pending.append(state.backend.pending_operations)
            yield entry

    apply_entries(state, observed())
    assert max(pending[:20]) < 15
    assert max(pending) < 300


@pytest.mark.parametrize(
    "large",
    [
        ("delete_range", pb.DeleteRangeRequest(key=b"\0", range_end=b"\0")),
        ("lease_revoke", pb.LeaseRevokeRequest(ID=1)),
    ],
    ids=["delete", "revoke"],
)
def test_a_large_entry_is_flushed_in_parts(state, monkeypatch, large):
    puts = [("put", pb.PutRequest(key=b"%d" % number, lease=1)) for number in range(2100)]
    entries = entries_of(("lease_grant", pb.LeaseGrantRequest(ID=1)), *puts, large, puts[0])
    apply_entries(state, entries[:-2])
    monkeypatch.setattr(applying, "BATCH_OPERATIONS_MAX", 1000)
    flushes = state.backend.flushed_batches
    apply_entries(state, entries[:-1])
    assert state.backend.flushed_batches > flushes + 4
    assert (state.store.revision, state.store.counts.total, state.store.range(b"0", b"a").count) == (
        2102,
        0,
        0,
    )
    assert (
        len(list(state.store.events_between(2102, 2102)))
        == state.store.range(b"0", b"a", revision=2101).count
        == 2100
    )


def test_large_values_are_copied_in_small_pages(state):
    puts = [("put", pb.PutRequest(key=b"%d" % number, value=bytes(100_000))) for number in range(200)]
    apply_entries(state, entries_of(*puts))
    tracemalloc.start()
    try:
        with contents_of(SimpleNamespace(state=state)) as contents:
            assert sum(1 for _ in contents.items(Bucket.KEY)) == 200
        assert tracemalloc.get_traced_memory()[1] < 8_000_000
    finally:
        tracemalloc.stop()


def test_a_revision_is_the_state_right_after_its_write(recording, tmp_path):
    timeline, points = timeline_at(recording.write(tmp_path / "archive")), recording.points
    assert points["last put"].mark.revision == points["end"].mark.revision
    for name in ("start", "compacted", "last put"):  # a base has the revision of the first two
        with replayed(timeline, Moment(points[name].mark.revision), parent=tmp_path) as replay:
            assert Content.of_state(replay.state) == points[name].content
            assert replay.index < points[name].mark.index or name == "start"
    with replayed(timeline, Moment(points["keys"].mark.revision - 1), parent=tmp_path) as replay:
        assert [kv.version for kv in Content.of_state(replay.state).keys] == [1, 1]


def test_temporary_files_are_private_and_removed(recording, tmp_path, monkeypatch):
    timeline, temporary = timeline_at(recording.write(tmp_path / "archive")), tmp_path / "tmp"
    monkeypatch.setenv("TMPDIR", str(temporary))
    with (
        pytest.raises(BackupError, match="Set TMPDIR"),
        replayed(timeline, Moment()),
    ):
        pass
    (temporary / f"{PREFIX}abandoned{SUFFIX}").mkdir(parents=True)
    (temporary / "other").mkdir()
    with replayed(timeline, Moment()) as replay, workspace() as second:
        assert set(temporary.iterdir()) == {replay.directory, second, temporary / "other"}
        assert stat.S_IMODE(replay.directory.stat().st_mode) == 0o700
    assert [path.name for path in temporary.iterdir()] == ["other"]


@pytest.mark.parametrize(
    "text",
    [
        "2023-11-14T22:13:20Z",
        " '2023-11-14t22:13:20.000z' ",
        "2023-11-14 23:13:20+01:00",
        "2023-11-14 17:13:20 -0500",
        "2023-11-14 22:13:20 UTC",
        "2023-11-14 23:13:20 +0100 CET",
    ],
)
def test_forms_of_a_time(text):
    assert parse_time(text) == 1_700_000_000 * 10**9


def test_a_time_has_nanoseconds_and_a_zone():
    assert parse_time("1970-01-01T00:00:01.12345678Z") == 1_123_456_780
    for text in ("2023-11-14T22:13:20", "2023-11-14", "yesterday", "", "1700000000"):
        with pytest.raises(SettingError, match="such as 2026"):
            parse_time(text)
