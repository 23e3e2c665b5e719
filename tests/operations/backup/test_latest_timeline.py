"""`--timeline=latest` selects the timeline that began last, unless another one may hold newer data."""

import json

import pytest

from etcdpy.operations.backup import names
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.archiver.environment import ArchiverLimits
from etcdpy.operations.backup.archiver.notes import SourceCluster
from etcdpy.operations.backup.archiver.timelines import DIFFERENT, ELSEWHERE, FORCED, LOST
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.errors import NotRestorableError
from etcdpy.operations.backup.format import IN_PLACE, Timeline
from tests.operations.backup.archives import SECOND, TIMELINE_ID, History, base_state
from tests.operations.backup.simulated import ArchivedCluster
from tests.support.backups import write_base

pytestmark = pytest.mark.land

SECOND_ID, THIRD_ID = "00000000000000bb", "0000000000000011"


@pytest.fixture
def archive():
    """An archive with one timeline, which ends at second 20."""
    history = History()
    history.base(5)
    history.log(6, 20)
    return history.archive


def begin(archive, timeline_id, second, parent="", *, has_base=True, reason=IN_PLACE):
    timeline = Timeline(
        id=timeline_id, cluster_id=2, created_ns=second * SECOND, reason=reason, parent=parent
    )
    archive.create_timeline(timeline)
    if has_base:
        write_base(archive, timeline, base_state(second), [b"snapshot"], b"")


def latest(archive):
    return Catalog(archive).choose_timeline("latest").id


def test_each_recovery_in_place_becomes_the_latest(archive):
    assert latest(archive) == TIMELINE_ID
    begin(archive, SECOND_ID, 30, TIMELINE_ID)
    assert latest(archive) == SECOND_ID
    begin(archive, THIRD_ID, 40, TIMELINE_ID)
    assert latest(archive) == THIRD_ID


@pytest.mark.parametrize(
    ("second", "parent", "has_base", "doubt"),
    [
        (30, "", True, "bootstrapped on empty volumes"),
        (30, TIMELINE_ID, False, "has no base"),
        (10, TIMELINE_ID, True, f"began before timeline {TIMELINE_ID} ended"),
    ],
)
def test_doubtful_timeline_is_refused_with_the_ids(archive, second, parent, has_base, doubt):
    begin(archive, SECOND_ID, second, parent, has_base=has_base)
    with pytest.raises(NotRestorableError, match=doubt) as caught:
        latest(archive)
    assert TIMELINE_ID in str(caught.value)
    assert SECOND_ID in str(caught.value)


@pytest.mark.parametrize(
    "reason",
    [
        *(ELSEWHERE, FORCED, LOST, DIFFERENT),
        *("a copy of a cluster that was still in use", "a restore at other peer URLs"),  # from 0.11.0
    ],
)
def test_no_other_timeline_becomes_the_latest(archive, reason):
    begin(archive, SECOND_ID, 30, TIMELINE_ID, reason=reason)
    with pytest.raises(NotRestorableError, match="may be a drill's"):
        latest(archive)
    assert Catalog(archive).choose_timeline(SECOND_ID).timeline.reason == reason


def test_a_copy_that_an_earlier_release_has_paused_stays_paused():
    stored = b'{"peer_urls": ["http://a:1"], "archived": {"b": 2}, "is_rewound": false, "was_in_use": true}'
    assert SourceCluster.decode(stored) == SourceCluster(["http://a:1"], {"b": 2}, was_in_use=True)
    assert json.loads(SourceCluster.decode(stored).encode()) == json.loads(stored)  # it needs each field


def test_clock_that_is_behind_does_not_make_the_parent_the_latest(archive):
    begin(archive, SECOND_ID, 40, TIMELINE_ID)
    begin(archive, THIRD_ID, 30, SECOND_ID)
    with pytest.raises(NotRestorableError, match=f"began before timeline {THIRD_ID} ended"):
        latest(archive)


def test_timeline_of_unknown_age_may_be_the_latest(archive):
    begin(archive, SECOND_ID, 30, TIMELINE_ID)
    begin(archive, THIRD_ID, 40, SECOND_ID)
    for name in (names.timeline_name(THIRD_ID), names.manifest_name(THIRD_ID, 40)):
        archive.store.delete(name)
        archive.store.create(name, b"damaged")
    with pytest.raises(NotRestorableError, match=f"may be older than timeline {THIRD_ID}"):
        latest(archive)


def test_an_idle_cluster_shows_that_a_later_timeline_has_not_replaced_it():
    cluster = ArchivedCluster(1)
    cluster.backups.limits = ArchiverLimits(check_s=20.0)
    cluster.start().write(1)
    cluster.settle()
    own = cluster.timeline()
    archive = Archive(cluster.backups.store)
    begin(archive, SECOND_ID, own.newest().time_ns // SECOND + 1, own.id)
    assert latest(archive) == SECOND_ID
    cluster.run_for(40)
    with pytest.raises(NotRestorableError, match=f"began before timeline {own.id} ended"):
        latest(archive)
