"""The v2 store: operations on the tree of keys. Each write creates one event at the next index.

Errors, their causes and the operation counters match etcd's. The clock is only used to report the remaining
TTL in events. Expired keys are deleted by a request in the Raft log, so that all members delete them at the
same index.
"""

import heapq
import itertools
import posixpath
from collections.abc import Callable

from etcdpy.api.v2.store.errors import StoreFault, V2Code, V2Error
from etcdpy.api.v2.store.events import SECOND_NS, NodeView, V2Action, V2Event
from etcdpy.api.v2.store.history import V2History
from etcdpy.api.v2.store.node import Node
from etcdpy.api.v2.store.rows import CorruptRows, RowWriter, read_rows
from etcdpy.api.v2.store.stats import Stats
from etcdpy.api.v2.store.watchers import V2Watcher, Watchers
lazy from etcdpy.state.cluster.membership import BucketWriter

# The root directories for membership data and for client keys.
ROOTS = ("/0", "/1")
_READ_ONLY = frozenset(("/", *ROOTS))
# An expiration before the year 2000 means no expiration, as in etcd.
EXPIRE_NS_MIN = 946_684_800 * SECOND_NS
# Each key refresh leaves a stale deadline in the heap. The heap is rebuilt when the stale deadlines outnumber
# the live deadlines by more than this.
STALE_DEADLINES_MAX = 1000


