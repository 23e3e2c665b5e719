"""Permission checks for requests with an inverted range, such as [z, c), with the same result as in etcd.

Such a range contains no key, but a client can request it. etcd stores a user's permissions in a red-black
tree, and its search assumes that a range ends after its start. For an inverted range, the shape of the tree
determines whether the search finds the permission that contains the start key. All members must get the same
result when they apply a request, so this tree has the same shape as etcd's.
"""

from collections.abc import Iterable

lazy from etcdpy.state.auth.ranges import RangeEnd


class _Node:
    """A tree node for one permission. `children` holds the left and right subtrees."""

    __slots__ = ("begin", "children", "end", "is_red", "parent")

    def __init__(self, begin: bytes, end: RangeEnd, parent: _Node | None) -> None:
        self.begin = begin
        self.end = end
        self.parent = parent
        self.is_red = True
        self.children: list[_Node | None] = [None, None]


class PermissionTree:
    """A red-black tree of ranges, ordered by begin and end ("Introduction to Algorithms", chapter 13)."""

    def __init__(self, ranges: Iterable[tuple[bytes, RangeEnd]]) -> None:
        self._root: _Node | None = None
        for begin, end in ranges:
            self._insert(begin, end)

    def finds(self, key: bytes, range_end: bytes) -> bool:
        """Return whether etcd would allow the inverted range from `key` to `range_end`."""
        remaining = [self._root]
        while remaining:
            node = remaining.pop()
            if node is None:
                continue
            if key < node.begin:
                remaining.append(node.children[0])
            elif (0, key) < node.end:
                return True
            elif node.begin < range_end:
                # etcd descends only in this case, even though a skipped subtree may contain the key.
                remaining += node.children
        return False

    def _insert(self, begin: bytes, end: RangeEnd) -> None:
        parent = None
        side = 0
        current = self._root
        while current is not None:
            parent = current
            side = int((begin, end) >= (current.begin, current.end))
            current = current.children[side]
        node = _Node(begin, end, parent)
        if parent is None:
            self._root = node
        else:
            parent.children[side] = node
        self._balance(node)

    def _balance(self, node: _Node) -> None:
        """Restore the invariant that a red node has a black parent, working up from a new red node."""
        while (parent := node.parent) is not None and parent.is_red:
            grandparent = parent.parent
            assert grandparent is not None, "the root is red"
            side = int(parent is grandparent.children[1])
            uncle = grandparent.children[1 - side]
            if uncle is not None and uncle.is_red:
                parent.is_red = False
                uncle.is_red = False
                grandparent.is_red = True
                node = grandparent
                continue
            if node is parent.children[1 - side]:
                self._rotate(parent, side)
                node, parent = parent, node
            parent.is_red = False
            grandparent.is_red = True
            self._rotate(grandparent, 1 - side)
        if node.parent is None:
            node.is_red = False

    def _rotate(self, node: _Node, side: int) -> None:
        """Rotate a subtree: move `node` down toward `side`, and move its child on the other side up."""
        child = node.children[1 - side]
        assert child is not None, "no child to move up"
        moved = child.children[side]
        node.children[1 - side] = moved
        if moved is not None:
            moved.parent = node
        child.parent = node.parent
        if node.parent is None:
            self._root = child
        else:
            node.parent.children[int(node is node.parent.children[1])] = child
        child.children[side] = node
        node.parent = child
