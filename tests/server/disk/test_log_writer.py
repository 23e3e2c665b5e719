"""Log writes run in order, and errors are final."""

import queue
from typing import TYPE_CHECKING

from etcdpy.server.disk.log_writer import LogWriter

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
    disk = LogWriter(loop.callbacks.put)
    for number in range(50):
        assert not disk.submit(
            lambda n=number: ran.append(n), lambda error, n=number: reported.append((n, error))
        )
    for _ in range(50):
        loop.run_one()
    disk.close()
    assert ran == list(range(50))
    assert reported == [(number, None) for number in range(50)]


def test_a_failure_is_reported_for_all_later_jobs() -> None:
    loop, reported = Loop(), []  # type: ignore[var-annotated]
    disk = LogWriter(loop.callbacks.put)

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
