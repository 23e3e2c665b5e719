"""Work on the event loop reads only a few records per step while they come from the disk."""

import os
import resource
import sys
from itertools import count

import pytest

from etcdpy.operations.backup.applying import apply_entries, offline_state
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.raft_internal_pb2 import InternalRaftRequest
from etcdpy.proto.usage_pb2 import UsageRequest
from etcdpy.raft.messages import Entry
from etcdpy.server.snapshots.stream import CopiedRows, OpenSnapshot
from etcdpy.server.space.quota_compaction import HistorySearch
from etcdpy.state.mvcc.scrub import CrossCheck
from etcdpy.state.mvcc.usage_scan import UsageScan
from etcdpy.state.usage.sums import UsageSums
from etcdpy.storage.backend import BackendCorrupt, Bucket, budget
from etcdpy.storage.backend.mapping import Mapping
from tests.server.apply.stepped_state import State
from tests.server.three_members import ThreeMembers
from tests.state.mvcc_watch.conftest import RecordingSink

pytestmark = pytest.mark.land

KEYS = [b"%03d" % number for number in range(240)]
# On the slow disk, a step ends after three lookups.
STEPS_MIN = len(KEYS) // 5
EVERYTHING = {"key": b"\0", "range_end": b"\0"}


def write(state, value):
    txn = state.store.begin()
    for key in KEYS:
        txn.put(key, value)
    events = txn.end()
    state.backend.flush_sync()
    state.hub.collect(state.store.revision, events)


@pytest.fixture
def state(tmp_path):
    state = State(tmp_path / "db", 1024)
    write(state, b"old" * 1000)
    write(state, b"new" * 1000)
    yield state
    state.backend.abandon()


def chunks_of(state, **fields):
    reader, chunks = state.store.open_range(pb.RangeRequest(**EVERYTHING, **fields)), []
    while not reader.at_end:
        chunks.append(reader.read())
    reader.close()
    assert sum(map(len, chunks)) == len(KEYS)
    return chunks


def steps_of(step):
    return sum(iter(step, False))


@pytest.mark.skipif(sys.platform != "linux", reason="evicts a file from the page cache")
def test_a_step_is_ended_by_page_faults_and_not_by_time(state, monkeypatch):
    monkeypatch.setattr(budget, "perf_counter", map(float, count()).__next__)
    assert len(chunks_of(state)) == 1
    state.backend.close()
    with state.backend.path.open("rb") as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    state = State(state.backend.path, 1024)
    Mapping(state.backend.path).set_read_ahead(is_enabled=False)
    with state.backend.path.open("rb") as file:  # what the start has read ahead
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    before = resource.getrusage(resource.RUSAGE_THREAD).ru_majflt
    chunks = chunks_of(state)
    state.backend.abandon()
    if resource.getrusage(resource.RUSAGE_THREAD).ru_majflt - before < len(KEYS) // 2:
        pytest.skip("the file system keeps the file in memory")
    assert len(chunks) > 1


@pytest.mark.parametrize("fields", [{}, {"sort_target": "VALUE"}, {"revision": 2, "keys_only": True}])
def test_lists(state, slow_disk, fields):
    assert len(chunks_of(state, **fields)) >= STEPS_MIN


def test_scans_of_records(state, slow_disk):
    rows, position = state.backend.page(Bucket.KEY, b"", None, 1024)
    assert 0 < len(rows) <= 3
    assert len(state.backend.page(Bucket.KEY, position, None, 1024)[0]) == len(rows)


@pytest.mark.parametrize("counter", [7, 9], ids=["ru_majflt", "ru_inblock"])
@pytest.mark.parametrize("cached", range(10))
def test_a_step_ends_within_five_slow_lookups(monkeypatch, counter, cached):
    usage = [0] * 16
    monkeypatch.setattr(resource, "getrusage", lambda _: resource.struct_rusage(usage))
    monkeypatch.setattr(budget, "perf_counter", lambda: 0.1 * usage[counter])
    step = budget.StepBudget()
    assert not any(step.spend() for _ in range(cached))
    for reads in range(1, 6):
        usage[counter] = reads
        is_over = step.spend()
    assert is_over


def test_a_budget_ends_with_its_rows_its_bytes_or_the_disk(slow_disk):
    def lookups(step):
        return 1 + sum(1 for _ in iter(lambda: step.spend(2, 10), True))

    assert lookups(budget.StepBudget(20, 1000, may_wait=True)) == 10
    assert lookups(budget.StepBudget(20, 55, may_wait=True)) == 6
    assert lookups(budget.StepBudget(20, 1000)) == 3


