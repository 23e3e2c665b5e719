"""Interval tree that finds the ranges containing a key.

A put has to find its watchers among thousands of distinct ranges within microseconds. Watches are added and
removed constantly, so neither a scan nor an index that is rebuilt on each change is fast enough. The tree is
a treap of half-open intervals, in which each node stores the largest end in its subtree. Random priorities
keep it balanced. They come from Python's keyed hash, so clients cannot choose ranges that unbalance the tree.
Results are ordered by start and end, and do not depend on the tree's shape.

An end is stored with a leading zero byte, and an open end as the single byte 1, so that one comparison
handles both.
"""

from typing import Final

OPEN_END: Final = b"\0"


def _bound(range_end: bytes) -> bytes:
    return b"\1" if range_end == OPEN_END else b"\0" + range_end


class _Node[V]:
    __slots__ = ("end", "left", "max_end", "priority", "right", "start", "value")

    def __init__(self, start: bytes, end: bytes, value: V) -> None:
        self.start = start
        self.end = end
        self.max_end = end
        self.value = value
        self.priority = hash((start, end))
        self.left: _Node[V] | None = None
        self.right: _Node[V] | None = None

    def update_max_end(self) -> None:
        """Recompute `max_end` after a child has changed."""
        largest = self.end
        left = self.left
        right = self.right
        if left is not None and left.max_end > largest:
            largest = left.max_end
        if right is not None and right.max_end > largest:
            largest = right.max_end
        self.max_end = largest


class IntervalTree[V]:
    """Maps intervals [start, range_end) to values. A range_end of `OPEN_END` means no upper bound."""

    def __init__(self) -> None:
        self._root: _Node[V] | None = None
        self._nodes: dict[tuple[bytes, bytes], _Node[V]] = {}

    def __len__(self) -> int:
        return len(self._nodes)

    def get(self, start: bytes, range_end: bytes) -> V | None:
        """Return the value stored for exactly this interval, or None."""
        node = self._nodes.get((start, range_end))
        return None if node is None else node.value

    def add(self, start: bytes, range_end: bytes, value: V) -> None:
        """Add an interval that is not in the tree."""
        assert (start, range_end) not in self._nodes, f"[{start!r}, {range_end!r}) is in the tree already"
        node = _Node(start, _bound(range_end), value)
        self._nodes[start, range_end] = node
        below, above = _split(self._root, node.start, node.end)
        self._root = _merge(_merge(below, node), above)

    def remove(self, start: bytes, range_end: bytes) -> None:
        """Remove an interval that is in the tree."""
        node = self._nodes.pop((start, range_end))
        self._root = _without(self._root, node)

    def containing(self, key: bytes) -> list[V]:
        """Return the values of all intervals that contain `key`, ordered by start and end."""
        found: list[V] = []
        if self._root is not None:
            _collect(self._root, key, b"\0" + key, found)
        return found


def _collect[V](node: _Node[V], key: bytes, probe: bytes, found: list[V]) -> None:
    left = node.left
    if left is not None and left.max_end > probe:
        _collect(left, key, probe, found)
    if node.start > key:
        return
    if node.end > probe:
        found.append(node.value)
    right = node.right
    if right is not None and right.max_end > probe:
        _collect(right, key, probe, found)


def _split[V](node: _Node[V] | None, start: bytes, end: bytes) -> tuple[_Node[V] | None, _Node[V] | None]:
    """Split a tree in two: the intervals that sort before (start, end), and the rest."""
    if node is None:
        return None, None
    if node.start < start or (node.start == start and node.end < end):
        node.right, above = _split(node.right, start, end)
        node.update_max_end()
        return node, above
    below, node.left = _split(node.left, start, end)
    node.update_max_end()
    return below, node


def _merge[V](below: _Node[V] | None, above: _Node[V] | None) -> _Node[V] | None:
    """Join two trees. All intervals in `below` must sort before those in `above`."""
    if below is None:
        return above
    if above is None:
        return below
    if below.priority > above.priority:
        below.right = _merge(below.right, above)
        below.update_max_end()
        return below
    above.left = _merge(below, above.left)
    above.update_max_end()
    return above


def _without[V](node: _Node[V] | None, gone: _Node[V]) -> _Node[V] | None:
    """Remove a node from a tree and return the new root."""
    assert node is not None, f"interval from {gone.start!r} is in the table but not in the tree"
    if node is gone:
        return _merge(node.left, node.right)
    if (gone.start, gone.end) < (node.start, node.end):
        node.left = _without(node.left, gone)
    else:
        node.right = _without(node.right, gone)
    node.update_max_end()
    return node
