"""`Watcher`, and the two interfaces that the watch hub depends on: the event sink and the store."""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, Protocol

from etcdpy.state.mvcc.errors import MvccError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.state.mvcc.compaction import ReadHold
    from etcdpy.state.mvcc.records import Event
    from etcdpy.state.mvcc.watch_events import EncodedEvents


class EmptyWatchRange(MvccError):
    """The range of a watch ends at or before its start."""


class WatchableStore(Protocol):
    """The part of the store that the hub reads."""

    @property
    def revision(self) -> int:
        """The newest revision."""

    @property
    def compact_revision(self) -> int:
        """The oldest revision whose history is complete, -1 if nothing was compacted."""

    @property
    def rows_max(self) -> int:
        """The number of rows that one step may visit."""

    def hold(self, revision: int, /) -> ReadHold:
        """Return a hold that stops compactions from removing data needed at `revision` or later."""

    def held_previous(self, event: Event, /) -> bytes | None:
        """Like `previous`, but valid after a compaction if the caller has a hold on the prior revision."""

    def previous(self, event: Event, /) -> bytes | None:
        """Return the key-value that the event replaced, or None if there was none or it is compacted."""

    def events_between(self, start_revision: int, end_revision: int, /) -> Iterator[Event]:
        """Yield the events of an inclusive revision range in order. Safe to interleave with writes."""


class WatchSink(Protocol):
    """Receives the responses of one or more watchers; usually a client's stream.

    A sink must be hashable by identity. Its methods may cancel and resume watchers.
    """

    def deliver(self, watcher: Watcher, revision: int, events: EncodedEvents) -> bool:
        """Accept one response, or return False and call `WatchHub.resume` once more can be accepted.

        `revision` is the store's revision for the header. The events of one revision are never split.
        """

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        """End the watcher, because history that it still needs was compacted."""

    def progress(self, watcher: Watcher, revision: int) -> None:
        """Send a progress response: the watcher has all events up to `revision`."""


class WatchState(Enum):
    """The delivery state of a watcher. `mvcc.watch` describes each state."""

    SYNCED = auto()
    WAITING = auto()
    UNSYNCED = auto()
    VICTIM = auto()
    CLOSED = auto()


class Watcher:
    """One watch on one sink. Created by `WatchHub.watch`, and read-only outside the hub.

    Attributes:
        filters: a bit mask of the event types to omit.
        group_key: equal for watchers that receive the same events in the same form.
        next_revision: the first revision not yet delivered. It is not updated while the watcher is synced.
        hold: protects the watcher's history from compaction while it lags through no fault of the client,
            because the hub deferred a revision or the server is short of memory.
        is_quiet: whether there was no response since the last progress tick.
    """

    __slots__ = (
        "filters",
        "fragment",
        "group_key",
        "hold",
        "is_quiet",
        "key",
        "next_revision",
        "prev_kv",
        "range_end",
        "sink",
        "start_revision",
        "state",
        "watch_id",
    )

    def __init__(
        self,
        key: bytes,
        range_end: bytes,
        start_revision: int,
        *,
        watch_id: int,
        sink: WatchSink,
        prev_kv: bool,
        filters: int,
        fragment: bool,
    ) -> None:
        self.key = key
        self.range_end = range_end
        self.start_revision = start_revision
        self.watch_id = watch_id
        self.sink = sink
        self.prev_kv = prev_kv
        self.filters = filters
        self.fragment = fragment
        self.group_key = (key, range_end, prev_kv, filters)
        self.state = WatchState.CLOSED
        self.next_revision = start_revision
        self.is_quiet = True
        self.hold: ReadHold | None = None

    def __repr__(self) -> str:
        return f"Watcher(id={self.watch_id}, [{self.key!r}, {self.range_end!r}), {self.state.name})"
