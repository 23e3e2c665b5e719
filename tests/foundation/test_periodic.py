"""Periodic actions keep their pace, whether a tick or their own timer runs them."""

import random
from types import SimpleNamespace

import pytest

from etcdpy.foundation.periodic import PeriodicActions
from tests.simulation.clock import SimClock
from tests.simulation.loop import Cpu, SimLoop


@pytest.fixture
def scene():
    clock, cpu, runs = SimClock(), Cpu(), []
    loop = SimLoop(clock, random.Random(1), cpu, None, lambda: 0.0)
    periodic = PeriodicActions(loop)
    periodic.every(1.0, lambda: runs.append(clock.now))

    def run_until(when):
        clock.later(when - clock.now, lambda _: None)
        while clock.now < when:
            handler, argument = clock.next()
            handler(argument)

    return SimpleNamespace(loop=loop, cpu=cpu, periodic=periodic, runs=runs, run_until=run_until)


def test_an_early_run_replaces_the_timer_and_does_not_shift_later_runs(scene):
    scene.run_until(0.9)
    assert scene.periodic.ready_at <= 0.9
    scene.loop.run_event(scene.periodic.run_early)
    scene.run_until(3.5)
    assert scene.runs == pytest.approx([0.9, 2, 3])


def test_runs_that_a_pause_has_missed_are_left_out(scene):
    scene.cpu.paused_until = 3.5
    scene.run_until(5)
    assert scene.runs == pytest.approx([3.5, 4.5])


def test_an_exception_stops_no_action(scene):
    failures = [ValueError()]

    def fail_once():
        if failures:
            raise failures.pop()

    scene.periodic.every(0.6, fail_once)
    with pytest.raises(ValueError):  # noqa: PT011
        scene.run_until(0.7)
    scene.run_until(2.5)
    assert scene.runs == pytest.approx([1, 2])


def test_nothing_runs_after_stop(scene):
    scene.periodic.stop()
    scene.run_until(2)
    assert not scene.runs
