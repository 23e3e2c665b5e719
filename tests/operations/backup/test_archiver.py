"""The decisions of the archiver, on a simulated clock."""

from dataclasses import replace
from itertools import pairwise
from unittest import mock

import pytest

from etcdpy.operations.backup.archiver.environment import ArchiverLimits
from etcdpy.operations.backup.archiver.lifecycle import Lifecycle
from etcdpy.operations.backup.archiver.notes import Notes
from etcdpy.operations.backup.errors import NotRestorableError, StoreError
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.raft_internal_pb2 import InternalAuthenticateRequest
from etcdpy.state.mvcc.errors import Finding
from etcdpy.storage.wal.committed_reader import CommittedReader
from etcdpy.storage.wal.log import HELD_SEGMENTS_MAX
from etcdpy.storage.wal.segment import list_segments
from tests.operations.backup.simulated import ArchivedCluster
from tests.simulation import backups
from tests.simulation.machine import EPOCH_S, Process
from tests.support.tiers import sized

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk

LOSS_S_MAX = 10.0
LITTLE_MEMORY = ArchiverLimits(segment_bytes=3000, memory_bytes_max=3000)


def assert_complete(cluster):
    """Assert that one timeline has all revisions, each in one segment."""
    timeline = cluster.timeline()
    (span,) = timeline.spans()
    assert span.last.revision == cluster.revision()
    headers = [timeline.log.header(index) for index in timeline.segments]
    assert all(one.last_index + 1 == other.first_index for one, other in pairwise(headers))
    cluster.backups.check_files(timeline)


def cut_off(cluster, machine):
    cluster.network.cut(
        [pair for one in cluster.machines for pair in ((one.id, machine.id), (machine.id, one.id))]
    )


@pytest.fixture
def clock_error_s(monkeypatch):
    """A list with the number of seconds that the wall clocks of all members are ahead."""
    error_s, right_ns = [0], Process._unix_ns
    monkeypatch.setattr(Process, "_unix_ns", lambda process: right_ns(process) + error_s[0] * 10**9)
    return error_s


@pytest.mark.release
def test_members_that_start_together_make_one_timeline_and_one_base():
    cluster = ArchivedCluster().start()
    cluster.run_for(1.0)
    assert cluster.timeline().choose().revision == 1
    cluster.write(12.0)
    cluster.settle()
    assert_complete(cluster)
    assert len(cluster.timeline().bases) == len(cluster.uploaders()) == 1


@pytest.mark.release
def test_a_busy_cluster_uploads_once_in_an_interval():
    cluster = ArchivedCluster().start()
    cluster.write(10.0)
    created, listed = cluster.requests("create"), cluster.requests("list")
    cluster.write(30.0)
    assert 5 <= cluster.requests("create") - created <= 7
    assert cluster.requests("list") - listed <= 6


@pytest.mark.release
def test_an_idle_cluster_sends_no_requests_even_with_logins_and_health_checks():
    cluster = ArchivedCluster().start()
    cluster.write(1.0)
    cluster.settle()
    before = [dict(store.counts) for store in cluster.backups.stores.values()]
    for _ in range(6):
        cluster.propose("alarm", pb.AlarmRequest(action=pb.AlarmRequest.GET))
        cluster.propose("authenticate", InternalAuthenticateRequest(name="root", simple_token="word"))
        cluster.propose("delete_range", pb.DeleteRangeRequest(key=b"missing"))
        cluster.run_for(5.0)
    assert [dict(store.counts) for store in cluster.backups.stores.values()] == before
    cluster.propose("lease_grant", pb.LeaseGrantRequest(ID=1, TTL=1000))
    cluster.settle()
    assert cluster.timeline().choose().last_index == cluster.leader().process.member.applied_index


