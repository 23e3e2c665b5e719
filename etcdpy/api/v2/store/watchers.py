"""Watchers of the v2 store, indexed by key, and the rules for delivering events to them.

An event goes to the watchers of its key, and to the recursive watchers of all its ancestor directories. A
path component that starts with `_` is hidden: watchers above it do not receive the event. When a directory is
deleted, the watchers of all keys in it are notified.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from etcdpy.api.v2.store.events import V2Event

# Maximum number of events queued for a slow client. The watch ends when the queue overflows.
PENDING_EVENTS_MAX = 100


def _do_nothing() -> None:
    """Do nothing. This is the default `on_event` callback."""


@dataclass(slots=True, eq=False)
class V2Watcher:
    """A watch of one client. `on_event` is called when an event is queued or the watch has ended.

    Attributes:
        start_index: index of the store at the start of the watch.
        is_removed: whether the watch has ended. `events` may still contain unread events.
    """

    watchers: Watchers
    key: str
    recursive: bool
    stream: bool
    since_index: int
    start_index: int
    is_removed: bool = False
    events: deque[V2Event] = field(default_factory=deque)
    on_event: Callable[[], None] = _do_nothing

    def add_event(self, event: V2Event) -> None:
        """Queue an event. If the queue is full, end the watch."""
        if len(self.events) < PENDING_EVENTS_MAX:
            self.events.append(event)
            if not self.stream:
                self.remove()
        else:
            self.remove()
        self.on_event()

    def remove(self) -> None:
        """End the watch."""
        self.watchers.remove(self)
        self.is_removed = True


class Watchers:
    """All watchers of a store. They are kept when a snapshot replaces the store."""

    def __init__(self) -> None:
        self._by_key: dict[str, list[V2Watcher]] = {}
        self.count = 0

    def add(self, watcher: V2Watcher) -> None:
        self._by_key.setdefault(watcher.key, []).append(watcher)
        self.count += 1

    def remove(self, watcher: V2Watcher) -> None:
        """Remove a watcher. Does nothing if it has already been removed."""
        watchers = self._by_key.get(watcher.key, [])
        if watcher in watchers:
            watchers.remove(watcher)
            self.count -= 1
            if not watchers:
                del self._by_key[watcher.key]

    def notify(self, event: V2Event) -> None:
        """Pass an event to the watchers of its key and of the directories above it."""
        if not self._by_key:
            return
        path = ""
        self.notify_path(event, "/")
        for name in event.node.key.split("/")[1:]:
            path = f"{path}/{name}"
            self.notify_path(event, path)

    def notify_path(self, event: V2Event, path: str, *, is_deleted: bool = False) -> None:
        """Pass an event to the watchers of `path`.

        `is_deleted` means that the event deleted this path.
        """
        is_own = event.node.key == path
        if not is_own and is_hidden_below(path, event.node.key):
            return
        for watcher in list(self._by_key.get(path, ())):
            if (watcher.recursive or is_own or is_deleted) and event.index >= watcher.since_index:
                watcher.add_event(event)


def is_hidden_below(path: str, key: str) -> bool:
    """Return whether a component of `key` after `path` starts with `_`."""
    return len(path) <= len(key) and "/_" in "/" + key[len(path) :].lstrip("/")
