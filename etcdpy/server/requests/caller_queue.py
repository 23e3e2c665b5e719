"""A fair queue for expensive work that anyone can trigger without logging in: bcrypt and TLS handshakes.

Callers are grouped by a path of keys, for example address, user name and connection. At each level the groups
are served round-robin, and a group that has not been served yet goes first. A caller that floods the queue
therefore mostly delays itself.

Under overload, the newest groups go first. With FIFO order, each caller would be served just as it times out,
and none would get a result. Every few turns, the oldest group is served, so that callers with long timeouts
do not starve.
"""

from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import cast

# The queue counts as overloaded after being non-empty for this long. Few clients have a shorter timeout.
OVERLOAD_S = 0.5
# Maximum consecutive turns for new groups before the longest-waiting group is served.
NEWCOMER_TURNS_MAX = 7


class CallerQueue[T: Hashable]:
    """A fair queue of items, grouped by their callers' keys. `clock` returns monotonic time in seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._root = _Group()
        self._paths: dict[T, tuple[Hashable, ...]] = {}
        self._empty_at = 0.0

    def __len__(self) -> int:
        return len(self._paths)

    def __contains__(self, item: T) -> bool:
        return item in self._paths

    def add(self, item: T, *keys: Hashable) -> None:
        """Add an item that is not yet in the queue. All items must have the same number of keys."""
        assert item not in self._paths, item
        if not self._paths:
            self._empty_at = self._clock()
        self._paths[item] = keys
        group = self._root
        for key in keys:
            group = group.members.get(key) or group.add(key, _Group())
        group.add(item, _LEAF)

    def discard(self, item: T) -> None:
        """Remove an item if it is queued, for example because its caller has disconnected."""
        keys = self._paths.pop(item, None)
        if keys is not None:
            self._root.remove((*keys, item))

    def take(self) -> T:
        """Remove and return the next item. The queue must not be empty."""
        is_overloaded = self._clock() > self._empty_at + OVERLOAD_S
        item = cast("T", self._root.take_turn(newest_first=is_overloaded))
        self.discard(item)
        return item


class _Group:
    """The callers that share a key prefix. A group exists as long as it has queued items.

    Attributes:
        members: the subgroups, ordered by when they arrived or were last served.
    """

    __slots__ = ("_newcomer_turns", "_newcomers", "members")

    def __init__(self) -> None:
        self.members: OrderedDict[Hashable, _Group] = OrderedDict()
        self._newcomers: OrderedDict[Hashable, None] = OrderedDict()
        self._newcomer_turns = 0

    def add(self, key: Hashable, member: _Group) -> _Group:
        self.members[key] = member
        self._newcomers[key] = None
        return member

    def remove(self, path: tuple[Hashable, ...]) -> None:
        """Remove the item at the end of a path, and the groups that become empty."""
        key = path[0]
        member = self.members[path[0]]
        if member is not _LEAF:
            member.remove(path[1:])
        if not member.members:
            del self.members[key]
            self._newcomers.pop(key, None)

    def take_turn(self, *, newest_first: bool) -> Hashable:
        """Select the next item and advance the round-robin order."""
        if self._newcomers and self._newcomer_turns < NEWCOMER_TURNS_MAX:
            self._newcomer_turns += 1
            key, _ = self._newcomers.popitem(last=newest_first)
        else:
            self._newcomer_turns = 0
            key = next(iter(self.members))
            self._newcomers.pop(key, None)
        self.members.move_to_end(key)
        member = self.members[key]
        return key if member is _LEAF else member.take_turn(newest_first=newest_first)


_LEAF = _Group()
