"""Unions of key ranges, compared with a model that checks each key."""

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcdpy.state.auth.ranges import KeyRanges, is_valid_range

pytestmark = pytest.mark.land

KEYS = st.lists(st.integers(0, 2), min_size=1, max_size=3).map(bytes)
RANGES = st.tuples(KEYS, st.one_of(st.just(b""), st.just(b"\0"), KEYS))
# All keys that these ranges can distinguish, and some greater ones.
ALL_KEYS = [bytes(key) for size in (1, 2, 3, 4) for key in product(range(4), repeat=size)]


def contains(range_: tuple[bytes, bytes], key: bytes) -> bool:
    start, range_end = range_
    if not range_end:
        return key == start
    return start <= key and (range_end == b"\0" or key < range_end)


@given(st.lists(RANGES, max_size=6), RANGES)
def test_range_is_covered_if_all_its_keys_are(
    permitted: list[tuple[bytes, bytes]], requested: tuple[bytes, bytes]
) -> None:
    keys = [key for key in ALL_KEYS if contains(requested, key)]
    if not keys:
        return
    expected = all(any(contains(range_, key) for range_ in permitted) for key in keys)
    assert KeyRanges(permitted).covers(*requested) is expected


@pytest.mark.parametrize(
    ("requested", "is_covered"),
    [((b"c", b"b"), True), ((b"a", b"a"), True), ((b"f", b"f"), False), ((b"z", b"b"), False)],
)
def test_empty_range_is_covered_if_its_first_key_is(requested: tuple[bytes, bytes], is_covered: bool) -> None:
    assert KeyRanges([(b"a", b"f")]).covers(*requested) is is_covered


# Results of etcd 3.7.4 (pkg/adt). "a-c" is the range [a, c), "a-" has no end, "a" is one key. The order of
# the permissions determines the shape of the tree.
INVERTED = [
    ("e c l q c-n c", "c-b e-d l-f q-m", "l-c l-e q-a q-b"),
    ("n h b v s l s p-v z k-x j d-q", "n-j s-q v-r z-w", "l-b s-m v-c z-i"),
    ("y p l-t", "l-f p-n y-q y-u", "y-b y-c y-f y-p"),
    ("v v o h-m p o- l-v h f v", "h-a h-e l-a o-e", "v-b v-c v-g v-h"),
    ("k o-y d-p b g d d c-g e- o-p", "e-b k-c k-e o-h", "c-a c-b"),
    ("c w r- f t", "t-f t-i t-p w-e", "f-a f-b f-c"),
    ("m g-q l d-h", "d-c g-a g-c l-j", "m-c m-d m-e m-g"),
    ("t c m m", "m-a m-d m-i m-j", "t-c t-g t-i t-k"),
    ("f e-s z", "z-g z-l z-q z-y", "z-a z-d z-e z-f"),
    ("v r a q n a j n q q", "j-e n-a q-b q-m", "r-d r-o v-l v-p"),
    ("y y t q-r z r g r o q-r", "g-f q-p r-l y-v", "t-j z-g z-n z-w"),
    ("b-d d-f", "c-a d-c e-c", "d-a d-b e-a"),
]


@pytest.mark.parametrize(("permissions", "allowed", "denied"), INVERTED)
def test_inverted_ranges_have_the_result_of_etcd(permissions: str, allowed: str, denied: str) -> None:
    ranges = KeyRanges(map(parse_range, permissions.split()))
    assert [one for one in allowed.split() if not ranges.covers(*parse_range(one))] == []
    assert [one for one in denied.split() if ranges.covers(*parse_range(one))] == []


def parse_range(text: str) -> tuple[bytes, bytes]:
    key, dash, range_end = text.partition("-")
    return key.encode(), range_end.encode() or (b"\0" if dash else b"")


def test_adjacent_ranges_are_merged() -> None:
    ranges = KeyRanges([(b"c", b"e"), (b"a", b"c"), (b"e", b"")])
    assert ranges.covers(b"a", b"e\0")
    assert not ranges.covers(b"a", b"e\1")


def test_range_without_an_end_is_not_a_single_key() -> None:
    """CVE-2026-73499: a permission for one key does not cover all following keys."""
    assert not KeyRanges([(b"k", b"")]).covers(b"k", b"\0")
    assert KeyRanges([(b"k", b"\0")]).covers(b"k", b"\0")
    assert KeyRanges([(b"\0", b"\0")]).covers(b"\0", b"\0")


@pytest.mark.parametrize(
    ("key", "range_end", "is_valid"),
    [
        (b"a", b"", True),
        (b"a", b"b", True),
        (b"b", b"\0", True),
        (b"", b"", False),
        (b"", b"\0", False),
        (b"b", b"a", False),
        (b"a", b"a", False),
    ],
)
def test_permission_needs_a_key_and_a_range_that_is_not_empty(
    key: bytes, range_end: bytes, is_valid: bool
) -> None:
    assert is_valid_range(key, range_end) is is_valid
