"""Waiting ends when the condition is true, and a timeout says what was awaited and last seen."""

import asyncio

import pytest

from tests.support.waiting import eventually, wait_until

pytestmark = pytest.mark.land


def test_false_results_and_exceptions_mean_not_yet() -> None:
    divisors = [1, -1, 0]
    eventually(lambda: 1 / divisors.pop() > 0)
    assert not divisors


def test_event_loop_runs_meanwhile() -> None:
    async def scenario() -> list[str]:
        calls: list[str] = []
        asyncio.get_running_loop().call_soon(calls.append, "called")
        await wait_until(lambda: calls)
        return list(calls)

    assert asyncio.run(scenario()) == ["called"]


def test_timeout_quotes_the_condition_and_its_operands() -> None:
    members = ["m1", "m2"]
    with pytest.raises(AssertionError) as failure:
        eventually(lambda: len(members) == 3, 0)
    assert str(failure.value) == "waited 0 s for `len(members) == 3`; last seen: False, len(members) = 2"


def test_timeout_has_the_last_exception_as_its_cause() -> None:
    def is_serving() -> bool:
        raise ConnectionRefusedError("port 1")

    with pytest.raises(AssertionError, match="for is_serving; last seen: ConnectionRefusedError") as failure:
        asyncio.run(wait_until(is_serving, 0))
    assert isinstance(failure.value.__cause__, ConnectionRefusedError)
