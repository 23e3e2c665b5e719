"""The linearizability checker, compared with a simple one that tries every order."""

import random
from collections import Counter
from math import inf

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.simulation.linearizability import Call, Effect, check_history, is_linearizable
from tests.support.tiers import examples

KEY = b"k"


def call(
    kind: Effect,
    start: int,
    end: float,
    *,
    value: bytes | None = None,
    seen: bytes | None = None,
    expected: bytes | None = None,
) -> Call:
    return Call(0, KEY, kind, value, expected, start, end, seen)


def test_a_stale_read_is_found() -> None:
    calls = [
        call(Effect.PUT, 1, 2, value=b"1"),
        call(Effect.PUT, 3, 4, value=b"2", seen=b"1"),
        call(Effect.READ, 5, 6, seen=b"1"),
    ]
    assert is_linearizable(calls) is False
    calls[2].start = 3
    assert is_linearizable(calls) is True, "the read may have come first"


def test_a_read_concurrent_with_a_write_may_return_either_value() -> None:
    for seen in (b"1", b"2"):
        calls = [
            call(Effect.PUT, 1, 2, value=b"1"),
            call(Effect.PUT, 3, 6, value=b"2", seen=b"1"),
            call(Effect.READ, 4, 5, seen=seen),
        ]
        assert is_linearizable(calls) is True


def test_an_unknown_write_may_have_happened_or_not() -> None:
    unknown = call(Effect.PUT, 1, inf, value=b"1")
    assert is_linearizable([unknown, call(Effect.READ, 3, 4, seen=None)]) is True
    assert is_linearizable([unknown, call(Effect.READ, 3, 4, seen=b"1")]) is True
    back = [unknown, call(Effect.READ, 3, 4, seen=b"1"), call(Effect.READ, 5, 6, seen=None)]
    assert is_linearizable(back) is False


def test_a_lost_write_is_found() -> None:
    calls = [call(Effect.PUT, 1, 2, value=b"1"), call(Effect.READ, 3, 4, seen=None)]
    assert is_linearizable(calls) is False


def test_a_value_that_was_never_written_is_found() -> None:
    assert is_linearizable([call(Effect.READ, 1, 2, seen=b"?")]) is False


def test_two_successful_swaps_of_one_value_are_found() -> None:
    calls = [
        call(Effect.SWAP, 1, 4, value=b"1", expected=None, seen=None),
        call(Effect.SWAP, 2, 3, value=b"2", expected=None, seen=None),
    ]
    assert is_linearizable(calls) is False


def test_keys_are_checked_separately() -> None:
    good = Call(0, b"a", Effect.PUT, b"1", None, 1, 2, None)
    bad = Call(0, b"b", Effect.READ, None, None, 3, 4, b"1")
    assert check_history([good]) == (None, 0)
    assert check_history([good, bad]) == (b"b", 0)


def test_the_search_ends_at_its_limit() -> None:
    calls = [call(Effect.PUT, 1, 9, value=b"%d" % number) for number in range(9)]
    assert is_linearizable(calls, steps_max=5) is None


def test_many_unknown_deletes_do_not_multiply_the_search() -> None:
    calls = [call(Effect.DELETE, 1, inf) for _ in range(60)]
    calls += [call(Effect.PUT, 10 * step, 10 * step + 1, value=b"%d" % step) for step in range(1, 40)]
    assert is_linearizable([*calls, call(Effect.READ, 1000, 1001, seen=b"39")]) is True
    assert is_linearizable([*calls, call(Effect.READ, 1000, 1001, seen=b"38")]) is False


def assert_decided_quickly(calls: list[Call], last_value: bytes | None, stale_value: bytes) -> None:
    """Check both verdicts with a small part of the limit. A stale read at the end exhausts the search."""
    start = 1 + int(max(one.end for one in calls if one.is_known))
    for seen, verdict in ((last_value, True), (stale_value, False)):
        assert is_linearizable([*calls, call(Effect.READ, start, start + 1, seen=seen)], 10_000) is verdict


@pytest.mark.parametrize("kind", [Effect.PUT, Effect.SWAP])
@pytest.mark.parametrize("direction", [1, -1])
def test_a_backlog_of_unknown_writes_does_not_multiply_the_search(kind: Effect, direction: int) -> None:
    """All writes time out in a slow cluster, and reads see them one by one much later."""
    values = [b"%d" % number for number in range(300)]
    calls = []
    for number, (before, value) in enumerate(zip([None, *values], values, strict=False)):
        calls.append(call(kind, 500 + direction * number, inf, value=value, expected=before))
        calls.append(call(Effect.READ, 1000 + 2 * number, 1001 + 2 * number, seen=value))
    assert_decided_quickly(calls, values[-1], values[-2])


def test_concurrent_reads_do_not_multiply_the_search() -> None:
    calls = [call(Effect.PUT, 1, 2, value=b"1"), call(Effect.PUT, 3, 100, value=b"2", seen=b"1")]
    calls += [call(Effect.READ, 4 + number, 50 + number, seen=b"1") for number in range(40)]
    assert_decided_quickly(calls, b"2", b"1")