class V2Store:
    """A tree of keys, its history and its watchers."""

    def __init__(
        self, buckets: BucketWriter, now_ns: Callable[[], int], watchers: Watchers | None = None
    ) -> None:
        self._now_ns = now_ns
        self.watchers = Watchers() if watchers is None else watchers
        self.stats = Stats()
        self._root = Node("/", 0, 0, value=None, parent=None)
        for path in ROOTS:
            self._add_node(Node(path, 0, 0, value=None, parent=self._root))
        self.index, nodes, events, next_row = read_rows(buckets)
        self.history = V2History(events)
        self._writer = RowWriter(buckets, next_row)
        # Nodes with a TTL, and a heap of their deadlines. Outdated entries of the heap are skipped.
        self._expiring: set[Node] = set()
        self._deadlines: list[tuple[int, str, int, Node]] = []
        self._sequence = itertools.count()
        for node in nodes:
            self._load(node)

    @property
    def now_ns(self) -> int:
        """The local time in nanoseconds since the Unix epoch."""
        return self._now_ns()

    @property
    def has_ttl(self) -> bool:
        """Whether any key has a TTL."""
        return bool(self._expiring)

    @property
    def directories(self) -> list[Node]:
        """The top-level directories, except for membership data. They hold client keys and etcd's data."""
        return [node for name, node in sorted((self._root.children or {}).items()) if name != "0"]

    # Reading.

    def get(self, path: str, *, recursive: bool = False, is_sorted: bool = False) -> V2Event:
        """Read a key or a directory."""
        with self.stats.counting("gets"):
            node = self._find(normalize_path(path))
        now_ns = self._now_ns()
        view = node.view(now_ns)
        if node.is_dir:
            try:
                view.nodes = node.list_children(now_ns, recursive=recursive, is_sorted=is_sorted)
            except RecursionError:
                # Clients can create such deep directories only through an etcd member.
                raise StoreFault(f"{path} is nested too deeply to be listed") from None
        return V2Event(V2Action.GET, view, etcd_index=self.index)

    def value_of(self, path: str) -> str | None:
        """Return a key's value, "" for a directory, or None if there is neither. It counts as no read."""
        try:
            return self._find(normalize_path(path)).value
        except V2Error:
            return None

    def watch(self, path: str, *, recursive: bool, stream: bool, since_index: int = 0) -> V2Watcher:
        """Watch a path for one event, or for all events if `stream` is set.

        The watch starts at `since_index`, or at the next event if that is 0. If the history contains a
        matching event, the watcher receives only that event, as in etcd.
        """
        key = normalize_path(path)
        since_index = since_index or self.index + 1
        try:
            found = self.history.scan(key, recursive, since_index)
        except V2Error as error:
            error.index = self.index
            raise
        watcher = V2Watcher(
            self.watchers,
            key,
            recursive=recursive,
            stream=stream,
            since_index=since_index,
            start_index=self.index,
        )
        if found is None:
            self.watchers.add(watcher)
        else:
            watcher.events.append(found)
        return watcher

    # Writing.

    def set(
        self, path: str, value: str, *, is_dir: bool = False, expire_ns: int = 0, refresh: bool = False
    ) -> V2Event:
        """Create or replace a key."""
        path = normalize_path(path)
        with self.stats.counting("sets"):
            before = self._find_or_none(path)
            if refresh:
                if before is None:
                    before = self._find(path)  # raises KEY_NOT_FOUND
                value = before.value
            prev_node = None
            if before is not None:
                prev_node = before.view(self._now_ns())
            event = self._create(path, value, is_dir, V2Action.SET, expire_ns, replace=True)
        event.prev_node = prev_node
        event.is_refresh = refresh
        return self._publish(event)

    def create(
        self, path: str, value: str, *, is_dir: bool = False, unique: bool = False, expire_ns: int = 0
    ) -> V2Event:
        """Create a key. With `unique`, the key is created inside `path` and named after its index."""
        with self.stats.counting("create"):
            if unique:
                path = f"{path}/{self.index + 1:020}"
            event = self._create(
                normalize_path(path), value, is_dir, V2Action.CREATE, expire_ns, replace=False
            )
        return self._publish(event)

    def update(self, path: str, value: str, *, expire_ns: int = 0, refresh: bool = False) -> V2Event:
        """Change the value and the TTL of an existing key."""
        path = normalize_path(path)
        self._check_writable(path, "update")
        with self.stats.counting("update"):
            node = self._find(path)
            if node.is_dir and value:
                raise V2Error(V2Code.NOT_FILE, path, self.index)
        if node.is_dir:
            raise StoreFault(f"nodePath {path} : {V2Error(V2Code.NOT_FILE, '')}")
        return self._replace_value(
            V2Action.UPDATE, node, node.value if refresh else value, expire_ns, refresh
        )

    def compare_and_swap(
        self,
        path: str,
        prev_value: str,
        prev_index: int,
        value: str,
        *,
        expire_ns: int = 0,
        refresh: bool = False,
    ) -> V2Event:
        """Change a key if its value and index match. An empty value and index 0 always match."""
        path = normalize_path(path)
        self._check_writable(path, "compareAndSwap")
        with self.stats.counting("compareAndSwap"):
            node = self._find_file(path)
            self._compare(node, prev_value, prev_index)
        new_value = node.value if refresh else value
        return self._replace_value(V2Action.COMPARE_AND_SWAP, node, new_value, expire_ns, refresh)

    def delete(self, path: str, *, is_dir: bool = False, recursive: bool = False) -> V2Event:
        """Delete a key. With `is_dir` it may be an empty directory, and with `recursive` any directory."""
        path = normalize_path(path)
        self._check_writable(path, "delete")
        with self.stats.counting("delete"):
            node = self._find(path)
            if node.is_dir and not (is_dir or recursive):
                raise V2Error(V2Code.NOT_FILE, path, self.index)
            if node.children and not recursive:
                raise V2Error(V2Code.DIRECTORY_NOT_EMPTY, path, self.index)
        return self._remove(V2Action.DELETE, node)

    def compare_and_delete(self, path: str, prev_value: str, prev_index: int) -> V2Event:
        """Delete a key if its value and index match."""
        path = normalize_path(path)
        with self.stats.counting("compareAndDelete"):
            node = self._find(path)
        if node.is_dir:
            raise V2Error(V2Code.NOT_FILE, path, self.index)
        self._compare(node, prev_value, prev_index)
        return self._remove(V2Action.COMPARE_AND_DELETE, node)

    def delete_expired(self, cutoff_ns: int) -> list[V2Event]:
        """Delete all keys that have expired by `cutoff_ns`, in order of expiration."""
        events = []
        while self._deadlines:
            expire_ns, _, _, node = self._deadlines[0]
            if node not in self._expiring or node.expire_ns != expire_ns:
                heapq.heappop(self._deadlines)
                continue
            if expire_ns > cutoff_ns:
                break
            self.stats.counts["expireCount"] += 1
            events.append(self._remove(V2Action.EXPIRE, node))
        return events

    def record_membership_change(self, action: V2Action, path: str, value: str | None = "") -> None:
        """Publish an event for a membership change without storing anything in the tree.

        A `value` of None means a directory.
        """
        name = {V2Action.SET: "sets", V2Action.UPDATE: "update", V2Action.DELETE: "delete"}.get(
            action, "create"
        )
        self.stats.count_success(name)
        next_index = self.index + 1
        node = NodeView(path, next_index, next_index, value, is_dir=value is None)
        if action is V2Action.DELETE:
            node.value = None
        self._publish(V2Event(action, node))

    # Helpers.

    def _check_writable(self, path: str, what: str) -> None:
        if path in _READ_ONLY:
            self.stats.count_success(what)
            raise V2Error(V2Code.ROOT_READ_ONLY, "/", self.index)

    def _find(self, path: str) -> Node:
        node = self._root
        for name in path.split("/")[1:]:
            if not name:
                return node
            if node.children is None:
                raise V2Error(V2Code.NOT_DIRECTORY, node.path, self.index)
            child = node.children.get(name)
            if child is None:
                raise V2Error(V2Code.KEY_NOT_FOUND, posixpath.join(node.path, name), self.index)
            node = child
        return node

    def _find_or_none(self, path: str) -> Node | None:
        try:
            return self._find(path)
        except V2Error as error:
            if error.code is not V2Code.KEY_NOT_FOUND:
                raise
            return None

    def _find_file(self, path: str) -> Node:
        node = self._find(path)
        if node.is_dir:
            raise V2Error(V2Code.NOT_FILE, path, self.index)
        return node

    def _compare(self, node: Node, prev_value: str, prev_index: int) -> None:
        index_matches = prev_index in (0, node.modified_index)
        value_matches = prev_value in ("", node.value)
        if index_matches and value_matches:
            return
        value_cause = f"[{prev_value} != {node.value}]"
        index_cause = f"[{prev_index} != {node.modified_index}]"
        if value_matches:
            cause = index_cause
        else:
            cause = value_cause if index_matches else f"{value_cause} {index_cause}"
        raise V2Error(V2Code.TEST_FAILED, cause, self.index)

    def _ensure_directory(self, path: str) -> Node:
        """Return the directory at `path`, creating it and its parents if they do not exist."""
        node = self._root
        for name in path.split("/")[1:]:
            if not name:
                break
            assert node.children is not None, node.path
            child = node.children.get(name)
            if child is None:
                child = Node(
                    posixpath.join(node.path, name), self.index + 1, self.index + 1, value=None, parent=node
                )
                self._add_node(child)
                self._writer.save_node(child)
            elif not child.is_dir:
                raise V2Error(V2Code.NOT_DIRECTORY, child.path, self.index)
            node = child
        return node

    def _create(
        self, path: str, value: str, is_dir: bool, action: V2Action, expire_ns: int, *, replace: bool
    ) -> V2Event:
        if path in _READ_ONLY:
            raise V2Error(V2Code.ROOT_READ_ONLY, "/", self.index)
        if expire_ns < EXPIRE_NS_MIN:
            expire_ns = 0
        parent = self._ensure_directory(path.rpartition("/")[0])
        assert parent.children is not None, parent.path
        before = parent.children.get(path.rpartition("/")[2])
        if before is not None:
            if not replace:
                raise V2Error(V2Code.NODE_EXISTS, path, self.index)
            if before.is_dir:
                raise V2Error(V2Code.NOT_FILE, path, self.index)
            self._detach(before)
        next_index = self.index + 1
        node = Node(path, next_index, next_index, value=None if is_dir else value, parent=parent)
        self._add_node(node)
        self._set_expiry(node, expire_ns)
        self._writer.save_node(node)
        return V2Event(action, node.view(self._now_ns()))

    def _replace_value(
        self, action: V2Action, node: Node, value: str, expire_ns: int, refresh: bool
    ) -> V2Event:
        prev_node = node.view(self._now_ns())
        node.value = value
        node.modified_index = self.index + 1
        self._set_expiry(node, expire_ns)
        self._writer.save_node(node)
        return self._publish(V2Event(action, node.view(self._now_ns()), prev_node, refresh))

    def _remove(self, action: V2Action, node: Node) -> V2Event:
        prev_node = node.view(self._now_ns())
        deleted = NodeView(node.path, self.index + 1, node.created_index, is_dir=node.is_dir)
        event = V2Event(action, deleted, prev_node, etcd_index=self.index + 1)
        for removed in (*node.descendants(), node):
            self.watchers.notify_path(event, removed.path, is_deleted=True)
            self._detach(removed)
        return self._publish(event)

    def _publish(self, event: V2Event) -> V2Event:
        """Increment the index, add the event to the history and notify the watchers."""
        self.index += 1
        assert event.index == self.index, f"an event of {event.index} at {self.index}"
        event.etcd_index = self.index
        self._writer.save_event(event, self.history.add(event))
        if not event.is_refresh:
            self.watchers.notify(event)
        return event

    def _add_node(self, node: Node) -> None:
        assert node.parent is not None, node.path
        assert node.parent.children is not None, node.parent.path
        node.parent.children[node.name] = node

    def _detach(self, node: Node) -> None:
        assert node.parent is not None, node.path
        assert node.parent.children is not None, node.parent.path
        del node.parent.children[node.name]
        self._expiring.discard(node)
        self._writer.delete_node(node)

    def _set_expiry(self, node: Node, expire_ns: int) -> None:
        node.expire_ns = expire_ns
        if expire_ns:
            self._expiring.add(node)
            heapq.heappush(self._deadlines, (expire_ns, node.path, next(self._sequence), node))
            if len(self._deadlines) > 2 * len(self._expiring) + STALE_DEADLINES_MAX:
                self._deadlines = [
                    (expiring.expire_ns, expiring.path, next(self._sequence), expiring)
                    for expiring in self._expiring
                ]
                heapq.heapify(self._deadlines)
        else:
            self._expiring.discard(node)

    def _load(self, node: Node) -> None:
        try:
            parent = self._find(node.path.rpartition("/")[0] or "/")
        except V2Error as error:
            raise CorruptRows(f"v2 store in the backend: {node.path} without its directory") from error
        if parent.children is None:
            raise CorruptRows(f"v2 store in the backend: {node.path} below a key")
        node.parent = parent
        self._add_node(node)
        self._set_expiry(node, node.expire_ns)


def normalize_path(path: str) -> str:
    """Resolve `.` and `..` in a path, and remove repeated and trailing slashes."""
    return posixpath.normpath("/" + path.lstrip("/"))