@pytest.mark.release
@pytest.mark.parametrize("fault", ["leader dies", "uploader dies", "store fails", "uploader is cut off"])
def test_no_write_is_unarchived_for_ten_seconds(fault):
    cluster = ArchivedCluster().start()
    cluster.settle()
    followers = [machine for machine in cluster.machines if machine is not cluster.leader()]
    uploader = followers[0] if fault == "uploader dies" else cluster.leader()
    cluster.set_down(True, *(machine for machine in cluster.machines if machine is not uploader))
    cluster.write(9.0, pause_s=1.0)
    cluster.set_down(False)
    cluster.write(3.0, pause_s=1.0)
    assert cluster.uploaders() == [uploader]
    # The worst moment is just before an upload.
    segments = len(cluster.timeline().segments)
    while len(cluster.timeline().segments) == segments:
        cluster.write(0.25)
    cluster.write(4.5)
    if fault == "store fails":
        cluster.set_down(True, uploader)
    elif fault == "uploader is cut off":
        cut_off(cluster, uploader)
    else:
        uploader.crash()

    def check():
        old = [revision for at, revision in cluster.acknowledged if at < cluster.clock.now - LOSS_S_MAX + 1]
        assert cluster.timeline().choose().revision >= max(old, default=0)

    cluster.write(12.0, after_each=check)
    assert cluster.acknowledged[-1][0] > cluster.clock.now - 1


@pytest.mark.release
def test_a_member_that_is_cut_off_does_not_claim_that_all_is_archived():
    """The alert takes the lowest age of all members."""
    cluster = ArchivedCluster().start()
    cluster.settle()
    lonely = next(machine for machine in cluster.machines if machine is not cluster.leader())
    cut_off(cluster, lonely)
    cluster.set_down(True)
    cluster.write(1.0)
    cluster.run_for(35.0)
    assert min(cluster.archiver(machine).unarchived_age_s for machine in cluster.machines) > 35
    cluster.network.cut([])
    cluster.set_down(False)
    cluster.settle()
    assert_complete(cluster)


def test_a_member_that_has_stopped_does_not_continue_its_round():
    cluster = ArchivedCluster(1).start()
    cluster.settle()
    (machine,) = cluster.machines
    segments = len(cluster.timeline().segments)
    cluster.backups.stores[machine.id].after = lambda *_: machine.process.member.stop()
    cluster.propose("put", pb.PutRequest(key=b"key"))
    cluster.run_for(10.0)
    assert machine.process.member.is_stopped
    assert len(cluster.timeline().segments) == segments


def test_a_member_that_stops_before_the_first_step_of_a_task_opens_no_snapshot(monkeypatch):
    """A snapshot flushes the database, which after a failure may hold half of an entry."""
    opened, start = [], Lifecycle.start

    def start_and_stop(*arguments):
        start(*arguments)
        cluster.machines[0].process.member.stop()

    monkeypatch.setattr(Lifecycle, "start", start_and_stop)
    monkeypatch.setattr(backups, "_open_snapshot", lambda process, done: opened.append(done))
    cluster = ArchivedCluster(1)
    cluster.start().run_for(5.0)
    assert cluster.machines[0].process.member.is_stopped
    assert opened == []


@pytest.mark.release
def test_two_uploaders_write_no_overlapping_segments():
    """Each member's requests are so slow that the others take over meanwhile."""
    cluster = ArchivedCluster().start()
    cluster.backups.hanging, cluster.backups.arriving = 0.7, 0.1
    cluster.backups.releases[cluster.machines[0].id] = "another"
    cluster.write(45.0, pause_s=0.5)
    cluster.backups.heal()
    cluster.settle()
    assert cluster.requests("create") > len(cluster.timeline().segments) + 5
    assert_complete(cluster)


