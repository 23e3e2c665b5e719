"""Where a member gets its history id from, and that no crash or earlier release leaves it a wrong one."""

import random

import pytest

from etcdpy.raft.messages import Entry
from etcdpy.server.member.history_id import HISTORY_ID_NAME, NO_HISTORY_ID, REPEAT_S
from etcdpy.server.member.origin import Lineage
from tests.server.member.history_starts import ADDED, ELECTED, FIRST, SECOND, WAL, after_crash, recover, start
from tests.simulation.disk import SimDisk

pytestmark = pytest.mark.land


@pytest.fixture
def disk():
    disk = SimDisk()
    disk.make_directory(WAL)
    return disk


def test_the_id_is_that_of_the_first_request_and_is_durable_at_once(disk):
    history_id = start(disk)
    history_id.derive([ADDED, ELECTED])
    assert (history_id.value, history_id.is_deriving) == (NO_HISTORY_ID, True)
    history_id.derive([FIRST, SECOND])
    first = history_id.value
    assert not history_id.is_deriving
    assert after_crash(disk).value == first != NO_HISTORY_ID
    history_id.derive([FIRST])
    assert history_id.value == first
    history_id.derive([SECOND])
    assert history_id.value != first


def test_a_full_disk_delays_the_file_but_not_the_id(disk):
    history_id = start(disk)
    disk.allow(0)
    history_id.derive([FIRST])
    assert history_id.value != NO_HISTORY_ID == after_crash(disk).value
    disk.allow(None)
    history_id.tick(REPEAT_S)
    assert after_crash(disk).value == history_id.value


def test_a_damaged_file_counts_as_no_id(disk):
    start(disk).derive([FIRST])
    content = disk.read(WAL / HISTORY_ID_NAME)
    for position in range(len(content)):
        flipped = content[:position] + bytes([content[position] ^ 1]) + content[position + 1 :]
        for damaged in (flipped, content[:position]):
            disk.write(WAL / HISTORY_ID_NAME, damaged)
            assert start(disk).value == NO_HISTORY_ID


def test_the_id_of_a_snapshot_counts_only_once_that_is_installed(disk):
    history_id = start(disk)
    history_id.offer(50, Lineage(0xAA))
    assert history_id.value == after_crash(disk).value == after_crash(disk, 60).value == NO_HISTORY_ID
    restarted = disk.after_crash(random.Random(1))
    assert start(restarted, 50).value == after_crash(restarted, 70).value == 0xAA
    history_id.offer(60, Lineage(0xBB))
    history_id.snapshot_installed(50)
    assert history_id.value == after_crash(disk).value == 0xAA


def test_a_snapshot_without_an_id_ends_the_deriving_and_keeps_a_known_id(disk):
    history_id = start(disk)
    history_id.offer(40, Lineage(0xAA))
    history_id.snapshot_installed(50)
    assert (history_id.value, history_id.is_deriving) == (NO_HISTORY_ID, False)
    history_id.offer(60, Lineage(0xBB))
    history_id.snapshot_installed(60)
    history_id.snapshot_installed(70)
    assert history_id.value == 0xBB


@pytest.mark.parametrize(
    ("snapshot", "log", "applied", "derives"),
    [
        pytest.param(None, [], (0, 0), True, id="joins"),
        pytest.param(None, [ADDED], (0, 0), True, id="bootstrapped"),
        pytest.param((1, 1), [], (1, 1), True, id="restored"),
        pytest.param(None, [ADDED, ELECTED, FIRST], (2, 2), True, id="crashed before the first request"),
        pytest.param(None, [ADDED, ELECTED, FIRST, SECOND], (3, 2), False, id="upgraded"),
        pytest.param((4, 2), [], (4, 2), False, id="imported, or snapshot installed by an earlier release"),
        pytest.param(None, [ADDED, ELECTED], (3, 2), False, id="database ahead of the log"),
        pytest.param(None, [ADDED, ELECTED], (2, 3), False, id="applied entry replaces that of the log"),
    ],
)
def test_only_a_member_that_has_applied_no_request_derives(disk, snapshot, log, applied, derives):
    assert recover(disk, snapshot, log, applied).is_deriving == derives


@pytest.mark.parametrize(
    ("snapshot", "log", "applied", "is_kept"),
    [
        pytest.param(None, [ADDED, ELECTED, FIRST, SECOND], (4, 2), True, id="restarted"),
        pytest.param(None, [ADDED, ELECTED, FIRST], (0, 0), True, id="crashed before a flush"),
        pytest.param((4, 2), [], (4, 2), True, id="the first request is compacted"),
        pytest.param((1, 1), [], (1, 1), False, id="restored"),
        pytest.param(None, [ADDED, ELECTED, Entry(2, 3, data=b"other")], (3, 2), False, id="bootstrapped"),
    ],
)
def test_the_id_of_another_log_is_discarded(disk, snapshot, log, applied, is_kept):
    start(disk).derive([FIRST])
    assert bool(recover(disk, snapshot, log, applied).value) == is_kept
    assert bool(after_crash(disk).value) == is_kept


def test_a_member_is_refused_when_the_other_voters_are_no_quorum(disk):
    history_id = start(disk)
    history_id.derive([FIRST])
    history_id.report_peer(2, Lineage(0xAA))
    history_id.report_peer(9, Lineage(0xAA))
    assert not history_id.is_refused([1, 2, 3])
    assert history_id.is_refused([1, 2])
    history_id.report_peer(2, Lineage())
    assert not history_id.is_refused([1, 2])
