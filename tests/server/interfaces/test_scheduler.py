"""The scheduler: slices of time, turns of the kinds of work, and jobs."""

import pytest

from etcdpy.server.interfaces.scheduler import FREE_ITERATIONS_MAX, SLICE_S, Lane, Scheduler

pytestmark = pytest.mark.land


class Loop:
    """An event loop and a clock that the test controls. `done` has the names of the steps that have run."""

    def __init__(self):
        self.now = 0.0
        self.callbacks = []
        self.done = []
        self.scheduler = Scheduler(self.callbacks.append, lambda: self.now)

    def step(self, name, seconds=2 * SLICE_S, times=1):
        """Return a step that takes some time, and returns True until it has run `times` times."""

        def run():
            self.now += seconds
            self.done.append(name)
            return self.done.count(name) < times

        return run

    def iterations(self):
        """Run the loop until it is idle. Return the steps of each iteration that has any."""
        found = []
        while self.callbacks:
            before = len(self.done)
            self.callbacks.pop()()
            assert len(self.callbacks) <= 1
            found.append("".join(self.done[before:]))
        return [steps for steps in found if steps]


def test_long_steps_of_calls_run_in_separate_iterations():
    loop = Loop()
    for name in "abc":
        loop.scheduler.run(loop.step(name))
    loop.scheduler.add(loop.step("d"))
    assert loop.done == ["a"]
    assert loop.iterations() == ["b", "c", "d"]
    loop.scheduler.run(loop.step("at once"))
    assert loop.done[-1] == "at once"


def test_kinds_share_the_time_and_one_alone_gets_all_of_it():
    loop = Loop()
    for _ in range(6):
        loop.scheduler.add(loop.step("c", SLICE_S * 0.4))
    loop.scheduler.job("long", loop.step("L", times=4), int).wake()
    assert loop.iterations() == ["ccc", "L", "ccc", "L", "L", "L"]
    assert [work.busy_s / SLICE_S for work in loop.scheduler.kinds] == pytest.approx([2.4, 0, 8])
    assert loop.scheduler.take_longest() == ("long", pytest.approx(2 * SLICE_S))
    assert loop.scheduler.take_longest() == ("", 0.0)


def test_an_urgent_job_gets_every_second_slice_and_the_others_share_the_rest():
    loop = Loop()
    for name in "abc":
        loop.scheduler.job(name, loop.step(name, times=2), int).wake()
    loop.scheduler.job("urgent", loop.step("U", times=6), int, is_urgent=True).wake()
    assert "".join(loop.iterations()) == "aUbUcUaUbUcU"


def test_a_request_of_several_iterations_waits_for_one_slice():
    loop = Loop()
    loop.scheduler.job("long", loop.step("L", times=9), int).wake()
    for _ in range(1 + FREE_ITERATIONS_MAX):
        loop.callbacks.pop()()
    assert loop.done == ["L"]
    loop.callbacks.pop()()
    assert loop.done == ["L", "L"]


def test_long_work_has_a_slice_in_each_iteration_of_a_busy_loop():
    loop = Loop()
    loop.scheduler.job("long", loop.step("L", times=9), int).wake()
    for _ in range(3):
        loop.callbacks.pop()()
        loop.now += SLICE_S / 2
    assert loop.done == ["L"] * 3


def test_a_short_call_does_not_wait_for_a_job():
    loop = Loop()
    loop.scheduler.job("long", loop.step("L"), int).wake()
    loop.scheduler.run(loop.step("c", 0.0))
    assert loop.done == ["c"]


def test_a_job_that_is_woken_often_runs_once():
    loop = Loop()
    job = loop.scheduler.job("long", loop.step("L"), int)
    for _ in range(3):
        job.wake()
    assert loop.iterations() == ["L"]


def test_a_failed_step_does_not_stop_later_steps():
    loop = Loop()
    loop.scheduler.add(lambda: 1 // 0)
    loop.scheduler.add(loop.step("a"))
    with pytest.raises(ZeroDivisionError):
        loop.callbacks.pop()()
    assert loop.iterations() == ["a"]


def test_users_take_turns_and_so_do_the_connections_of_each():
    loop = Loop()
    lanes = {name: Lane() for name in "abcd"}
    lanes["a"].user = lanes["b"].user = "flooder"
    for name, count in {"a": 3, "b": 3, "c": 2, "d": 1}.items():
        for _ in range(count):
            loop.scheduler.add(loop.step(name), lanes[name])
    assert "".join(loop.iterations()) == "acdbcabab"


def test_first_step_of_a_call_does_not_wait_for_the_steps_of_long_calls():
    loop = Loop()
    for name in "abc":
        loop.scheduler.add(loop.step(name), Lane())
    loop.scheduler.run(loop.step("small"), Lane())
    assert loop.done == ["small"]