@pytest.mark.parametrize("restarts", [False, True])
def test_the_write_ahead_log_bridges_an_outage(restarts):
    cluster = ArchivedCluster(1, snapshot_count=20)
    cluster.backups.limits = LITTLE_MEMORY
    cluster.start().settle()
    (machine,) = cluster.machines
    cluster.set_down(True)
    cluster.write(25.0, value=bytes(300))
    assert cluster.archiver(machine).backlog.size_bytes <= LITTLE_MEMORY.memory_bytes_max + 1000
    if restarts:
        machine.crash()
        cluster.start().run_for(1.0)
    assert cluster.archiver(machine).unarchived_age_s > 20
    cluster.set_down(False)
    cluster.settle()
    assert_complete(cluster)
    at, revision = cluster.acknowledged[40]
    assert revision - 6 <= cluster.timeline().choose(time_ns=int((EPOCH_S + at) * 1e9)).revision <= revision


def test_more_than_the_memory_is_applied_between_two_ticks():
    """80 large writes, to scale. The cluster is so busy before them that batches share their marks."""
    cluster = ArchivedCluster(1, max_request_bytes=1500)
    cluster.backups.limits = ArchiverLimits(segment_bytes=4000, memory_bytes_max=32_000)
    cluster.start().settle()
    cluster.write(0.15, pause_s=0.001)
    cluster.write(0.008, value=bytes(1400), pause_s=0.0001)
    cluster.settle()
    assert_complete(cluster)


def test_the_backlog_keeps_its_limit_between_two_ticks():
    cluster = ArchivedCluster(1)
    cluster.backups.limits = LITTLE_MEMORY
    cluster.start().settle()
    backlog = cluster.archiver(cluster.leader()).backlog
    sizes = []
    cluster.write(0.03, value=bytes(1000), pause_s=0.001, after_each=lambda: sizes.append(backlog.size_bytes))
    assert 0 < max(sizes) <= LITTLE_MEMORY.memory_bytes_max
    cluster.settle()
    assert_complete(cluster)


def test_the_marks_of_a_burst_are_stored_before_the_next_tick():
    """Otherwise a flush and a crash leave more entries without a mark than one segment may have."""
    cluster = ArchivedCluster(1)
    cluster.backups.limits = LITTLE_MEMORY
    cluster.start().settle()
    cluster.set_down(True)
    member = cluster.leader().process.member
    stored = set()
    cluster.write(
        0.03, value=bytes(2000), pause_s=0.001, after_each=lambda: stored.update(Notes(member).marks)
    )
    assert len(stored) >= 20


def test_a_new_leader_uploads_the_backlog_that_it_has_dropped():
    cluster = ArchivedCluster(snapshot_count=20)
    cluster.backups.limits = LITTLE_MEMORY
    cluster.start().settle()
    cluster.set_down(True)
    cluster.write(0.05, value=bytes(1000), pause_s=0.002)
    cluster.leader().crash()
    cluster.run_until(lambda: cluster.leader() is not None)
    cluster.set_down(False)
    cluster.write(0.05, value=bytes(1000), pause_s=0.002)
    cluster.settle()
    assert_complete(cluster)


def test_a_growing_backlog_is_not_scanned_for_each_segment(monkeypatch):
    cluster = ArchivedCluster(1, snapshot_count=20)
    cluster.backups.limits = LITTLE_MEMORY
    cluster.start().settle()
    cluster.set_down(True)
    cluster.write(0.1, value=bytes(1000), pause_s=0.002)
    scan = mock.create_autospec(CommittedReader._scan, side_effect=CommittedReader._scan)
    monkeypatch.setattr(CommittedReader, "_scan", scan)
    cluster.set_down(False)
    backlog = cluster.archiver(cluster.leader()).backlog
    for _ in range(8):
        cluster.run_until(lambda before=backlog.archived_index: backlog.archived_index > before)
        cluster.propose("put", pb.PutRequest(key=b"key", value=bytes(1400)))
    cluster.settle()
    assert_complete(cluster)
    assert 0 < scan.call_count <= 3


