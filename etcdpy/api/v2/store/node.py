"""A node of the v2 store's tree: a directory with children, or a key with a value."""

from etcdpy.api.v2.store.events import NodeView, seconds_left


class Node:
    """A key or a directory.

    `children` is None for a key. `expire_ns` is 0 if there is no TTL. `row` is the node's row number in the
    backend bucket.
    """

    __slots__ = (
        "children", "created_index", "expire_ns", "modified_index", "parent", "path", "row", "value",
    )  # fmt: skip

    def __init__(
        self,
        path: str,
        created_index: int,
        modified_index: int,
        *,
        value: str | None,
        parent: Node | None,
        expire_ns: int = 0,
        row: int = 0,
    ) -> None:
        self.path = path
        self.created_index = created_index
        self.modified_index = modified_index
        self.value = "" if value is None else value
        self.children: dict[str, Node] | None = {} if value is None else None
        self.parent = parent
        self.expire_ns = expire_ns
        self.row = row

    @property
    def is_dir(self) -> bool:
        return self.children is not None

    @property
    def name(self) -> str:
        """Last component of the path."""
        return self.path.rpartition("/")[2]

    def view(self, now_ns: int, *, recursive: bool = False, is_sorted: bool = False) -> NodeView:
        """Return the current state of the node.

        With `recursive`, the result includes all descendants that are not hidden.
        """
        view = NodeView(self.path, self.modified_index, self.created_index)
        if self.expire_ns:
            view.expire_ns = self.expire_ns
            view.ttl = seconds_left(self.expire_ns, now_ns)
        if self.children is None:
            view.value = self.value
        else:
            view.is_dir = True
            if recursive:
                view.nodes = self.list_children(now_ns, recursive=True, is_sorted=is_sorted)
        return view

    def list_children(self, now_ns: int, *, recursive: bool, is_sorted: bool) -> list[NodeView]:
        """Return the children of a directory, except hidden nodes (whose names start with `_`)."""
        assert self.children is not None, f"{self.path} is not a directory"
        nodes = [
            child.view(now_ns, recursive=recursive, is_sorted=is_sorted)
            for name, child in self.children.items()
            if not name.startswith("_")
        ]
        if is_sorted:
            nodes.sort(key=lambda node: node.key.encode("utf-8", "surrogatepass"))
        return nodes

    def descendants(self) -> list[Node]:
        """Return all nodes inside a directory. Children come before their parents."""
        found: list[Node] = []
        rest = list((self.children or {}).values())
        while rest:
            node = rest.pop()
            found.append(node)
            rest.extend((node.children or {}).values())
        found.reverse()
        return found
