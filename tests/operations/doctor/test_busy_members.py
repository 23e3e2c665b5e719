"""Doctor points to `top` when a member is busy."""

import time

from etcdpy.api.rpc.grpc.backpressure import UNLIMITED
from etcdpy.api.rpc.port.overload_report import OverloadReport
from etcdpy.config.logs.logger import Logger
from etcdpy.foundation.metrics import exposition
from etcdpy.operations.doctor.metrics import parse_metrics
from tests.operations.doctor.reports import member, report


def test_a_busy_member_is_a_note(monkeypatch):
    monkeypatch.setattr(time, "thread_time", iter([10.0, 10.1, 11.7]).__next__)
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
    assert note == "Busy in the last second: m2 (80% of a core). `etcdpyctl top` shows who causes the load."
