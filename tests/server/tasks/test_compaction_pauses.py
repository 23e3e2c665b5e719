"""A compaction gives way to a flood of writes, but only while it can afford to."""

from dataclasses import replace

import pytest

from etcdpy.config.settings import Config
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.errors import Timeout
from etcdpy.server.interfaces.proposals import Result
from etcdpy.server.tasks.compaction import BUSY_PAUSE_FACTOR, Compactions
from etcdpy.storage.backend import BackendError
from tests.server.three_members import ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member


class Pauses(list):
    """A timer that only records its delays."""

    def call_later(self, delay_s, _callback):
        self.append(delay_s)


def test_a_negative_batch_limit_selects_the_default():
    assert Config(compaction_batch_limit=-1).compaction_batch_limit == 1000


def test_the_pause_is_longer_only_for_many_writes_and_without_urgency(monkeypatch):
    cluster = ThreeMembers()
    leader = cluster.elect()
    cluster.propose(leader, "put", pb.PutRequest(key=b"key"))
    member, volumes, pauses, now = leader.member, leader.runtime.background.space.volumes, Pauses(), [0.0]
    compactions, compactor = Compactions(member, volumes, pauses, list), member.state.store.compactor
    member.clock, volumes.writable_bytes, member.state.quota.limit_bytes = lambda: now[0], None, 1 << 30

    def compact(_rows_max):
        now[0] += step_s
        return True

    def factor_after(writes, pause_s=0.1):
        now[0] += pause_s
        member.applied_index += writes
        compactions._step()
        return round(pauses[-1] / step_s)

    compactions._compact, step_s = compact, 0.004
    assert [factor_after(writes) for writes in (0, 50, 300, 50)] == [1, 1, BUSY_PAUSE_FACTOR, 1]
    assert factor_after(30, 0.01) == 1, "one batch is no flood"
    assert factor_after(300) == factor_after(0, 0.01) == BUSY_PAUSE_FACTOR, "a flood has gaps"
    for owner, name, value in [
        (compactor, "revision", 2),
        (compactions, "_callbacks", [list]),
        (type(member.state.backend), "live_bytes", 700 << 20),
        (volumes, "writable_bytes", 1 << 20),
    ]:
        with monkeypatch.context() as patch:
            patch.setattr(owner, name, value)
            assert factor_after(300) == 1
        assert factor_after(300) == BUSY_PAUSE_FACTOR
    member.state.quota.limit_bytes = -1
    assert factor_after(300) == BUSY_PAUSE_FACTOR, "without a quota, the database is never nearly full"
    with monkeypatch.context() as patch:
        patch.setattr(type(compactor), "unfetched", iter)
        member.state.backend.fetch = lambda _queue, _lookups, done: compact(0) and not done()
        compactions._end_sleep()
        patch.setattr(member, "config", replace(member.config, compaction_sleep_interval_s=5.0))
        assert factor_after(300) == 2 * BUSY_PAUSE_FACTOR, "the wait for the disk counts"
    step_s = 2.0
    assert factor_after(3000) == 1


def leader_with_history(**settings):
    cluster = ThreeMembers(**settings)
    leader = cluster.elect()
    for _ in range(3):
        cluster.propose(leader, "put", pb.PutRequest(key=b"key"))
    return cluster, leader, leader.runtime.background.compactions


def test_a_compaction_outlasts_a_large_entry_and_a_failed_flush_and_ends_with_a_flush(monkeypatch):
    cluster, leader, compactions = leader_with_history(auto_compaction_retention="0")
    state, answers, flushes = leader.member.state, [], []
    state.store.compact(state.store.revision)
    compactions.when_finished(answers.append)
    with monkeypatch.context() as patch:
        patch.setattr(state.applier, "is_busy", True)
        patch.setattr(state.store.compactor, "step", lambda _: pytest.fail("it ran during the entry"))
        compactions._step()
    compactions._is_sleeping = True
    compactions._continue(BackendError("a snapshot is replacing the store"))
    state.backend.flush_unless_full = flushes.append
    cluster.run_until(lambda: not state.store.compactor.is_pending)
    assert (answers, compactions._started_at) == ([], None)
    for done in flushes:
        done(None)
    assert answers == [None]


def test_a_physical_compaction_is_answered_if_a_snapshot_has_done_its_work():
    cluster, leader, compactions = leader_with_history(auto_compaction_retention="0")
    store, answers = leader.member.state.store, []
    store.compact(store.revision)
    compactions.when_finished(answers.append)
    while store.compactor.step():
        pass
    leader.run_pending(leader.runtime.background.state_replaced)
    cluster.run_until(lambda: bool(answers))
    assert answers == [None]


def test_automatic_compactions_continue_after_a_failed_proposal():
    _, leader, compactions = leader_with_history(
        auto_compaction_mode="revision", auto_compaction_retention="1"
    )
    proposed = []

    def fail(_kind, request, done):
        proposed.append(request.revision)
        done(Result(error=Timeout()))

    leader.member.propose_as_leader = fail
    for seconds in (400, 800):
        compactions.tick(leader.member.clock() + seconds)
    assert proposed == [3, 3]