def test_a_long_outage_that_nearly_fills_the_held_files_leaves_no_gap():
    outage_s = sized(150, 24 * 3600)
    cluster = ArchivedCluster(1, snapshot_count=20, scrub_period_s=outage_s / 10)
    cluster.backups.limits = LITTLE_MEMORY
    cluster.start().settle()
    (machine,) = cluster.machines
    cluster.set_down(True)
    until = cluster.clock.now + outage_s
    while len(list_segments(machine.disk, machine.config.data_dir / "member/wal")) < HELD_SEGMENTS_MAX:
        cluster.write(outage_s / 3000, value=bytes(1000), pause_s=outage_s / 3000)
    cluster.run_for(until - cluster.clock.now)
    cluster.set_down(False)
    cluster.settle()
    assert_complete(cluster)


@pytest.mark.parametrize("cause", ["outage", "flag was not set"])
def test_a_gap_is_recorded_and_closed_by_a_base(cause):
    cluster = ArchivedCluster(1, snapshot_count=20)
    cluster.backups.limits = LITTLE_MEMORY
    cluster.start().write(1.0)
    cluster.settle()
    (machine,), before = cluster.machines, cluster.revision()
    if cause == "outage":
        cluster.set_down(True)
    else:
        machine.process.runtime.background.observer = None
        machine.process.runtime.storage.hold_entries(0)
    cluster.write(15.0, value=bytes(1000), pause_s=0.1)
    assert len(machine.disk.list_directory(machine.config.data_dir / "member/wal")) < 10
    machine.crash()
    cluster.set_down(False)
    cluster.start().write(3.0)
    cluster.settle()
    timeline = cluster.timeline()
    first, second = timeline.spans()
    assert (first.last.revision, second.last.revision) == (before, cluster.revision())
    assert first.end_reason.startswith("a gap: ")
    assert cluster.archiver(machine).report.gaps == 1
    with pytest.raises(NotRestorableError, match="is in a gap"):
        timeline.choose(revision=before + 1)


@pytest.mark.release
@pytest.mark.parametrize("has_timeline", [True, False])
def test_a_member_that_gets_a_snapshot_leaves_the_upload_to_the_others(has_timeline):
    cluster = ArchivedCluster(snapshot_count=20)
    late, *others = cluster.machines
    cluster.simulator.world.limits = replace(cluster.simulator.world.limits, catch_up_entries_min=1000)
    cluster.start(*others)
    if has_timeline:
        cluster.start(late).settle()
        late.crash()
    cluster.write(8.0, pause_s=0.1)
    cluster.settle()
    cluster.start(late).settle()
    assert late.process.node.first_index > 20
    assert_complete(cluster)
    assert len(cluster.timeline().bases) == 1


def test_a_repaired_member_continues_the_archive():
    cluster = ArchivedCluster()
    cluster.simulator.world.rows_max = 6  # the new database is several steps ahead of the applied index
    cluster.start().write(1.0)
    cluster.settle()
    cluster.set_down(True)
    cluster.write(3.0)
    damaged = next(one for one in cluster.machines if one is not cluster.leader())
    member, backlog = damaged.process.member, cluster.archiver(damaged).backlog
    noted, offset = list(backlog.notes.marks), member.applied_index - member.state.store.revision
    member.note_damage(Finding("a page"))
    cluster.write(0.1, pause_s=0.002)
    marks = set()

    def is_repaired():
        marks.add(backlog.last_mark)
        return not member.state.damage.is_found and member.applied_index == member.commit_index

    cluster.run_until(is_repaired)
    assert all(mark.index - mark.revision >= offset for mark in marks), "a mark has a later revision"
    cluster.write(1.0)
    assert noted
    assert Notes(member).marks[: len(noted)] == noted
    cluster.set_down(False, damaged)
    cluster.run_until(lambda: not cluster.archiver(damaged).unarchived_age_s)
    assert_complete(cluster)
    assert len(cluster.timeline().bases) == 1


