"""`FlushQueue` flushes all connections once per iteration of the event loop; errors do not spread."""

from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.api.rpc.port.connection import FlushQueue

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.land


class Loop:
    """An event loop whose iterations are run by the test."""

    def __init__(self) -> None:
        self.scheduled: list[Callable[[], None]] = []
        self.errors: list[Exception] = []

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        self.errors.append(context["exception"])

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.scheduled.append(callback)

    def run_once(self) -> None:
        scheduled, self.scheduled = self.scheduled, []
        for callback in scheduled:
            callback()


class Connection:
    """Counts its flushes and calls a function on each one."""

    def __init__(self, on_flush: Callable[[], None] = lambda: None) -> None:
        self.flushes = 0
        self._on_flush = on_flush

    def flush(self) -> None:
        self.flushes += 1
        self._on_flush()


@pytest.fixture
def loop() -> Loop:
    return Loop()


@pytest.fixture
def flushing(loop: Loop) -> Any:
    return FlushQueue(loop)  # type: ignore[arg-type]


def test_all_connections_are_flushed_in_one_callback(loop: Loop, flushing: Any) -> None:
    connections = [Connection() for _ in range(5)]
    for connection in connections:
        flushing.add(connection)
    assert len(loop.scheduled) == 1
    loop.run_once()
    assert [connection.flushes for connection in connections] == [1] * 5
    assert loop.scheduled == []


def test_flushed_connection_is_not_flushed_again(loop: Loop, flushing: Any) -> None:
    connection = Connection()
    flushing.add(connection)
    flushing.flush()
    assert connection.flushes == 1
    loop.run_once()
    assert connection.flushes == 1
    flushing.add(connection)
    loop.run_once()
    assert connection.flushes == 2


def test_connection_with_more_data_is_flushed_again_in_a_later_iteration(loop: Loop, flushing: Any) -> None:
    connection = Connection(lambda: flushing.add(connection) if connection.flushes < 3 else None)
    flushing.add(connection)
    loop.run_once()
    assert connection.flushes == 1
    loop.run_once()
    loop.run_once()
    loop.run_once()
    assert connection.flushes == 3


def test_exception_in_one_flush_is_reported_and_does_not_stop_the_others(loop: Loop, flushing: Any) -> None:
    """The member calls `flush` itself. An exception there would stop the member."""
    error = RuntimeError("an invariant does not hold")

    def fail() -> None:
        raise error

    before, bad, after = Connection(), Connection(fail), Connection()
    for connection in (before, bad, after):
        flushing.add(connection)
    flushing.flush()
    assert (before.flushes, bad.flushes, after.flushes) == (1, 1, 1)
    assert loop.errors == [error]
