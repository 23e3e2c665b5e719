"""A member warns before it writes for other recipients than the archive has, and reports failing uploads."""

import pytest

from etcdpy.config.logs.logger import Logger
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.encryption import Recipients, generate_identity
from tests.operations.backup.simulated import ArchivedCluster
from tests.simulation import backups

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
        recipients = Recipients([recipient])
        monkeypatch.setattr(backups, "Archive", lambda store: Archive(store, recipients=recipients))
        return cluster.start(*machines)

    return start


def recipients_of_the_last_segment(cluster):
    return cluster.timeline().log.last_header().recipients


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
