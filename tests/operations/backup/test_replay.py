"""A replay gives what the server had, also from the log of etcd."""

import random
import stat
import tracemalloc
from types import SimpleNamespace

import pytest

from etcdpy.api.v2.extension import store_of
from etcdpy.operations.backup import applying
from etcdpy.operations.backup.applying import Replayer, apply_entries, offline_state
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.bases import temporary_backend
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.errors import BackupError, SettingError
from etcdpy.operations.backup.moments import Moment, parse_time
from etcdpy.operations.backup.replay import replayed
from etcdpy.operations.backup.store import open_store
from etcdpy.operations.backup.workspace import PREFIX, SUFFIX, workspace
from etcdpy.operations.offline.replay_outcome import contents_of
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import Entry, EntryType
from etcdpy.server.apply.requests import decode_entry, encode_request
from etcdpy.state.mvcc.hash import run_job
from etcdpy.state.mvcc.records import encode_main
from etcdpy.storage.backend import Backend, Bucket
from tests.operations.backup.recording import Content, record

pytestmark = pytest.mark.land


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
        apply_entries(state, [entry for entry in recording.entries if entry.index <= point.mark.index])
        assert Content.of_state(state) == point.content, name
        assert (state.store.revision, state.store.hash_kv().hash) == (point.mark.revision, point.hash), name
    assert state.membership.cluster_version.short == "3.7"
    assert (len(state.membership.members), len(state.membership.removed_ids)) == (1, 1)


def test_the_log_gives_the_state_after_each_step(recording, state):
    check_each_step(recording, state)


@pytest.mark.release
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
    monkeypatch.setattr(applying, "INDEX_OPERATIONS_MAX", 50)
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


@pytest.mark.release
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


def random_log(choice, count):
    """Return puts, deletes and compactions of few keys. Some compactions are refused."""
    requests, revision = [], 1
    for _ in range(count):
        number, kind = choice.randrange(12), choice.randrange(10)
        key = b"%02d" % number + (b"" if number % 4 else b"long" * 200)
        if kind < 5:
            requests.append(("put", pb.PutRequest(key=key, value=choice.randbytes(3))))
            revision += 1
        elif kind < 8:
            end = choice.choice((b"", key + b"0", b"%02d" % (number + 3)))
            requests.append(("put", pb.PutRequest(key=key)))
            requests.append(("delete_range", pb.DeleteRangeRequest(key=key, range_end=end)))
            revision += 2
        else:
            requests.append(("compaction", pb.CompactionRequest(revision=revision - choice.randrange(4))))
    return entries_of(*requests)


def stored(state):
    backend, store = state.backend, state.store
    indexed = [key for key, _ in backend.items(Bucket.INDEX)]
    # Later links differ, as between members: a put is linked to a compacted tombstone that is still stored.
    assert not list(backend.items(Bucket.LINKS, b"", encode_main(store.compact_revision + 1)))
    return list(backend.items(Bucket.KEY)), indexed, store.hash()


@pytest.mark.release
@pytest.mark.parametrize("seed", range(4))
def test_postponed_compactions_leave_what_those_of_a_member_leave(state, tmp_path, monkeypatch, seed):
    monkeypatch.setattr(applying, "BATCH_OPERATIONS_MAX", 5)
    monkeypatch.setattr(applying, "CHECK_ENTRIES", 1 + seed)
    state.store.rows_max = 1 + seed  # deletes of more keys are staged
    choice = random.Random(seed)
    entries, replayer = random_log(choice, 200), Replayer(state)
    with temporary_backend(tmp_path / "member") as backend:
        member = offline_state(backend, 5)
        for entry in entries:
            member.applier.apply(*decode_entry(entry.data), entry.index, False, applying.NO_LIMIT)
            while member.store.compactor.step():
                pass
            replayer.apply([entry])
            assert run_job(state.store.hash_kv_job(0)) == run_job(member.store.hash_kv_job(0))
            if choice.random() < 0.04 or entry is entries[-1]:
                replayer.finish()
                assert stored(state) == stored(member)


@pytest.mark.parametrize("steps", [0, 5, 10, 20])
def test_a_replay_finishes_the_compaction_that_its_base_has_begun(state, tmp_path, steps):
    writes = [
        entry for entry in random_log(random.Random(1), 50) if decode_entry(entry.data)[0] != "compaction"
    ]
    with temporary_backend(tmp_path / "base") as backend:
        base = offline_state(backend, 5)
        for one in (base, state):
            for entry in writes:
                one.applier.apply(*decode_entry(entry.data), entry.index, False, applying.NO_LIMIT)
            one.store.compact(one.store.revision - 1)
        for _ in range(steps):
            assert base.store.compactor.step(5)
        while state.store.compactor.step():
            pass
        backend.flush_sync()
        opened = offline_state(backend, 5)
        apply_entries(opened, [])
        assert stored(opened) == stored(state)


def removals_during(state, requests):
    """Apply each request and a compaction to a store of 2 MB. Return the revisions at which records went."""
    log = [("put", pb.PutRequest(key=b"large", value=bytes(2_000_000)))]
    for number, some in enumerate(requests, 1):
        log += [*some, ("compaction", pb.CompactionRequest(revision=2 + number * len(some)))]
    first, *entries = entries_of(*log)
    apply_entries(state, [first])
    replayer, revisions = Replayer(state), set()
    for entry in entries:
        replayer.apply([entry])
        revisions.add(state.store.compactor.finished_revision)
    return revisions - {-1}


def test_compacted_records_wait_until_the_store_has_grown(state, monkeypatch):
    monkeypatch.setattr(applying, "BATCH_BYTES_MAX", 100_000)
    put = ("put", pb.PutRequest(key=b"key", value=bytes(5000)))
    assert 2 <= len(removals_during(state, [[put]] * 400)) <= 4
    assert state.backend.live_bytes < 3_000_000


def test_deleted_keys_do_not_wait_while_ranges_pass_over_them(state, monkeypatch):
    monkeypatch.setattr(applying, "POSTPONED_ROWS_MAX", 2000)
    delete = ("delete_range", pb.DeleteRangeRequest(key=b"queue/", range_end=b"queue0"))
    assert removals_during(state, [[("put", pb.PutRequest(key=b"queue/%d" % n)), delete] for n in range(150)])


@pytest.mark.release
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
            assert not replay.store.compactor.is_pending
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
        " 2023-11-14t22:13:20.000z ",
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
    for text in ("2023-11-14T22:13:20", "2023-11-14", "yesterday", "", "1700000000", "2023-11-14T14.30Z"):
        with pytest.raises(SettingError, match="such as 2026"):
            parse_time(text)
    with pytest.raises(SettingError, match="only seconds may have a fraction"):
        parse_time("2023-11-14 14:30,5Z")
