"""The queue of deadlines compared with a dictionary."""

from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.state.lease.deadlines import REBUILD_ENTRIES_MIN, REBUILD_ENTRIES_PER_CHANGE, Deadlines
from tests.support.live_objects import collector_visits
from tests.support.tiers import examples

ids = st.integers(1, 6)
steps = st.one_of(
    st.tuples(st.just("schedule"), ids, st.integers(0, 20)),
    st.tuples(st.just("forget"), ids, st.just(0)),
    st.tuples(st.just("clear"), ids, st.just(0)),
    st.tuples(st.just("pop"), ids, st.integers(0, 20)),
)


def heap_entries(deadlines):
    """Count the entries of all heaps, including invalid ones."""
    return sum(map(len, (deadlines._heap, deadlines._old_heap, *deadlines._cleared_heaps)))


def pop_due(deadlines, now):
    while deadlines.has_due(now):
        if (lease_id := deadlines.pop()) is not None:
            return lease_id
    return None


@settings(derandomize=True, deadline=None, max_examples=examples(200))
@given(st.lists(steps, max_size=200))
def test_queue_gives_the_same_results_as_a_dictionary(history: list[tuple[str, int, int]]) -> None:
    deadlines = Deadlines()
    model: dict[int, tuple[int, int]] = {}
    for serial, (verb, lease_id, at) in enumerate(history):
        if verb == "schedule":
            deadlines.schedule(lease_id, at)
            model[lease_id] = (at, serial)
        elif verb == "forget":
            deadlines.forget(lease_id)
            model.pop(lease_id, None)
        elif verb == "clear":
            deadlines.clear()
            model.clear()
        else:
            due = min((when, lease) for lease, when in model.items()) if model else None
            expected = due[1] if due is not None and due[0][0] <= at else None
            assert pop_due(deadlines, at) == expected
            model.pop(expected or 0, None)
        assert len(deadlines) == len(model)


def test_number_of_invalid_entries_is_limited() -> None:
    deadlines = Deadlines()
    deadlines.schedule(1, 1e9)
    for lease_id in range(2, 10_000):
        deadlines.schedule(lease_id, 1e9)
        deadlines.forget(lease_id)
        deadlines.schedule(1, 1e9)
    assert heap_entries(deadlines) <= 2 * REBUILD_ENTRIES_MIN
    assert pop_due(deadlines, 1e9) == 1
    assert pop_due(deadlines, 1e9) is None


def test_rebuild_is_spread_over_many_changes_and_keeps_the_order() -> None:
    deadlines = Deadlines()
    for lease_id in range(3000):
        deadlines.schedule(lease_id, lease_id * 7 % 3000)
    for lease_id in range(1700):
        before = heap_entries(deadlines)
        deadlines.forget(lease_id)
        assert before - heap_entries(deadlines) <= REBUILD_ENTRIES_PER_CHANGE
    assert heap_entries(deadlines) < 3000
    found = list(iter(lambda: pop_due(deadlines, 3000), None))
    assert found == sorted(range(1700, 3000), key=lambda lease_id: lease_id * 7 % 3000)


def test_cleared_entries_are_never_due_and_are_freed_over_many_changes() -> None:
    deadlines = Deadlines()
    for lease_id in range(1000):
        deadlines.schedule(lease_id, 0)
    deadlines.clear()
    assert not deadlines.has_due(0)
    assert heap_entries(deadlines) == 1000
    for lease_id in range(1000):
        before = heap_entries(deadlines)
        deadlines.schedule(lease_id, 1)
        assert before - heap_entries(deadlines) < REBUILD_ENTRIES_PER_CHANGE
    assert heap_entries(deadlines) == 1000


def test_a_lease_is_returned_once_at_its_last_deadline() -> None:
    deadlines = Deadlines()
    for lease_id, at in [(1, 1.0), (2, 2.0), (1, 2.0)]:
        deadlines.schedule(lease_id, at)
    assert [(deadlines.pop(), len(deadlines)) for _ in range(3)] == [(None, 2), (2, 1), (1, 0)]


def test_the_entries_of_several_promotions_are_freed() -> None:
    deadlines = Deadlines()
    for count in (40, 1, 20):
        deadlines.clear()
        for lease_id in range(count):
            deadlines.schedule(lease_id, 1.0)
    assert heap_entries(deadlines) == 20


def test_a_garbage_collection_visits_no_deadline_of_a_rebuilt_heap():
    deadlines = Deadlines()
    for _ in range(2):
        for at in range(4):  # each round invalidates the entries of the last, until the heap is rebuilt
            for lease_id in range(1000):
                deadlines.schedule(lease_id, at)
            assert collector_visits(deadlines, ()) < 100
        deadlines.clear()
