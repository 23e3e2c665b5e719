"""Members defragment, clear their own alarm and compact at the quota by themselves; on a simulated clock."""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.kv_requests import DecodedPut
from etcdpy.server.interfaces.errors import NoSpace
from etcdpy.server.interfaces.space_report import SpaceReport
from etcdpy.server.space.actions import Action
from etcdpy.server.space.own_alarm import AlarmCause
from etcdpy.state.mvcc.errors import Finding
from etcdpy.storage.backend import BackendFull
from etcdpy.storage.backend.tally import record_bytes
from tests.server.space_cluster import SpaceCluster, count, logged

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk

QUOTA = 100_000
VALUE = bytes(1000)
RECORD = record_bytes(1040)


def full_cluster(**settings) -> SpaceCluster:
    """Return a cluster whose history of one key has raised the alarm."""
    cluster = SpaceCluster(quota_backend_bytes=QUOTA, **settings)
    while not cluster.alarms():
        cluster.put(b"key", VALUE, count=10)
    cluster.run_for(0.5)
    return cluster


def test_writes_work_within_seconds_after_a_compaction() -> None:
    cluster = full_cluster()
    cluster.run_for(25)
    assert isinstance(cluster.put(b"key")[0].error, NoSpace)
    assert [count(one, Action.DEFRAGMENT) for one in cluster.processes] == [0, 0, 0], "nothing to free"
    raised = len(cluster.alarms())
    cluster.compact()
    began = cluster.clock.now
    cluster.run_until(lambda: not cluster.alarms())
    assert cluster.clock.now - began < 5
    assert cluster.put(b"key")[0].error is None
    for action, expected in ((Action.DEFRAGMENT, 3), (Action.CLEAR_ALARM, raised)):
        assert sum(count(one, action) for one in cluster.processes) == expected
        assert [bool(line["reason"]) for line in logged(cluster, action.value)] == [True] * expected


@pytest.mark.release
@pytest.mark.parametrize("is_set_again", [False, True])
def test_the_cause_of_an_alarm_survives_a_repair_unless_an_operator_has_set_it(is_set_again) -> None:
    cluster = full_cluster()
    process = next(one for one in cluster.processes if cluster.cause(one) is AlarmCause.QUOTA)
    member = process.member
    member.note_damage(Finding("a record", is_record=True))
    member.halt()
    if is_set_again:
        alarm = pb.AlarmRequest(action="ACTIVATE", alarm="NOSPACE", memberID=member.member_id)
        cluster.propose(cluster.others(process)[0], "alarm", alarm)
    cluster.run_until(lambda: not member.state.damage.is_found)
    assert cluster.cause(process) is (AlarmCause.OPERATOR if is_set_again else AlarmCause.QUOTA)


def test_without_auto_maintenance_nothing_happens() -> None:
    cluster = full_cluster(auto_maintenance=False)
    cluster.compact()
    cluster.run_for(15)
    assert all(one.backend.quota_bytes > 0.9 * QUOTA for one in cluster.processes)
    for process in cluster.processes:
        process.api.defragment(lambda result: None)
    cluster.run_for(25)
    assert cluster.alarms()


@pytest.mark.parametrize("is_raised_before", [False, True])
def test_an_alarm_that_was_set_by_hand_stays(is_raised_before: bool) -> None:
    cluster = full_cluster() if is_raised_before else SpaceCluster(quota_backend_bytes=QUOTA)
    process = next((one for one in cluster.processes if cluster.cause(one)), cluster.processes[0])
    member_id = process.member.member_id
    cluster.propose(process, "alarm", pb.AlarmRequest(action="ACTIVATE", memberID=member_id, alarm="NOSPACE"))
    cluster.compact()
    cluster.run_for(30)
    assert cluster.alarms() == {member_id}
    lines = logged(cluster, "this member does not clear the alarm")
    assert any("by hand" in line["reason"] and "alarm disarm" in line["command"] for line in lines)


@pytest.mark.release
def test_an_alarm_that_is_set_by_hand_after_the_members_own_one_was_disarmed_stays() -> None:
    cluster = full_cluster()
    process = next(one for one in cluster.processes if cluster.cause(one))
    for action in ("DEACTIVATE", "ACTIVATE"):
        request = pb.AlarmRequest(action=action, memberID=process.member.member_id, alarm="NOSPACE")
        cluster.propose(process, "alarm", request)
    assert cluster.cause(process) is AlarmCause.OPERATOR


@pytest.mark.release
@pytest.mark.parametrize("is_flushed", [False, True])
def test_a_member_knows_its_alarm_after_a_crash(is_flushed: bool) -> None:
    cluster = SpaceCluster(quota_backend_bytes=QUOTA)
    process = cluster.others(cluster.elect())[0]
    if not is_flushed:
        process.backend.should_flush = lambda now: False
    assert not process.api.has_space(DecodedPut(b"key", bytes(QUOTA), 0))
    cluster.run_for(0.5)
    assert cluster.cause(process) is AlarmCause.QUOTA
    process = cluster.restart(process)
    assert (cluster.cause(process) is AlarmCause.QUOTA) == is_flushed
    cluster.run_until(lambda: not cluster.alarms())
    assert count(process, Action.CLEAR_ALARM) == 1


