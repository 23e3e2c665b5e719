"""The range cache admits repeated requests and limits its size. `test_store_model` checks its responses."""

import pytest

from etcdpy.state.mvcc.range_cache import CACHE_BYTES_MAX, CACHED_MAX, KEY_BYTES_MAX, SEEN_MAX, RangeCache

pytestmark = pytest.mark.land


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
