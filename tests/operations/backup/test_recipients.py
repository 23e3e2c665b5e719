"""A member pauses without a recipient, warns about another one, and reports failing uploads."""

import pytest

from etcdpy.config.logs.logger import Logger
from etcdpy.config.sources import load
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.encryption import Recipients
from tests.operations.backup.simulated import ArchivedCluster
from tests.simulation import backups
from tests.support.backups import generate_identity

pytestmark = pytest.mark.land

CURRENT, OTHER = generate_identity()[1], generate_identity()[1]


@pytest.fixture
def warnings(monkeypatch):
    found = []

    def warn(_log, message, **fields):
        if "other recipients" in message:
            found.append((fields["archive_recipients"], fields["recipients"]))

    monkeypatch.setattr(Logger, "warn", warn)
    return found


@pytest.fixture
def start(monkeypatch):
    def start(cluster, recipient, *machines):
        recipients = Recipients([recipient] if recipient else [])
        monkeypatch.setattr(backups, "Archive", lambda store: Archive(store, recipients=recipients))
        return cluster.start(*machines)

    return start


def recipients_of_the_last_segment(cluster):
    return cluster.timeline().log.last_header().recipients


@pytest.mark.release
def test_a_member_warns_once_before_it_takes_over_with_another_recipient(start, warnings):
    cluster = ArchivedCluster()
    *usual, odd = cluster.machines
    start(cluster, CURRENT, *usual).write(10)
    assert warnings == []

    start(cluster, OTHER, odd).write(20)
    assert (warnings, recipients_of_the_last_segment(cluster)) == ([([CURRENT], [OTHER])], (CURRENT,))

    cluster.set_down(True, *usual)
    cluster.write(20)
    assert (len(warnings), recipients_of_the_last_segment(cluster)) == (1, (OTHER,))
    cluster.set_down(False, *usual)
    cluster.write(20)
    assert warnings[1:] == [([OTHER], [CURRENT])] * 2


@pytest.mark.parametrize(
    ("recipient", "expected"), [(CURRENT, []), (OTHER, [([CURRENT], [OTHER])])], ids=["same", "other"]
)
def test_a_new_timeline_is_compared_with_the_latest_one(start, warnings, recipient, expected):
    first = start(ArchivedCluster(1), CURRENT)
    first.write(10)
    second = start(ArchivedCluster(1, after=first, seed=2), recipient)
    second.write(10)
    assert (len(second.timelines()), warnings) == (2, expected)


def plain_files(cluster):
    files = [
        file
        for timeline in cluster.timelines()
        for file in (*timeline.bases, *map(timeline.log.header, timeline.segments))
    ]
    return [file.name for file in files if not file.recipients]


def paused(cluster):
    return [cluster.archiver(machine).lacks_recipient for machine in cluster.running()]


@pytest.mark.release
@pytest.mark.parametrize("has_mark", [True, False], ids=["marked", "of 0.9.0"])
@pytest.mark.parametrize("size", [1, 3])
def test_another_cluster_without_a_recipient_adds_nothing_and_serves(start, size, has_mark):
    first = start(ArchivedCluster(size), CURRENT)
    first.write(10)
    if not has_mark:
        del first.backups.store.contents["encrypted"]
    before = set(first.backups.store.contents)
    second = start(ArchivedCluster(size, after=first, seed=2), None)
    second.write(60)
    assert set(second.backups.store.contents) == before
    assert len(second.acknowledged) > 200
    assert (paused(second), second.metric("upload_failing")) == ([True] * size, [1] * size)


@pytest.mark.release
def test_only_the_members_with_a_recipient_upload(start):
    cluster = ArchivedCluster()
    *usual, odd = cluster.machines
    start(cluster, CURRENT, *usual)
    cluster.run_until(lambda: "encrypted" in cluster.backups.store.contents)
    cluster.set_down(True, *usual)  # before they have stored a base
    start(cluster, None, odd).write(60)
    assert paused(cluster) == [False, False, True]
    cluster.set_down(False, *usual)
    cluster.write(10)
    cluster.settle()
    assert cluster.timeline().highest_revision() == cluster.revision()
    assert plain_files(cluster) == []


@pytest.mark.release
def test_a_plain_uploader_gives_way_to_the_first_member_with_a_recipient(start):
    cluster = ArchivedCluster()
    *usual, odd = cluster.machines
    start(cluster, None, *usual).write(10)
    start(cluster, CURRENT, odd).write(90)
    assert (paused(cluster), cluster.uploaders()) == ([True, True, False], [odd])
    assert recipients_of_the_last_segment(cluster) == (CURRENT,)


def test_none_stores_plain_text_beside_encrypted_files(start):
    first = start(ArchivedCluster(1), CURRENT)
    first.write(10)
    second = start(ArchivedCluster(1, after=first, seed=2, backup_recipient=("none",)), None)
    second.write(10)
    assert (paused(second), bool(plain_files(second))) == ([False], True)


def test_an_empty_recipient_pauses_a_new_archive_and_a_plain_one(start):
    empty = {"unmet": load(["--backup-recipient="], {}, []).unmet}
    new = start(ArchivedCluster(1, **empty), None)
    new.write(10)
    assert (paused(new), list(new.backups.store.contents)) == ([True], [])

    plain = start(ArchivedCluster(1), None)
    plain.write(10)
    later = start(ArchivedCluster(1, after=plain, seed=2, **empty), None)
    later.write(10)
    assert (paused(later), len(later.timelines())) == ([True], 1)


@pytest.mark.release
def test_members_report_while_their_uploads_fail():
    cluster = ArchivedCluster().start()
    cluster.write(10)
    assert cluster.metric("upload_failing") == [0, 0, 0]
    cluster.set_down(True)
    cluster.write(15)
    assert cluster.metric("upload_failing") == [1, 1, 1]
    cluster.set_down(False)
    cluster.settle()
    assert cluster.metric("upload_failing") == [0, 0, 0]
