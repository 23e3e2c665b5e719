"""The range cache returns only valid responses and limits its size."""

from __future__ import annotations

import tempfile
from pathlib import Path

from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.state.mvcc.range_cache import CACHE_BYTES_MAX, CACHED_MAX, KEY_BYTES_MAX, SEEN_MAX, RangeCache
from tests.state.mvcc.conftest import Disk
from tests.support.groups import examples

KEYS = st.sampled_from([b"a", b"a\0", b"b", b"c", b"\xff"])
ENDS = st.sampled_from([b"", b"\0", b"a", b"a\0", b"b", b"c", b"d"])
# Few, so that they repeat.
NAMES = st.sampled_from(
    [(b"a", b"\0", 0, False), (b"a", b"c", 2, True), (b"b", b"", 0, False), (b"b", b"a", 0, False)]
)
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("list"), NAMES),
        st.tuples(st.just("put"), KEYS),
        st.tuples(st.just("delete"), KEYS, ENDS),
    ),
    max_size=40,
)


def test_second_response_is_cached_until_a_key_in_its_range_changes() -> None:
    cache = RangeCache()
    name = (b"a", b"c", 0, False)
    for response in ("first", "second"):
        assert cache.get(name) is None
        cache.add(name, response, 10)
    assert cache.is_used
    assert cache.get(name) == cache.get(name) == "second"
    cache.invalidate(b"c")
    cache.invalidate(b"Z")
    assert cache.get(name) == "second"
    cache.invalidate(b"b")
    assert cache.get(name) is None
    assert not cache.is_used
    # The request is still known as a repeated one.
    cache.add(name, "third", 10)
    assert cache.get(name) == "third"


@settings(deadline=None, max_examples=examples(60))
@given(STEPS)
def test_cached_response_equals_a_read(steps: list[tuple]) -> None:
    with tempfile.TemporaryDirectory() as directory:
        disk = Disk(Path(directory) / "db")
        try:
            for step in steps:
                check_step(disk, step)
        finally:
            disk.backend.close()


def check_step(disk: Disk, step: tuple) -> None:
    store = disk.store
    if step[0] == "put":
        disk.put(step[1], b"v%d" % store.revision)
    elif step[0] == "delete":
        disk.delete(step[1], step[2])
    else:
        name = step[1]
        result = store.range(name[0], name[1], limit=name[2], keys_only=name[3])
        cached = store.range_cache.get(name)
        if cached is None:
            store.range_cache.add(name, (result.kvs, result.count), 100)
        else:
            assert cached == (result.kvs, result.count)


def test_cache_limits_number_and_bytes_of_responses() -> None:
    cache = RangeCache()

    def add_twice(number: int, size: int) -> tuple[bytes, bytes, int, bool]:
        name = (b"%04d" % number, b"", 0, False)
        cache.add(name, number, size)
        cache.add(name, number, size)
        return name

    names = [add_twice(number, 1) for number in range(CACHED_MAX)]
    assert cache.get(names[0]) == 0  # The second one is now the least recently used.
    names.append(add_twice(CACHED_MAX, 1))
    assert [cache.get(name) is not None for name in names] == [True, False, *[True] * (CACHED_MAX - 1)]
    large = [add_twice(100 + number, CACHE_BYTES_MAX // 2) for number in range(3)]
    assert [cache.get(name) is not None for name in large] == [False, True, True]
    assert all(cache.get(name) is None for name in names)
    too_large = add_twice(200, CACHE_BYTES_MAX // 2 + 1)
    assert cache.get(too_large) is None
    long = (b"k" * KEY_BYTES_MAX, b"l", 0, False)
    cache.add(long, "long", 1)
    cache.add(long, "long", 1)
    assert cache.get(long) is None


def test_number_of_remembered_requests_is_limited() -> None:
    cache = RangeCache()
    for number in range(3 * SEEN_MAX):
        cache.add((b"%04d" % number, b"", 0, False), number, 1)
    assert not cache.is_used
    assert len(cache._seen) <= SEEN_MAX
