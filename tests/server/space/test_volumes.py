"""A volume that fills up is reported, and stops the writes only if the quorum depends on its member."""

from functools import partial

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import Message, MessageType, Snapshot
from etcdpy.server.interfaces.errors import NoRoomToDelete, NoSpace
from etcdpy.server.space.actions import Action
from etcdpy.server.space.history_limit import HistoryLimit
from etcdpy.server.space.own_alarm import AlarmCause
from etcdpy.server.space.thresholds import PEER_BYTES_MIN
from etcdpy.storage.backend.errors import VolumeFull
from etcdpy.storage.backend.volume import Volume
from tests.server.space_cluster import MB, SpaceCluster, count, logged, set_free
from tests.server.three_members import TICK_S, disk

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member

PUT = pb.PutRequest(key=b"key")
WARNING = "volume is running out of disk space"


def is_admitted(process, request: pb.PutRequest | pb.TxnRequest) -> bool:
    """Propose a request like a client, and return whether it was not refused for lack of space."""
    results = []
    process.api.propose(
        "put" if isinstance(request, pb.PutRequest) else "txn", request.SerializeToString(), results.append
    )
    return not (results and isinstance(results[0].error, NoSpace))


def needed_leader() -> tuple[SpaceCluster, object]:
    """Return a cluster that has lost a follower, and its leader."""
    cluster = SpaceCluster()
    leader = cluster.elect()
    lost = cluster.others(leader)[0]
    cluster.disconnect(lost, *cluster.others(lost))
    return cluster, leader


def test_the_log_warns_early_and_again_when_half_of_the_rest_is_gone() -> None:
    cluster = SpaceCluster()
    for free, warnings in ((210, 0), (190, 1), (150, 1), (90, 2)):
        set_free(cluster.processes[0], free * MB)
        cluster.run_for(1.2)
        assert len(logged(cluster, WARNING)) == warnings
    assert logged(cluster, WARNING)[-1]["available_bytes"] == 90 * MB


@pytest.mark.parametrize(("value_bytes", "expected"), [(100, range(2, 6)), (1 << 20, range(10, 16))])
def test_ample_volumes_are_measured_once_a_second_unless_much_is_written(value_bytes, expected) -> None:
    cluster = SpaceCluster()
    leader = cluster.elect()
    measured = set()
    for number in range(15):
        volume = Volume(1, 100_000 * MB, 90_000 * MB + number)
        leader.machine.volumes = {"snap": volume, "wal": volume}
        cluster.put(b"key", bytes(value_bytes))
        cluster.run_for(0.1)
        measured.add(leader.runtime.background.space.volumes.by_name.get("data"))
    assert len(measured) in expected


def test_a_full_volume_raises_no_alarm_while_the_others_have_a_quorum() -> None:
    cluster = SpaceCluster()
    leader = cluster.elect()
    set_free(leader, 0)
    cluster.run_for(5)
    assert is_admitted(leader, PUT)
    assert not cluster.alarms()


def test_volumes_that_fill_up_together_raise_the_alarm() -> None:
    cluster = SpaceCluster()
    for free in (30, 15):
        assert not cluster.alarms()
        for process in cluster.processes:
            set_free(process, free * MB)
        cluster.run_for(5)
    assert len(cluster.alarms()) == 3


def test_the_alarm_for_a_volume_ends_when_there_is_room_with_a_margin() -> None:
    cluster, leader = needed_leader()
    set_free(leader, 50 * MB)
    cluster.run_for(3)
    assert is_admitted(leader, PUT)
    set_free(leader, 10 * MB)
    cluster.run_for(2)
    assert cluster.cause(leader) is AlarmCause.VOLUME
    assert not is_admitted(leader, PUT)
    follower = next(one for one in cluster.others(leader) if one.member.state.alarms.active)
    assert not is_admitted(follower, PUT), "its proposal would be written to the leader's log"
    assert is_admitted(leader, pb.TxnRequest()), "it only reads"
    cluster.propose(leader, "delete_range", pb.DeleteRangeRequest(key=b"key"))
    set_free(leader, 25 * MB)
    cluster.run_for(10)
    assert cluster.cause(leader) is AlarmCause.VOLUME
    set_free(leader, 900 * MB)
    cluster.run_for(6)
    assert [count(leader, one) for one in (Action.RAISE_ALARM, Action.CLEAR_ALARM)] == [1, 1]
    assert is_admitted(leader, PUT)
    assert is_admitted(follower, PUT)
    cluster.propose(leader, "put", PUT)


@pytest.mark.parametrize(("free", "is_logged"), [(74 * MB, False), (800 * MB, True)])
def test_no_write_enters_the_log_during_the_alarm_of_a_short_volume(free: int, is_logged: bool) -> None:
    """The defragmentation that ends the alarm may leave no room for another segment."""
    cluster, leader = needed_leader()
    cluster.put(b"key", bytes(MB), count=3)
    set_free(leader, 10 * MB)
    cluster.run_until(lambda: cluster.cause(leader) is AlarmCause.VOLUME)
    set_free(leader, free)
    cluster.run_for(3)
    assert leader.runtime.background.space.volumes.writable_bytes > PEER_BYTES_MIN
    alarmed = [one for one in cluster.processes if one.member.state.alarms.active]
    assert [is_admitted(one, PUT) for one in alarmed] == [is_logged, is_logged]


