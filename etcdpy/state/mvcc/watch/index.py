"""Find the watchers of a key, in groups, so that events are encoded once per group.

A `WatcherGroup` holds the watchers that receive identical bytes: same key or range, same `prev_kv` and same
filters. A thousand clients that watch one prefix form one group. Groups that watch a single key are kept in
a dict. Groups that watch a range are kept in an interval tree with one entry per distinct range.

Changing the tree is much slower than any other operation on a watcher. Empty groups are therefore not removed
until `sweep` is called, which makes it cheap to remove thousands of watchers at once.
"""

from bisect import bisect_left
from collections import Counter
from typing import TYPE_CHECKING, Final

from etcdpy.state.mvcc.watch.interval_tree import OPEN_END, IntervalTree

if TYPE_CHECKING:
    from etcdpy.state.mvcc.watch.watcher import GroupKey, WatchConnection, Watcher

# Removing a range from a large tree takes 15 microseconds, about as long as removing this many single keys.
_RANGE_ROWS: Final = 8


class WatcherGroup:
    """Watchers that receive the same events in the same form, in order of arrival.

    Attributes:
        recipients: caches `list_by_connection` until the watchers change.
        unsent_revisions: the revisions that the outbox has for the group.
        backlog_revision: the newest revision that has been part of a backlog, and so may share a response.
    """

    __slots__ = (
        "_fewest",
        "backlog_revision",
        "filters",
        "prev_kv",
        "recipients",
        "unsent_revisions",
        "watchers",
    )

    def __init__(self, prev_kv: bool, filters: int) -> None:
        self.prev_kv = prev_kv
        self.filters = filters
        self.watchers: dict[Watcher, None] = {}
        self.recipients: tuple[Watcher, ...] | None = None
        self.unsent_revisions = 0
        self.backlog_revision = 0
        self._fewest = 0  # caches `fewest_on_a_stream` as long as `recipients`

    def accepts(self, event_type: int) -> bool:
        """Whether events of this type pass the filters."""
        return not self.filters >> event_type & 1

    def list_by_connection(self) -> tuple[Watcher, ...]:
        """Return the watchers, with those of each connection together.

        A large group is served in several steps, and each step ends with a write to each of its connections.
        """
        if self.recipients is None:
            by_connection: dict[WatchConnection, list[Watcher]] = {}
            for watcher in self.watchers:
                by_connection.setdefault(watcher.connection, []).append(watcher)
            self.recipients = tuple([watcher for watchers in by_connection.values() for watcher in watchers])
            self._fewest = 0
        return self.recipients

    def fewest_on_a_stream(self) -> int:
        """Return the lowest number of its watchers that a sink has."""
        if len(self.watchers) == 1:
            return 1
        recipients = self.list_by_connection()
        if not self._fewest:
            self._fewest = min(Counter([watcher.sink for watcher in recipients]).values(), default=0)
        return self._fewest


class WatcherIndex:
    """Watcher groups, indexed by the keys that they watch.

    Attributes:
        size: the number of watchers.
        with_previous: the number of those that receive previous values.
    """

    def __init__(self) -> None:
        self._by_key: dict[bytes, list[WatcherGroup]] = {}
        self._by_range: IntervalTree[list[WatcherGroup]] = IntervalTree()
        self._by_group_key: dict[GroupKey, WatcherGroup] = {}
        self._empty: dict[GroupKey, None] = {}
        self.size = 0
        self.with_previous = 0

    def groups(self) -> list[WatcherGroup]:
        """Return all groups, in order of arrival."""
        return list(self._by_group_key.values())

    def add(self, watcher: Watcher) -> None:
        """Add a watcher that is not in the index."""
        group = self._by_group_key.get(watcher.group_key)
        if group is None:
            self.sweep(1)  # so that empty groups cannot pile up
            group = WatcherGroup(watcher.prev_kv, watcher.filters)
            self._by_group_key[watcher.group_key] = group
            self._add_group(watcher.key, watcher.range_end, group)
        elif not group.watchers:
            del self._empty[watcher.group_key]
        assert watcher not in group.watchers, f"watcher {watcher.watch_id} is in the index already"
        group.watchers[watcher] = None
        group.recipients = None
        self.size += 1
        self.with_previous += int(watcher.prev_kv)

    def remove(self, watcher: Watcher) -> None:
        """Remove a watcher that is in the index."""
        group = self._by_group_key[watcher.group_key]
        del group.watchers[watcher]
        group.recipients = None
        self.size -= 1
        self.with_previous -= int(watcher.prev_kv)
        if not group.watchers:
            self._empty[watcher.group_key] = None

    @property
    def has_groups(self) -> bool:
        """Whether there are any watchers, or groups that `sweep` has yet to remove."""
        return bool(self._by_group_key)

    def sweep(self, rows: int) -> None:
        """Remove some of the groups that have no watchers, within a budget of about `rows`."""
        while rows > 0 and self._empty:
            group_key = self._empty.popitem()[0]
            self._remove_group(group_key[0], group_key[1], self._by_group_key.pop(group_key))
            rows -= _RANGE_ROWS if group_key[1] else 1

    def overlapping(self, spans: list[tuple[bytes, bytes]]) -> list[Watcher]:
        """Return the watchers of any key in `spans`, which are inclusive (first key, last key) pairs."""
        firsts: list[bytes] = []
        lasts: list[bytes] = []
        for first, last in sorted(spans):
            if lasts and first <= lasts[-1]:
                lasts[-1] = max(lasts[-1], last)
            else:
                firsts.append(first)
                lasts.append(last)
        found: list[Watcher] = []
        for (key, range_end, _, _), group in self._by_group_key.items():
            place = bisect_left(lasts, key)
            if place < len(firsts) and (range_end == OPEN_END or firsts[place] < (range_end or key + b"\0")):
                found += group.watchers
        return found

    def find(self, key: bytes) -> list[WatcherGroup]:
        """Return the groups that watch a key."""
        found = list(self._by_key.get(key, ()))
        for groups in self._by_range.containing(key):
            found += groups
        return found

    def watchers(self) -> list[Watcher]:
        return [watcher for group in self._by_group_key.values() for watcher in group.watchers]

    def _add_group(self, key: bytes, range_end: bytes, group: WatcherGroup) -> None:
        if not range_end:
            self._by_key.setdefault(key, []).append(group)
            return
        groups = self._by_range.get(key, range_end)
        if groups is None:
            self._by_range.add(key, range_end, [group])
        else:
            groups.append(group)

    def _remove_group(self, key: bytes, range_end: bytes, group: WatcherGroup) -> None:
        groups = self._by_range.get(key, range_end) if range_end else self._by_key[key]
        assert groups is not None, f"no group on [{key!r}, {range_end!r})"
        groups.remove(group)
        if groups:
            return
        if range_end:
            self._by_range.remove(key, range_end)
        else:
            del self._by_key[key]