@pytest.mark.release
@pytest.mark.parametrize("seconds", [0.5, 8.0])
def test_a_new_cluster_with_the_same_id_gets_its_own_timeline(seconds):
    old = ArchivedCluster().start()
    old.write(4.0)
    old.settle()
    files = dict(old.backups.store.contents)
    new = ArchivedCluster(after=old, seed=2).start()
    new.set_down(True)  # until its log is shorter or longer than the old one
    new.write(seconds)
    new.set_down(False)
    new.settle()
    first, second = new.timelines()
    assert first.timeline.cluster_id == second.timeline.cluster_id
    assert (first.choose().revision, second.choose().revision) == (old.revision(), new.revision())
    assert files.items() <= new.backups.store.contents.items()


def test_an_archive_that_was_deleted_is_begun_again():
    cluster = ArchivedCluster().start()
    cluster.write(6.0)
    cluster.backups.store.contents.clear()
    cluster.write(10.0)
    cluster.settle()
    assert_complete(cluster)


def test_an_archive_that_was_replaced_by_an_older_copy_gets_no_hole():
    cluster = ArchivedCluster(1).start()
    cluster.write(6.0, pause_s=1.0)
    files = cluster.backups.store.contents
    older = dict(files)
    cluster.write(12.0, pause_s=1.0)
    files.clear()
    files.update(older)
    cluster.write(12.0, pause_s=1.0)
    cluster.settle()
    assert_complete(cluster)


def test_a_member_links_its_next_segment_to_the_one_that_has_replaced_its_last():
    cluster = ArchivedCluster(1).start()
    cluster.write(8.0)
    cluster.settle()
    timeline = cluster.timeline()
    archive, last = timeline.archive, timeline.log.last_header()
    ((_, entries),) = timeline.log.entries(last.first_index - 1, last.last_index)
    header, revision, middle = (
        timeline.log.covering(last.first_index - 1),
        last.revision_before,
        last.marks[0],
    )
    archive.store.delete(last.name)
    count = middle.index + 1 - last.first_index
    for part, marks in ((entries[:count], [middle]), (entries[count:], last.marks[1:])):
        settings = {"release": last.release, "lease_ttl_min_s": last.lease_ttl_min_s}
        header = archive.write_segment(
            timeline.id, part, revision_before=revision, marks=marks, previous=header, **settings
        )
        revision = header.revision_after
    cluster.write(2.0)
    cluster.settle()
    assert cluster.timeline().log.header(last.last_index + 1).previous_digest == header.digest
    assert_complete(cluster)


def test_a_copy_that_cannot_compare_its_log_does_not_continue_the_timeline_of_its_original():
    original = ArchivedCluster(1, snapshot_count=20).start()
    original.settle()
    place = original.archiver(original.machines[0]).backlog.notes.place
    original.write(2.0, value=b"original")
    original.settle()
    files = dict(original.backups.store.contents)

    copy = ArchivedCluster(1, after=original, seed=2, snapshot_count=20)
    copy.backups.failing = 1.0
    copy.start().write(15.0, value=bytes(1000), pause_s=0.1)
    copy.archiver(copy.machines[0]).backlog.notes.place = place
    copy.run_for(3.0)
    copy.machines[0].crash()
    copy.backups.heal()
    copy.start().settle()
    now = copy.backups.store.contents
    assert {name for name in now if name.startswith(place.timeline_id)} <= set(files)
    assert [one.choose().revision for one in copy.timelines()] == [original.revision(), copy.revision()]


def test_a_new_release_makes_a_base():
    cluster = ArchivedCluster(1).start()
    cluster.settle()
    (machine,) = cluster.machines
    for release, bases in (("next", 2), ("next", 2)):
        machine.crash()
        cluster.backups.releases[machine.id] = release
        cluster.start().write(2.0)
        cluster.settle()
        assert len(cluster.timeline().bases) == bases
    assert cluster.timeline().bases[-1].release == "next"
    assert_complete(cluster)


def test_a_log_that_outgrows_its_base_gets_another():
    cluster = ArchivedCluster(1, backup_interval_s=0.5)
    cluster.backups.limits = ArchiverLimits(log_bytes_min=0)
    cluster.start().write(10.0)
    assert len(cluster.timeline().bases) == 1
    cluster.write(10.0, value=bytes(10_000))
    assert len(cluster.timeline().bases) > 1