def test_a_defragmentation_right_after_the_alarm_may_use_the_reserve(monkeypatch) -> None:
    cluster, leader = needed_leader()
    set_free(leader, 30 * MB)
    cluster.run_for(3)
    kept = []
    monkeypatch.setattr(leader.member.state.backend, "keep_free", kept.append)
    while is_admitted(leader, pb.PutRequest(key=b"key", value=bytes(MB))):
        pass
    cluster.run_until(lambda: cluster.cause(leader) is AlarmCause.VOLUME)
    assert kept[-1] > 20 * MB
    leader.member.state.backend.growth_bytes = 5 * MB
    leader.api.defragment(lambda _: None)
    assert kept[-1] == 0


def fill_all(cluster: SpaceCluster) -> None:
    for process in cluster.processes:
        set_free(process, 0)
    cluster.run_until(lambda: len(cluster.alarms()) == 3)


def test_the_alarm_for_a_volume_stays_while_a_reachable_member_is_full() -> None:
    cluster = SpaceCluster()
    fill_all(cluster)
    *freed, full = cluster.processes
    for process in freed:
        set_free(process, 900 * MB)
    cluster.run_for(8)
    assert len(cluster.alarms()) == 3
    set_free(full, 900 * MB)
    cluster.run_until(lambda: not cluster.alarms())


def test_an_alarm_that_is_set_by_hand_on_a_full_volume_stays() -> None:
    cluster = SpaceCluster()
    fill_all(cluster)
    member_id = cluster.processes[0].member.member_id
    alarm = pb.AlarmRequest(action="ACTIVATE", memberID=member_id, alarm="NOSPACE")
    cluster.propose(cluster.elect(), "alarm", alarm)
    for process in cluster.processes:
        set_free(process, 900 * MB)
    cluster.run_for(8)
    assert cluster.alarms() == {member_id}


def segments(process) -> int:
    machine = process.machine
    return sum(
        one.endswith(".wal") for one in machine.disk.list_directory(machine.config.data_dir / "member/wal")
    )


def test_a_short_volume_keeps_only_the_log_that_a_start_and_the_backup_need() -> None:
    cluster = SpaceCluster(max_wals=50)
    for number in range(12):
        cluster.put(b"key%d" % number, bytes(3000))
    process = cluster.others(cluster.elect())[0]
    before = segments(process)
    set_free(process, 900 * MB, wal=900 * MB)
    cluster.run_for(1)
    assert segments(process) == before > 4
    process.runtime.storage.unarchived_index = process.member.applied_index - 4
    set_free(process, 900 * MB, wal=10_000)
    cluster.run_for(1)
    held = segments(process)
    process.runtime.storage.unarchived_index = 0
    cluster.put(b"key")  # the last segment may have been begun by the snapshot's record
    cluster.run_for(1)
    assert before > held > 2
    assert segments(process) == 1
    revision = process.member.state.store.revision
    assert cluster.restart(process).member.state.store.revision == revision


def test_a_short_volume_is_trimmed_while_a_slow_disk_is_always_saving() -> None:
    cluster = SpaceCluster(max_wals=50)
    leader, results = cluster.elect(), []
    for process in cluster.processes:
        process.machine.speed = disk(0.15)
        set_free(process, 900 * MB, wal=10_000 if process is leader else 900 * MB)

    def has_written_all() -> bool:
        put = pb.PutRequest(key=b"key", value=bytes(3000))
        leader.member.propose("put", put.SerializeToString(), results.append)
        return len(results) >= 30

    cluster.run_until(has_written_all)
    assert not any(result.error for result in results)
    assert segments(leader) < segments(cluster.others(leader)[0])


def test_a_snapshot_of_the_leader_releases_no_log_before_raft_has_saved_it() -> None:
    cluster = SpaceCluster(max_wals=50)
    for number in range(12):
        cluster.put(b"key%d" % number, bytes(3000))
    cluster.run_for(1)
    leader = cluster.elect().member
    process = cluster.others(cluster.elect())[0]
    member, before = process.member, segments(process)
    snapshot = Snapshot(leader.applied_index + 10, leader.raft_term, leader.node.conf_state, b"")
    member.node.step(
        Message(
            MessageType.SNAP,
            to=member.member_id,
            from_=leader.member_id,
            term=leader.raft_term,
            snapshot=snapshot,
        )
    )
    assert member.node.has_unsaved_snapshot
    for _ in range(3):  # ticks on a short volume, while the raft loop waits for an earlier save
        process.runtime.background._snapshots.trim_log()
        cluster.pass_time(TICK_S)
    assert segments(process) == before


