"""The interval tree compared with a list of intervals."""

import random
from itertools import product

from etcdpy.state.mvcc.watch.interval_tree import IntervalTree
from tests.support.model import is_in_range

KEYS = [b"", b"\0", b"\0\0", b"\1", b"a", b"a\0", b"b", b"\xff", b"\xff\xff"]


def largest_end(node) -> bytes:
    """Check that each node knows the largest end below it. A larger one would only make searches slow."""
    if node is None:
        return b""
    assert node.max_end == max(node.end, largest_end(node.left), largest_end(node.right))
    return node.max_end


def test_tree_gives_the_same_results_as_a_list() -> None:
    index: IntervalTree[tuple[bytes, bytes]] = IntervalTree()
    present: set[tuple[bytes, bytes]] = set()
    for interval in random.Random(1).choices(list(product(KEYS, KEYS[1:])), k=400):
        if interval in present:
            index.remove(*interval)
        else:
            index.add(*interval, interval)
        present ^= {interval}
        assert len(index) == len(present)
        assert index.get(*interval) == (interval if interval in present else None)
        largest_end(index._root)
        for key in KEYS:
            assert sorted(index.containing(key)) == sorted(one for one in present if is_in_range(key, *one))


def test_results_are_ordered_by_start_and_end() -> None:
    index: IntervalTree[str] = IntervalTree()
    index.add(b"b", b"d", "b-d")
    index.add(b"a", b"\0", "a-")
    index.add(b"b", b"c", "b-c")
    index.add(b"a", b"z", "a-z")
    assert index.containing(b"b") == ["a-z", "a-", "b-c", "b-d"]
    assert index.containing(b"zz") == ["a-"]
    assert index.containing(b"") == []


def test_tree_stays_balanced_with_sorted_insertions() -> None:
    index: IntervalTree[int] = IntervalTree()
    for number in range(5000):
        prefix = b"/service/%05d/" % number
        index.add(prefix, prefix[:-1] + b"0", number)
    assert index.containing(b"/service/03000/x") == [3000]
    for number in range(0, 5000, 2):
        prefix = b"/service/%05d/" % number
        index.remove(prefix, prefix[:-1] + b"0")
    assert index.containing(b"/service/03000/x") == []
    assert index.containing(b"/service/03001/x") == [3001]
