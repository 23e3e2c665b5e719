"""Doctor points to `top` when a member is busy."""

import time
from pathlib import Path
from unittest.mock import Mock

import pytest

from etcdpy.api.rpc.grpc.backpressure import UNLIMITED
from etcdpy.api.rpc.port.overload_report import OverloadReport
from etcdpy.config.logs.logger import Logger
from etcdpy.foundation.metrics import exposition
from etcdpy.operations.doctor.metrics import parse_metrics
from tests.operations.doctor.reports import member, report

pytestmark = pytest.mark.land


@pytest.mark.parametrize(
    ("run_s", "waited_s"),
    [([10.0, 10.1, 11.7], [5, 5, 5]), ([10.0, 10.1, 10.7], [5, 5, 6])],
    ids=["runs", "waits"],
)
def test_a_busy_member_is_a_note(monkeypatch, run_s, waited_s):
    monkeypatch.setattr(time, "thread_time", iter(run_s).__next__)
    monkeypatch.setattr(Path, "read_bytes", lambda _: b"1 %d 1\n" % (waited_s.pop(0) * 10**9))
    overload = OverloadReport(UNLIMITED, Logger.silent(), iter([0.0, 1.0, 3.0]).__next__)
    ratios = []
    for _ in range(2):
        overload.tick({})
        page = exposition(overload.families()) + 'etcd_server_id{server_id="1"} 1\n'
        ratios.append(parse_metrics(page).busy_ratio)
    quiet, busy = (member(number, metrics={"busy_ratio": ratio}) for number, ratio in enumerate(ratios, 1))
    found = report(quiet, busy, member(3))
    assert found.findings == ()
    (note,) = found.notes
    assert note == "Busy in the last second: m2 (80% of the time). `etcdpyctl top` shows who causes the load."


def test_the_ratio_is_not_negative_when_the_member_runs_out_of_descriptors(monkeypatch):
    monkeypatch.setattr(Path, "read_bytes", Mock(side_effect=[b"1 500000000000 1\n", OSError()]))
    overload = OverloadReport(UNLIMITED, Logger.silent(), iter([0.0, 1.0]).__next__)
    overload.tick({})
    assert "\netcdpy_event_loop_busy_ratio 0\n" in exposition(overload.families())
