"""Which peers a restored member refuses, for how long, and where a member gets its origin from."""

import random

import pytest

from etcdpy.server.member.origin import NO_ORIGIN, ORIGIN_BYTES, ORIGIN_NAME, RESTORED_KEY, Lineage
from etcdpy.server.member.stored_id import encode_id
from tests.server.member.history_starts import ADDED, ELECTED, FIRST, WAL, after_crash, recover, start
from tests.simulation.disk import SimDisk

pytestmark = pytest.mark.land

OURS, OTHER = 0xAA, 0xBB
RESTORED = Lineage(0, OURS, is_strict=True)
OLD_WITHOUT_ID = Lineage(0, NO_ORIGIN)
AT_RESTORE = (1, 1)


@pytest.fixture
def disk():
    disk = SimDisk()
    disk.make_directory(WAL)
    return disk


def restored(disk, log=(), applied=AT_RESTORE):
    return recover(disk, AT_RESTORE, log, applied, {RESTORED_KEY: OURS.to_bytes(ORIGIN_BYTES, "big")})


@pytest.mark.parametrize(
    ("peer", "is_refused"),
    [
        pytest.param(RESTORED, False, id="restored from equal data"),
        pytest.param(Lineage(7, OURS), False, id="restored earlier from equal data"),
        pytest.param(Lineage(), False, id="empty, or etcd"),
        pytest.param(Lineage(7), False, id="an earlier release"),
        pytest.param(Lineage(0, OTHER, is_strict=True), True, id="restored from other data"),
        pytest.param(Lineage(7, OTHER), True, id="restored earlier from other data"),
        pytest.param(Lineage(7, NO_ORIGIN), True, id="from before the restore"),
        pytest.param(OLD_WITHOUT_ID, True, id="from before the restore, without an id"),
    ],
)
def test_a_restored_member_refuses_other_data(disk, peer, is_refused):
    history_id = restored(disk)
    assert history_id.lineage == RESTORED
    assert history_id.refuses(peer) == peer.conflicts_with(RESTORED) == is_refused


def test_equal_ids_win_over_origins():
    assert not Lineage(7, OURS, is_strict=True).conflicts_with(Lineage(7, OTHER))
    assert Lineage(7, OURS).conflicts_with(Lineage(8, OURS))


@pytest.mark.parametrize("by_snapshot", [False, True])
def test_a_late_member_accepts_an_imported_peer_once_it_has_caught_up(disk, by_snapshot):
    history_id = restored(disk)
    history_id.report_peer(2, OLD_WITHOUT_ID)
    history_id.report_peer(3, Lineage())
    assert history_id.foreign.keys() == {2}
    if by_snapshot:
        history_id.snapshot_installed(9)  # from etcd, so without an id
    else:
        history_id.derive([FIRST])
    assert not history_id.refuses(OLD_WITHOUT_ID)
    assert not RESTORED.conflicts_with(history_id.lineage)


def test_data_that_predates_a_restored_majority_is_refused_until_it_is_replaced(disk):
    history_id = restored(disk)
    history_id.report_peer(2, OLD_WITHOUT_ID)
    history_id.report_peer(3, RESTORED)
    history_id.derive([FIRST])
    history_id.report_peer(3, history_id.lineage)
    history_id.report_peer(2, OLD_WITHOUT_ID)
    assert history_id.foreign.keys() == {2}
    announced = []
    history_id.on_learned = lambda: announced.append(history_id.lineage)
    history_id.report_peer(2, Lineage())
    assert announced == [Lineage(history_id.value, OURS)]


@pytest.mark.parametrize(
    ("snapshot", "log", "applied", "origin"),
    [
        pytest.param(None, [], (0, 0), None, id="joins"),
        pytest.param(None, [ADDED, ELECTED], (2, 2), None, id="bootstrapped"),
        pytest.param(AT_RESTORE, [ELECTED], (2, 2), None, id="restored by an earlier release"),
        pytest.param(None, [ADDED, ELECTED, FIRST], (0, 0), NO_ORIGIN, id="upgraded, and not flushed"),
    ],
)
def test_the_origin_of_other_data_is_discarded(disk, snapshot, log, applied, origin):
    disk.write(WAL / ORIGIN_NAME, encode_id(OTHER))
    assert recover(disk, snapshot, log, applied).lineage == Lineage(0, origin)
    assert ORIGIN_NAME not in disk.list_directory(WAL)


@pytest.mark.parametrize("content", [encode_id(OTHER), b"damaged"])
def test_the_restored_database_corrects_the_file(disk, content):
    disk.write(WAL / ORIGIN_NAME, content)
    assert restored(disk).lineage == RESTORED
    assert disk.read(WAL / ORIGIN_NAME) == encode_id(OURS)


def test_the_origin_outlasts_the_restored_database(disk):
    history_id = restored(disk)
    assert recover(disk, AT_RESTORE, [], AT_RESTORE, failure=OSError()).lineage == RESTORED
    history_id.derive([FIRST])
    assert recover(disk, AT_RESTORE, [ELECTED, FIRST], (3, 2)).lineage == Lineage(history_id.value, OURS)


def test_a_member_that_an_earlier_release_has_run_is_not_strict(disk):
    assert restored(disk, [ELECTED, FIRST], (3, 2)).lineage == Lineage(0, OURS)


def test_a_snapshot_passes_the_origin_on_also_across_a_crash(disk):
    history_id = start(disk)
    history_id.offer(50, Lineage(7, OURS))
    assert history_id.lineage == after_crash(disk).lineage == Lineage()
    assert start(disk.after_crash(random.Random(1)), 50).lineage == Lineage(7, OURS)
    history_id.snapshot_installed(50)
    assert history_id.lineage == after_crash(disk).lineage == Lineage(7, OURS)


@pytest.mark.parametrize(("snapshot", "is_adopted"), [(AT_RESTORE, True), (None, False)])
def test_only_a_member_restored_without_an_origin_adopts_that_of_its_peer(disk, snapshot, is_adopted):
    history_id = recover(disk, snapshot, [], snapshot or (0, 0))
    history_id.report_peer(2, RESTORED)
    assert not history_id.lineage.is_strict
    history_id.derive([FIRST])
    assert history_id.refuses(RESTORED) != is_adopted


@pytest.mark.parametrize(
    ("snapshot", "log", "applied", "is_empty"),
    [
        pytest.param(None, [ADDED], (0, 0), True, id="at its first start"),
        pytest.param(None, [ADDED, ELECTED], (2, 2), True, id="restarted after an election"),
        pytest.param(None, [ADDED, ELECTED, FIRST], (0, 0), False, id="with a request"),
        pytest.param(None, [ADDED], (9, 2), False, id="with a database that is ahead of the log"),
        pytest.param(None, [], (0, 0), False, id="joining"),
        pytest.param(AT_RESTORE, [ELECTED], AT_RESTORE, False, id="restored by etcdutl"),
        pytest.param((50, 2), [], (50, 2), False, id="with a snapshot"),
    ],
)
def test_which_member_is_an_empty_founder(disk, snapshot, log, applied, is_empty):
    first, second = (recover(disk, snapshot, log, applied) for _ in range(2))
    assert first.is_empty_founder == is_empty
    first.derive([FIRST])
    second.snapshot_installed(60)
    assert (first.is_empty_founder, second.is_empty_founder) == (False, False)
