"""The last thousand events of the v2 store, for watchers that start at a past index.

There is exactly one event per store index, so an event's position in the history follows from its index.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice

from etcdpy.api.v2.store.errors import V2Code, V2Error
from etcdpy.api.v2.store.events import V2Action, V2Event

CAPACITY = 1000


class V2History:
    """A ring buffer of events in the order of their indexes.

    Attributes:
        text_length: the total length of the keys and values in the events.
    """

    def __init__(self, events: Iterable[V2Event] = ()) -> None:
        self._events: deque[V2Event] = deque(events, maxlen=CAPACITY)
        self.text_length = sum(map(_text_length, self._events))

    def __iter__(self) -> Iterator[V2Event]:
        return iter(self._events)

    def __len__(self) -> int:
        return len(self._events)

    @property
    def start_index(self) -> int:
        """Index of the oldest event, 0 if the history is empty."""
        return self._events[0].index if self._events else 0

    @property
    def last_index(self) -> int:
        """Index of the newest event, 0 if the history is empty."""
        return self._events[-1].index if self._events else 0

    def add(self, event: V2Event) -> V2Event | None:
        dropped = self._events[0] if len(self._events) == CAPACITY else None
        self._events.append(event)
        self.text_length += _text_length(event) - (0 if dropped is None else _text_length(dropped))
        return dropped

    def scan(self, key: str, recursive: bool, index: int) -> V2Event | None:
        """Return the first event at or after `index` that a watcher of `key` would receive.

        Raises:
            V2Error: the history starts after `index`.
        """
        if index < self.start_index:
            cause = f"the requested history has been cleared [{self.start_index}/{index}]"
            raise V2Error(V2Code.EVENT_INDEX_CLEARED, cause)
        if index > self.last_index:
            return None
        prefix = key if key.endswith("/") else key + "/"
        for event in islice(self._events, index - self.start_index, None):
            if not event.is_refresh and _matches(event, key, prefix if recursive else None):
                return event
        return None


def _text_length(event: V2Event) -> int:
    return sum(
        len(node.key) + len(node.value or "") for node in (event.node, event.prev_node) if node is not None
    )


def _matches(event: V2Event, key: str, prefix: str | None) -> bool:
    if event.node.key == key or (prefix is not None and event.node.key.startswith(prefix)):
        return True
    is_deleted = event.action in (V2Action.DELETE, V2Action.EXPIRE)
    prev_node = event.prev_node
    # Deleting a directory notifies the watchers of all keys in it. Like etcd, this uses a plain prefix match,
    # so `/ab` counts as being inside `/a`.
    return is_deleted and prev_node is not None and prev_node.is_dir and key.startswith(prev_node.key)
