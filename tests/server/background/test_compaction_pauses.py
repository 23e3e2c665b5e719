"""A compaction gives way to a flood of writes, but only while it can afford to."""

from dataclasses import replace

import pytest

from etcdpy.config.settings import Config
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.background.compaction import BUSY_PAUSE_FACTOR, Compactions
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
    with monkeypatch.context() as patch:
        patch.setattr(type(compactor), "unfetched", iter)
        member.state.backend.fetch = lambda _queue, _lookups, done: compact(0) and not done()
        compactions._end_sleep()
        patch.setattr(member, "config", replace(member.config, compaction_sleep_interval_s=5.0))
        assert factor_after(300) == 2 * BUSY_PAUSE_FACTOR, "the wait for the disk counts"
    step_s = 2.0
    assert factor_after(3000) == 1
