"""Automatic compaction: when it is due, and to which revision."""

import pytest

from etcdpy.config.logs.logger import Logger
from etcdpy.server.interfaces.errors import Timeout
from etcdpy.server.tasks.auto_compaction import HOUR_S, AutoCompactor
from etcdpy.state.mvcc.errors import Compacted


def test_periodic_mode_compacts_to_the_revision_of_a_period_ago() -> None:
    compactor = AutoCompactor("periodic", 100.0, Logger.silent())
    found = {}
    for second in range(211):
        target = compactor.due(float(second), revision=second)
        if target is not None:
            found[second] = target
            compactor.finished(target, None)
    assert found[110] == 10
    assert found[200] == 100
    assert all(second - target == 100 for second, target in found.items())


def test_revision_mode_keeps_the_last_revisions() -> None:
    compactor = AutoCompactor("revision", 1000, Logger.silent())
    assert compactor.due(0.0, 5000) is None
    assert compactor.due(299.0, 5000) is None
    assert compactor.due(300.0, 5000) == 4000
    compactor.finished(4000, None)
    assert compactor.due(600.0, 5000) is None, "nothing new to compact"


def test_zero_retention_never_compacts() -> None:
    compactor = AutoCompactor("periodic", 0, Logger.silent())
    assert all(compactor.due(now * 1000.0, 10**6) is None for now in range(100))


def test_only_one_compaction_runs_at_a_time() -> None:
    compactor = AutoCompactor("revision", 10, Logger.silent())
    compactor.due(0.0, 100)
    assert compactor.due(300.0, 100) == 90
    assert compactor.due(600.0, 200) is None
    compactor.finished(90, None)
    assert compactor.due(900.0, 200) == 190


def test_a_revision_that_was_compacted_already_is_not_proposed_again() -> None:
    compactor = AutoCompactor("revision", 10, Logger.silent())
    assert compactor.due(0.0, 50) is None
    assert compactor.due(300.0, 50) == 40
    compactor.finished(40, Compacted())
    assert compactor.due(600.0, 50) is None


@pytest.mark.parametrize(("retention_s", "pause_s"), [(100, 10), (3 * HOUR_S, 360)])
def test_periodic_mode_catches_up_at_once_after_another_leader(retention_s, pause_s) -> None:
    compactor, found = AutoCompactor("periodic", retention_s, Logger.silent()), []
    period, back_at = int(retention_s), int(5 * retention_s)
    for second in [*range(period + 2 * pause_s), *range(back_at, back_at + period + 1)]:
        if (target := compactor.due(second, revision=second + 1)) is not None:
            found.append((second, target - 1))
            compactor.finished(target, None)
    assert found == [
        (period, 0),
        (period + pause_s, pause_s),
        (back_at, period + pause_s),
        (back_at + period, back_at),
    ]


def test_a_failed_compaction_is_proposed_again_after_a_full_pause() -> None:
    compactor = AutoCompactor("revision", 10, Logger.silent())
    compactor.due(0.0, 50)
    compactor.finished(compactor.due(1000.0, 50), Timeout())
    assert [compactor.due(now, 50) for now in (1299.0, 1300.0)] == [None, 40]