@pytest.mark.release
def test_old_files_are_pruned_and_the_retention_stays_restorable():
    cluster = ArchivedCluster(1, backup_interval_s=0.5, backup_retention_s=10.0).start()
    cluster.write(45.0, pause_s=0.5)
    cluster.settle()
    (span,) = cluster.timeline().spans()
    assert 10 <= EPOCH_S + cluster.clock.now - span.first.time_ns / 1e9 <= 25
    cluster.run_for(30.0)
    before = dict(cluster.backups.stores[cluster.machines[0].id].counts)
    cluster.run_for(30.0)
    assert cluster.backups.stores[cluster.machines[0].id].counts == before
    assert cluster.timeline().choose().revision == cluster.revision()


@pytest.mark.release
@pytest.mark.parametrize("is_flag_set", [False, True])
def test_only_the_flag_shortens_the_retention_of_an_archive(is_flag_set):
    """A retention of 6 s stands for the default of the two members that take over."""
    explicit = frozenset(["backup-retention"] if is_flag_set else [])
    cluster = ArchivedCluster(3, backup_interval_s=0.5, backup_retention_s=6.0, explicit=explicit)
    first, *others = cluster.machines
    first.config = replace(first.config, backup_retention_s=1000.0)
    cluster.start().set_down(True, *others)
    cluster.write(2.0, pause_s=1.0)
    first.crash()
    cluster.set_down(False)
    cluster.run_for(3.0)
    cluster.archiver(others[0]).make_base(lambda _: None)
    cluster.write(12.0, pause_s=1.0)
    timeline = cluster.timeline()
    assert (timeline.spans()[0].first.revision > 2) == is_flag_set
    assert timeline.log.last_header().retention_s == (6 if is_flag_set else 1000)
    assert [cluster.archiver(one).lacks_retention for one in others] == [not is_flag_set] * 2


def test_a_clock_that_jumps_ahead_prunes_nothing_and_is_reported(clock_error_s):
    cluster = ArchivedCluster(1, backup_interval_s=0.5, backup_retention_s=20.0).start()
    cluster.write(12.0, pause_s=1.0)
    cluster.machines[0].crash()
    cluster.backups.releases[cluster.machines[0].id] = "with a second base"
    cluster.start().write(1.0)
    clock_error_s[0] = 10**6
    cluster.write(5.0, pause_s=1.0)
    assert cluster.timeline().choose(revision=2).revision == 2
    report = cluster.archiver(cluster.machines[0]).report
    clock_error_s[0], failures = 0, report.failures
    cluster.write(1.0)
    assert report.failures > failures


@pytest.mark.release
@pytest.mark.parametrize(
    ("ahead_writes", "restarts", "later_writes"),
    [(1, False, 10), (30, False, 10), (1, False, 0), (1, True, 10)],
)
def test_a_time_at_which_the_clock_was_ahead_is_not_certain(
    clock_error_s, ahead_writes, restarts, later_writes
):
    def warnings(at):
        return "".join(cluster.timeline().choose(time_ns=int((EPOCH_S + at) * 1e9)).time_warnings())

    cluster = ArchivedCluster(1).start()
    cluster.run_for(40.0)
    cluster.write(3.0, pause_s=1.0)
    clock_error_s[0] = 30
    cluster.write(ahead_writes, pause_s=1.0)
    while_ahead = cluster.acknowledged[3][0] + 0.1
    cluster.settle()
    if restarts:
        cluster.machines[0].crash()
    clock_error_s[0] = 0
    if restarts:
        cluster.start()
    cluster.write(later_writes, pause_s=1.0)
    soon_after = cluster.clock.now
    cluster.run_for(35.0)
    cluster.write(3.0, pause_s=1.0)
    cluster.settle()
    assert "is not certain" in warnings(while_ahead)
    assert "is not certain" in warnings(soon_after)
    assert warnings(cluster.acknowledged[-2][0] + 0.1) == ""
    assert restarts or warnings(cluster.acknowledged[0][0] + 0.1) == ""