def test_concurrent_reads_of_different_unknown_writes_do_not_multiply_the_search() -> None:
    calls = []
    for number in range(7):
        calls.append(call(Effect.PUT, number, inf, value=b"%d" % number))
        calls.append(call(Effect.READ, 10 + number, 20 + number, seen=b"%d" % number))
    assert_decided_quickly([*calls, call(Effect.PUT, 30, 31, value=b"last", seen=b"0")], b"last", b"0")


def test_slow_reads_of_a_backlog_do_not_multiply_the_search() -> None:
    """The slow reads allow any order of the writes, and the quick ones only the reverse order."""
    calls = []
    for number in range(12):
        value = b"%d" % number
        calls.append(call(Effect.PUT, number, inf, value=value))
        calls.append(call(Effect.READ, 20 + number, 200 + number, seen=value))
        calls.append(call(Effect.READ, 100 - 2 * number, 101 - 2 * number, seen=value))
    assert_decided_quickly(calls, b"0", b"1")


def test_unknown_deletes_between_unknown_writes_do_not_multiply_the_search() -> None:
    calls = [call(Effect.DELETE, number, inf) for number in range(100)]
    for number in range(200):
        start = 100 + 10 * number
        calls.append(call(Effect.PUT, start, inf, value=b"%d" % number))
        calls.append(call(Effect.READ, start + 1, start + 2, seen=b"%d" % number))
        if number >= 100:  # these reads need all the deletes
            calls.append(call(Effect.READ, start + 3, start + 4, seen=None))
    assert_decided_quickly(calls, None, b"199")


@st.composite
def histories(draw: st.DrawFn) -> list[Call]:
    """A few calls on one key, with answers that are often possible."""
    count = draw(st.integers(1, 5))
    values = [b"%d" % number for number in range(count)]
    calls = []
    for number in range(count):
        start = draw(st.integers(0, 20)) * 2
        end: float = start + draw(st.integers(0, 10)) * 2 + 1
        seen = draw(st.sampled_from([None, *values]))
        if draw(st.integers(0, 3)) == 0:
            end, seen = inf, None
        kind = draw(st.sampled_from(list(Effect)))
        value = values[number] if kind in (Effect.PUT, Effect.SWAP) else None
        expected = draw(st.sampled_from([None, *values])) if kind is Effect.SWAP else None
        calls.append(call(kind, start, end, value=value, seen=seen, expected=expected))
    return calls


def by_trying_all(calls: list[Call], state: bytes | None = None) -> bool:
    """Return whether some order of all known calls and any unknown ones explains the responses."""
    if not any(one.is_known for one in calls):
        return True
    for position, one in enumerate(calls):
        others = calls[:position] + calls[position + 1 :]
        fits, after = one.result(state)
        if fits and not any(other.end < one.start for other in others) and by_trying_all(others, after):
            return True
    return False


@settings(derandomize=True, max_examples=examples(200), deadline=None)
@given(histories())
def test_the_checker_agrees_with_one_that_tries_all_orders(calls: list[Call]) -> None:
    assert is_linearizable(calls) is by_trying_all(calls)


def legal_history(rng: random.Random) -> list[Call]:
    """Return the calls of a real register. Some have no response, and take effect late or never."""
    calls: list[Call] = []
    state: bytes | None = None
    spread, unknown_share = rng.choice((2, 10, 30)), rng.choice((0.1, 0.4, 0.7))
    for number in range(rng.randrange(2, 9)):
        kind, now = rng.choice(list(Effect)), 10 * number
        # Starts are even and ends are odd, because no two events have the same time in the simulator.
        one = call(kind, now - 2 * rng.randrange(spread), now + 2 * rng.randrange(spread) + 1, seen=state)
        if kind in (Effect.PUT, Effect.SWAP):
            one.value = b"%d" % number
        if kind is Effect.SWAP:
            one.expected = rng.choice([state, None, *(earlier.seen for earlier in calls[-2:])])
        if kind is not Effect.READ and rng.random() < unknown_share:
            one.start, one.end, one.seen = one.start - 2 * rng.randrange(30), inf, None
        if one.is_known or rng.random() < 0.8:
            state = one.result(state)[1]
        calls.append(one)
    rng.shuffle(calls)
    return calls


def corrupt(calls: list[Call], rng: random.Random) -> None:
    """Change a response, move a call in time, or remove a call."""
    one, draw = rng.choice(calls), rng.random()
    if draw < 0.5 and one.is_known:
        one.seen = rng.choice([other.value for other in calls])
    elif draw < 0.8:
        shift = 2 * rng.randrange(-30, 30)
        one.start, one.end = one.start + shift, one.end + shift
    else:
        calls.remove(one)


def expects_only_seen_values(calls: list[Call]) -> bool:
    return {one.expected for one in calls} <= {None, *(one.seen for one in calls)}


@pytest.mark.release
@pytest.mark.parametrize("corruptions", [0, 1, 2])
def test_the_checker_agrees_on_legal_and_corrupted_histories(corruptions: int) -> None:
    rng = random.Random(corruptions)
    verdicts: Counter[bool] = Counter()
    while verdicts.total() < 4000:
        calls = legal_history(rng)
        for _ in range(corruptions):
            corrupt(calls, rng)
        if expects_only_seen_values(calls):
            verdict = by_trying_all(calls)
            assert is_linearizable(calls) is verdict, calls
            verdicts[verdict] += 1
    assert verdicts[True] > 1000
    assert verdicts[False] > 500 if corruptions else not verdicts[False]
