"""Log writes run in order, errors are final, and the event loop does not wait for a slow disk."""

import queue
from typing import TYPE_CHECKING

from etcdpy.server.disk.log_writer import AVERAGE_OVER, PROBE_PAUSE_S_MAX, LogWriter

if TYPE_CHECKING:
    from collections.abc import Callable


class Loop:
    """An event loop whose callbacks the test runs one by one."""

    def __init__(self) -> None:
        self.callbacks: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()

    def run_one(self) -> None:
        self.callbacks.get(timeout=60)()


def test_jobs_run_in_order_and_are_reported_in_order() -> None:
    loop, ran, reported = Loop(), [], []  # type: ignore[var-annotated]
    disk = LogWriter(loop.callbacks.put, quick_s=0)
    for number in range(50):
        assert not disk.submit(
            lambda n=number: ran.append(n), lambda error, n=number: reported.append((n, error))
        )
    for _ in range(50):
        loop.run_one()
    disk.close()
    assert ran == list(range(50))
    assert reported == [(number, None) for number in range(50)]


class Clock:
    """A clock that the test sets."""

    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


class Saves:
    """Runs saves of a given duration, one after another."""

    def __init__(self) -> None:
        self.clock, self.loop = Clock(), Loop()
        self.disk = LogWriter(self.loop.callbacks.put, quick_s=0.001, clock=self.clock)

    def save(self, seconds: float) -> bool:
        """Return whether the save ran on the event loop."""

        def job() -> None:
            self.clock.now += seconds

        waited = self.disk.submit(job, lambda error: None)
        if not waited:
            self.loop.run_one()
        return waited


def test_saves_on_a_quick_disk_run_on_the_event_loop() -> None:
    saves = Saves()
    assert all(saves.save(0.0001) for _ in range(100))
    saves.disk.close()


def test_one_slow_save_does_not_move_saves_to_the_thread() -> None:
    saves = Saves()
    saves.save(0.0001)
    assert saves.save(3)
    assert saves.save(0.0001)
    saves.disk.close()


def test_saves_on_a_slow_disk_run_in_the_thread_with_ever_fewer_probes() -> None:
    saves = Saves()
    on_loop = [saves.save(0.01) for _ in range(10_000)]
    assert sum(on_loop[:100]) < AVERAGE_OVER
    assert sum(on_loop[-400:]) <= 1, "four seconds: a slow disk is probed every five at most"
    saves.disk.close()


def test_saves_return_to_the_event_loop_when_the_disk_is_quick_again() -> None:
    saves = Saves()
    while saves.save(0.01):
        pass
    assert not saves.save(0.0001)
    saves.clock.now += PROBE_PAUSE_S_MAX
    assert all(saves.save(0.0001) for _ in range(100))
    saves.disk.close()


def test_a_failure_is_reported_for_all_later_jobs() -> None:
    loop, reported = Loop(), []  # type: ignore[var-annotated]
    disk = LogWriter(loop.callbacks.put, quick_s=0)

    def fail() -> None:
        raise OSError("no space left on device")

    ran: list[int] = []
    disk.submit(fail, reported.append)
    disk.submit(lambda: ran.append(1), reported.append)
    loop.run_one()
    loop.run_one()
    disk.close()
    assert [str(error) for error in reported] == ["no space left on device"] * 2
    assert not ran


def test_a_failure_on_the_event_loop_is_reported_as_one_in_the_thread() -> None:
    loop, reported = Loop(), []  # type: ignore[var-annotated]
    disk = LogWriter(loop.callbacks.put, quick_s=10)
    while not disk.submit(lambda: None, lambda error: None):
        loop.run_one()

    def fail() -> None:
        raise OSError("gone")

    assert not disk.submit(fail, reported.append)
    loop.run_one()
    assert not disk.submit(lambda: None, reported.append)
    loop.run_one()
    disk.close()
    assert [str(error) for error in reported] == ["gone", "gone"]