@pytest.mark.release
@pytest.mark.parametrize("report", [SpaceReport(90, 100), SpaceReport()], ids=["full", "unknown"])
def test_the_alarm_stays_while_a_reachable_member_may_be_full(report: SpaceReport) -> None:
    cluster = SpaceCluster(quota_backend_bytes=QUOTA)
    leader = cluster.elect()
    other = cluster.others(leader)[0]
    other.runtime.background.space.report = lambda: report
    assert not leader.api.has_space(DecodedPut(b"key", bytes(QUOTA), 0))
    cluster.run_for(25)
    assert cluster.alarms()
    reasons = [line["reason"] for line in logged(cluster, "this member does not clear the alarm")]
    assert sum(f"{other.member.member_id:x}" in reason for reason in reasons) == 1
    cluster.disconnect(other, *cluster.others(other))
    cluster.run_until(lambda: not leader.member.state.alarms.active)


def free_most_of_the_quota(cluster: SpaceCluster) -> None:
    cluster.put(b"key", VALUE, count=int(0.85 * QUOTA - cluster.processes[0].backend.live_bytes) // RECORD)
    cluster.run_for(0.3)
    cluster.compact()


def test_members_defragment_one_after_the_other_and_the_leader_last() -> None:
    cluster = SpaceCluster(quota_backend_bytes=QUOTA)
    periods = []

    def slow_down(process) -> None:
        defragment = process.backend.defragment

        def begin(done) -> None:
            periods.append((cluster.clock.now, cluster.clock.now + 4, process))
            process.call_later(4, defragment, done)

        process.backend.defragment = begin

    for process in cluster.processes:
        slow_down(process)
    free_most_of_the_quota(cluster)
    cluster.run_until(lambda: all(one.backend.quota_bytes < QUOTA / 2 for one in cluster.processes))
    first, second, third = periods
    assert first[1] < second[0]
    assert second[1] < third[0]
    assert third[2] is cluster.leader()


@pytest.mark.release
def test_a_defragmentation_that_fails_is_repeated_after_growing_pauses() -> None:
    cluster = SpaceCluster(quota_backend_bytes=QUOTA)
    process, times = cluster.processes[0], []

    def fail(done) -> None:
        times.append(cluster.clock.now)
        done(BackendFull("no space"))

    process.backend.defragment = fail
    free_most_of_the_quota(cluster)
    cluster.run_until(lambda: len(times) == 2)
    cluster.run_until(lambda: len(times) == 3)
    assert times[1] - times[0] >= 30
    assert times[2] - times[1] >= 60
    assert cluster.put(b"key")[0].error is None


def test_compact_on_quota_takes_the_oldest_revision_that_frees_enough() -> None:
    cluster = SpaceCluster(rows_max=6, quota_backend_bytes=QUOTA, compact_on_quota=True)
    leader = cluster.elect()
    store = leader.member.state.store
    while not count(leader, Action.COMPACT):
        cluster.put(b"key%d" % (store.revision % 3), VALUE)
        cluster.run_for(0.2)
    cluster.run_for(2)
    assert 0.6 * QUOTA - RECORD < leader.backend.live_bytes < 0.6 * QUOTA + 3 * RECORD
    (line,) = logged(cluster, Action.COMPACT.value)
    assert line["revision"] == store.compact_revision


@pytest.mark.release
def test_ten_times_the_quota_is_written_without_an_error_and_the_last_second_stays() -> None:
    """A second of writes is a fifth of the quota. `tests/cluster` has this with processes and a watcher."""
    cluster = SpaceCluster(quota_backend_bytes=QUOTA, compact_on_quota=True)
    stores = [one.member.state.store for one in cluster.processes]
    revisions = []
    for number in range(10 * QUOTA // 2000):
        (result,) = cluster.put(b"key%d" % (number % 5), bytes(1900))  # takes a tenth of a second
        assert result.error is None
        revisions.append((cluster.clock.now, result.revision))
        behind = next(revision for at, revision in revisions if at > cluster.clock.now - 1.1)
        assert all(store.compact_revision < behind for store in stores)
    assert not cluster.alarms()


def test_compact_on_quota_ends_an_alarm() -> None:
    cluster = SpaceCluster(quota_backend_bytes=QUOTA, compact_on_quota=True)
    cluster.put(b"key", VALUE, count=100)
    cluster.run_for(0.3)
    cluster.put(b"key")
    assert cluster.alarms()
    cluster.run_until(lambda: not cluster.alarms())
    assert cluster.put(b"key")[0].error is None


@pytest.mark.release
def test_compact_on_quota_keeps_history_that_would_free_too_little() -> None:
    cluster = SpaceCluster(quota_backend_bytes=QUOTA, compact_on_quota=True)
    cluster.put(b"small", count=5)
    cluster.put(b"large", bytes(int(0.87 * QUOTA)))
    cluster.run_for(3)
    assert cluster.elect().member.state.store.compact_revision == -1
    cluster.propose(cluster.elect(), "delete_range", pb.DeleteRangeRequest(key=b"large"))
    cluster.run_until(lambda: all(one.backend.live_bytes < QUOTA / 2 for one in cluster.processes))


@pytest.mark.release
@pytest.mark.parametrize("body", [b"", b"404 page not found", b"[]", b'{"size_bytes":1}', b"\xff"])
def test_a_response_that_is_no_report_leaves_the_size_unknown(body: bytes) -> None:
    assert SpaceReport.from_response(404, body) == SpaceReport()
    assert SpaceReport.from_metrics(200, body) is None