def test_a_member_that_starts_with_a_clock_that_is_ahead_keeps_the_archive(clock_error_s):
    cluster = ArchivedCluster(1, backup_retention_s=7 * 24 * 3600.0).start()
    (machine,) = cluster.machines
    for number, ahead_s in enumerate((0, 0, 10**8, 10**8)):
        machine.crash()
        clock_error_s[0] = ahead_s
        cluster.backups.releases[machine.id] = f"release {number}"  # each makes a base
        cluster.start().write(2.0, pause_s=1.0)
        cluster.settle()
    assert cluster.timeline().choose(revision=2).revision == 2


def test_pruning_that_keeps_failing_is_counted_until_it_succeeds():
    def refuse_deletions(operation, _):
        if operation == "delete":
            raise StoreError("access denied")

    cluster = ArchivedCluster(1, backup_interval_s=0.5, backup_retention_s=6.0).start()
    (machine,) = cluster.machines
    cluster.backups.stores[machine.id].before = refuse_deletions
    cluster.write(20.0, pause_s=1.0)
    assert cluster.metric("pruning_failures")[0] >= 3
    cluster.backups.stores[machine.id].before = None
    cluster.run_for(3.0)
    assert cluster.metric("pruning_failures") == [0]


def test_a_base_from_a_clock_that_is_behind_is_not_chosen_for_earlier_times(clock_error_s):
    cluster = ArchivedCluster(1).start()
    cluster.write(3.0, pause_s=1.0)
    cluster.settle()
    cluster.machines[0].crash()
    clock_error_s[0] = -100
    cluster.backups.releases[cluster.machines[0].id] = "with a second base"
    cluster.start().settle()
    cluster.run_until(lambda: len(cluster.timeline().bases) == 2)
    at, revision = cluster.acknowledged[1]
    assert cluster.timeline().choose(time_ns=int((EPOCH_S + at + 0.5) * 1e9)).revision == revision


def test_nothing_counts_as_archived_without_a_base():
    def refuse_bases(operation, _):
        if operation == "upload":
            raise StoreError("too large")

    cluster = ArchivedCluster(1).start()
    (machine,) = cluster.machines
    cluster.backups.stores[machine.id].before = refuse_bases
    cluster.write(30.0, pause_s=1.0)
    assert cluster.archiver(machine).unarchived_age_s > 29
    assert cluster.requests("upload") <= 4
    cluster.backups.stores[machine.id].before = None
    cluster.settle()
    assert_complete(cluster)


def test_each_of_a_few_quick_writes_can_be_restored_by_its_time():
    cluster = ArchivedCluster(1).start()
    cluster.settle()
    cluster.write(0.1, pause_s=0.005)
    cluster.settle()
    for at, revision in cluster.acknowledged:
        mark = cluster.timeline().choose(time_ns=int((EPOCH_S + at + 0.003) * 1e9)).mark
        assert (mark.revision, mark.is_approximate) == (revision, False)


def test_batches_of_a_long_burst_share_marks_but_its_end_is_exact():
    """Raft's log in memory is so short that it loses entries before their mark is due."""
    cluster = ArchivedCluster(1, snapshot_count=5, snapshot_catchup_entries=1).start()
    cluster.settle()
    cluster.write(0.6, pause_s=0.001)
    at, revision = cluster.acknowledged[-1]
    cluster.run_for(0.03)
    cluster.write(0.25)
    cluster.settle()
    assert_complete(cluster)
    timeline = cluster.timeline()
    assert sum(len(timeline.log.header(index).marks) for index in timeline.segments) < 200
    assert timeline.choose(time_ns=int((EPOCH_S + at + 0.003) * 1e9)).revision == revision