@pytest.mark.parametrize(("keys", "is_limited"), [(3, True), (100, False)], ids=["history", "current"])
def test_history_leaves_a_third_of_the_volume_to_the_defragmentation(keys: int, is_limited: bool) -> None:
    cluster = SpaceCluster()
    for process in cluster.processes:
        process.machine.volumes = dict.fromkeys(("snap", "wal"), Volume(1, 12 * MB, 12 * MB))
    for number in range(25):
        cluster.put(b"key%d" % (number % keys), bytes(400_000))
    cluster.run_for(5)
    assert bool(cluster.alarms()) == is_limited
    cluster.compact()
    cluster.run_for(6)
    assert not cluster.alarms()


def test_the_alarm_for_history_stays_after_a_restart_while_the_history_is_counted(monkeypatch) -> None:
    cluster = SpaceCluster()
    for process in cluster.processes:
        process.machine.volumes = dict.fromkeys(("snap", "wal"), Volume(1, 12 * MB, 12 * MB))
    for number in range(25):
        cluster.put(b"key%d" % (number % 3), bytes(400_000))
    cluster.run_for(5)
    alarms = cluster.alarms()
    assert alarms
    with monkeypatch.context() as slow:
        slow.setattr(HistoryLimit, "_step", lambda _: False)  # the count makes no progress
        for process in list(cluster.processes):
            cluster.restart(process)
        cluster.run_for(10)
    assert cluster.alarms() == alarms


@pytest.mark.parametrize(("quota", "warnings"), [(600 * MB, 0), (700 * MB, 1)])
def test_a_quota_that_cannot_fit_is_reported_once(quota: int, warnings: int) -> None:
    cluster = SpaceCluster(quota_backend_bytes=quota)
    set_free(cluster.processes[0], 900 * MB)
    cluster.run_for(1)
    assert sum(line["msg"].startswith("quota does not fit") for line in cluster.lines) == warnings


def test_writes_between_two_ticks_cannot_fill_the_volume() -> None:
    cluster, leader = needed_leader()
    set_free(leader, 30 * MB)
    cluster.run_for(3)
    put, admitted = pb.PutRequest(key=b"key", value=bytes(MB)), 0
    while admitted < 30 and is_admitted(leader, put):
        admitted += 1
    assert 2 < admitted < 10


def test_the_alarm_comes_before_a_segment_that_does_not_fit_on_the_volume_of_the_log() -> None:
    cluster, leader = needed_leader()
    set_free(leader, 900 * MB, wal=1000)
    cluster.run_for(3)
    storage, put = leader.runtime.storage, pb.PutRequest(key=b"key", value=bytes(50))
    left = storage.segment_room[0]
    assert not cluster.alarms()
    while is_admitted(leader, put):
        cluster.propose(leader, "put", put)
        before, left = left, storage.segment_room[0]
        assert 0 < left < before
    cluster.run_until(lambda: cluster.cause(leader) is AlarmCause.VOLUME)
    assert logged(cluster, WARNING)[0]["path"].endswith("wal")


def test_a_delete_is_refused_if_it_would_fill_the_volumes_of_a_quorum() -> None:
    cluster = SpaceCluster()
    leader = cluster.elect()
    cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=1, TTL=1000))
    keys = [b"%030000d" % number for number in range(120)]
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, lease=1)) for key in keys]
    for start in range(0, len(puts), 40):
        cluster.propose(leader, "txn", pb.TxnRequest(success=puts[start : start + 40]))
    leader.member.state.store.rows_max = 1024
    delete = pb.DeleteRangeRequest(key=b"\0", range_end=b"\0")
    inner = pb.TxnRequest(failure=[pb.RequestOp(request_delete_range=delete)])
    requests = (delete, pb.TxnRequest(success=[pb.RequestOp(request_txn=inner)]), pb.LeaseRevokeRequest(ID=1))
    set_free(leader, 15 * MB)
    cluster.run_for(3)
    leader.api.check_room_to_delete(delete)  # the other two have room
    for process in cluster.processes:
        set_free(process, 15 * MB)
    cluster.run_for(3)
    for request in requests:
        with pytest.raises(NoRoomToDelete, match="about 100 at a time"):
            leader.api.check_room_to_delete(request)
    leader.api.check_room_to_delete(pb.DeleteRangeRequest(key=keys[0], range_end=keys[100]))
    leader.api.check_room_to_delete(pb.LeaseRevokeRequest(ID=2))


@pytest.mark.parametrize("full_members", [1, 3])
def test_a_member_that_cannot_flush_ends_unless_the_quorum_needs_it(full_members: int) -> None:
    cluster, ended = SpaceCluster(), set()
    for process in cluster.processes[:full_members]:
        backend = process.member.state.backend
        backend.lack_of_room = VolumeFull()
        backend.stop_waiting = partial(ended.add, process)
    cluster.run_for(7)
    assert (len(ended), len(cluster.alarms())) == ((1, 0) if full_members == 1 else (0, 3))
