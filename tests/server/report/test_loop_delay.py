"""What operators see of a busy event loop: its delay, the backlog of long work, and a log line."""

import json
from types import SimpleNamespace

import pytest

from etcdpy.config.logs.logger import Level, Logger
from etcdpy.foundation.metrics.exposition import exposition
from etcdpy.server.report.metrics import member_families
from tests.server.three_members import ThreeMembers
from tests.support.scrape import parse

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member


@pytest.fixture
def ticking():
    """A leader whose own timer ticks, with its warnings about the event loop and its metrics."""
    cluster = ThreeMembers()
    process = cluster.elect()
    lines = []
    process.member.log = Logger(Level.WARN, [SimpleNamespace(write=lines.append)])
    process.backend.open_readers = 1  # a metric that the simulated backend lacks
    process.runtime.start()
    return SimpleNamespace(
        cluster=cluster,
        process=process,
        blocked=lambda: [
            (line["work"], line["took"])
            for line in map(json.loads, lines)
            if line["msg"] == "event loop was blocked"
        ],
        value=lambda name, **labels: parse(
            exposition(
                member_families(process.member, process.runtime.background, process.runtime.storage, 0.0)
            )
        ).value(name, **labels),
    )


def late_ticks(ticking):
    name = "etcdpy_event_loop_delay_seconds"
    return ticking.value(name + "_count") - ticking.value(name + "_bucket", le="0.064")


def test_an_idle_member_counts_its_ticks_and_logs_nothing(ticking):
    ticking.cluster.pass_time(0.55)
    assert ticking.value("etcdpy_event_loop_delay_seconds_count") >= 5
    assert late_ticks(ticking) == 0
    assert ticking.blocked() == []


def test_a_long_step_is_measured_and_logged_once_with_its_kind(ticking):
    clock, waiting = ticking.cluster.clock, [0.25, 0.0]

    def step():
        clock.now += waiting.pop()
        return bool(waiting)

    ticking.process.member.scheduler.job("sorting", step, waiting.__len__).wake()
    assert ticking.value("etcdpy_scheduler_backlog", kind="sorting") == 2
    ticking.process.run_pending()
    ticking.cluster.pass_time(0.5)
    assert ticking.value("etcdpy_scheduler_backlog", kind="sorting") == 0
    assert ticking.value("etcdpy_scheduler_busy_seconds_total", kind="sorting") == pytest.approx(0.25)
    ((work, took),) = ticking.blocked()
    assert work == "sorting"
    assert float(took.removesuffix("ms")) == pytest.approx(250, abs=1)


def test_a_pause_of_the_process_is_not_blamed_on_long_work(ticking):
    ticking.process.member.scheduler.note("compaction", 0.003)
    ticking.process.machine.cpu.paused_until = ticking.cluster.clock.now + 0.4
    ticking.cluster.pass_time(0.7)
    assert late_ticks(ticking) == 1
    assert [work for work, _ in ticking.blocked()] == ["requests, or a pause of the process"]