def test_snapshots(state, request):
    def read():
        snapshot = OpenSnapshot(state.store, float, None, is_for_followers=False)
        return len(list(snapshot.prepare(CopiedRows()))), list(snapshot.pieces())

    write(state, b"fills the leaves" * 100)
    steps, pieces = read()
    request.getfixturevalue("slow_disk")
    slow_steps, slow_pieces = read()
    assert slow_steps >= steps + STEPS_MIN // 2
    assert len(slow_pieces) >= 3 * STEPS_MIN
    assert b"".join(slow_pieces) == b"".join(pieces)


def test_compaction(state, slow_disk):
    state.store.compact(3)
    assert steps_of(state.store.compactor.step) >= 3 * STEPS_MIN
    assert len(list(state.backend.items(Bucket.KEY))) == len(KEYS)


def test_background_scans(state, slow_disk):
    scan = UsageScan(b"", UsageSums(UsageRequest()))
    assert steps_of(lambda: scan.step(state.store)) >= STEPS_MIN
    search = HistorySearch(state.store, 1 << 30)
    assert steps_of(lambda: search.step(1024)) >= STEPS_MIN
    findings = list(CrossCheck(state.backend, state.backend.explain, 1024).steps())
    assert len(findings) >= 4 * STEPS_MIN
    assert not any(findings)


def test_page_checks_stop_between_the_large_values_of_a_leaf(state, slow_disk):
    assert len(list(state.backend.check_table_pages())) >= 2 * STEPS_MIN


@pytest.mark.release
def test_page_checks_that_stop_skip_no_value(state, slow_disk):
    data, size = state.backend.path.read_bytes(), state.backend.database.page_bytes
    starts = [start for start in range(0, len(data), size) if b"new" * 900 in data[start : start + size]]
    with state.backend.path.open("r+b", buffering=0) as file:
        for start in starts[:40]:  # more than a step's worth
            os.pwrite(file.fileno(), bytes(8), start)
            with pytest.raises(BackendCorrupt, match=f"page {start // size} has the wrong page number"):
                list(state.backend.check_table_pages())
            os.pwrite(file.fileno(), data[start : start + 8], start)
    assert len(starts) >= 40


def test_previous_values_of_events(state, slow_disk):
    sink = RecordingSink()
    state.hub.watch(b"\0", b"\0", watch_id=1, sink=sink, prev_kv=True)
    write(state, b"newest")
    state.hub.flush()
    assert not sink.responses
    assert steps_of(state.hub.catch_up) >= 2 * STEPS_MIN
    assert sink.keys(1) == [(4, KEYS)]
    assert {event.prev_kv.version for event in sink.responses[1][0][1].events} == {2}


def test_previous_values_of_a_delete(state, slow_disk):
    steps = []
    response = state.apply(pb.DeleteRangeRequest(**EVERYTHING, prev_kv=True), lambda: steps.append(1))
    assert len(steps) >= len(KEYS) // 16  # an entry visits at least twelve rows per step
    assert len(pb.DeleteRangeResponse.FromString(response).prev_kvs) == len(KEYS)


@pytest.mark.patches  # the simulator puts its own disk under the member
def test_applying(slow_disk):
    leader = ThreeMembers(rows_max=1024).elect()
    member, first = leader.member, leader.member.applied_index + 1
    entries = [Entry(member.applied_term, index) for index in range(first, first + 100)]
    leader.runtime.raft_loop.committed.add(entries)
    assert first <= member.applied_index < first + 3


@pytest.mark.parametrize("puts", [1, 2000], ids=["small", "staged"])
def test_a_replay_resumes_a_txn_that_has_waited(state, slow_disk, puts):
    txn = pb.TxnRequest(
        compare=[pb.Compare(key=key, target="VALUE", value=b"new" * 1000) for key in KEYS],
        success=[{"request_put": {"key": b"put%d" % number}} for number in range(puts)],
    )
    data = InternalRaftRequest(header={"ID": 1}, txn=txn).SerializeToString()
    replayed = offline_state(state.backend, 1)
    apply_entries(replayed, [Entry(1, 1, data=data)])
    assert (replayed.store.revision, replayed.store.range(b"put", b"puu").count) == (4, puts)


def test_a_txn_with_few_operations_does_not_pause(state, slow_disk):
    steps = []
    txn = pb.TxnRequest(
        compare=[pb.Compare(key=key, target="VALUE", value=b"new" * 1000) for key in KEYS[:3]],
        success=[{"request_put": {"key": key}} for key in KEYS[:3]],
    )
    assert pb.TxnResponse.FromString(state.apply(txn, lambda: steps.append(1))).succeeded
    assert not steps
