"""`Watcher`, its states and transitions, and the hub's interfaces to event sinks and to the store."""

from enum import IntEnum, auto
from typing import TYPE_CHECKING, Final, Protocol

from etcdpy.state.mvcc.errors import MvccError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from etcdpy.state.mvcc.compaction import ReadHold
    from etcdpy.state.mvcc.records import Event
    from etcdpy.state.mvcc.watch.cohorts import Cohort
    from etcdpy.state.mvcc.watch.events import EncodedEvents

# Maximum rows or responses per step, unless the store's `rows_max` is lower.
STEP_ROWS_MAX: Final = 1024

# A key, the end of its range, `prev_kv` and the filters.
GroupKey = tuple[bytes, bytes, bool, int]


class WatcherState(IntEnum):
    """How a watcher receives its events."""

    NEW = auto()  # not yet added to the hub
    WAITING = auto()  # its start revision is in the future
    SYNCED = auto()  # receives each revision as it is published
    UNSYNCED = auto()  # `WatchHub.catch_up` reads its missed events from the store
    VICTIM = auto()  # receives nothing, because its sink has refused a response
    CLOSED = auto()


class WatcherTrigger(IntEnum):
    """The reason for a change in a watcher's state."""

    START_IN_PAST = auto()  # its start revision is already published
    START_NOW = auto()  # its start revision is 0 or the next revision to be delivered
    START_IN_FUTURE = auto()
    DEFERRED = auto()  # a revision that it may need has too many events or watchers for one step
    SNAPSHOT = auto()  # the store was replaced by a snapshot with revisions that the watcher may need
    SPARED = auto()  # the watchers catching up with it need a compacted or damaged revision, but it does not
    CAUGHT_UP = auto()  # it has received all of its missed revisions
    COMPACTED = auto()  # its next revision is compacted
    UNREADABLE = auto()  # it needs a damaged record
    REFUSED = auto()  # its sink has refused a response
    RESUMED = auto()  # its sink accepts responses again
    CANCELLED = auto()


# Every permitted transition: state -> cause -> next state. `WatcherStates.move` enforces it. A lagging
# watcher is synced again only after it has read every missed revision, so no event is lost or repeated.
TRANSITIONS: Final[dict[WatcherState, dict[WatcherTrigger, WatcherState]]] = {
    WatcherState.NEW: {
        WatcherTrigger.START_IN_PAST: WatcherState.UNSYNCED,
        WatcherTrigger.START_NOW: WatcherState.SYNCED,
        WatcherTrigger.START_IN_FUTURE: WatcherState.WAITING,
    },
    WatcherState.WAITING: {
        WatcherTrigger.START_NOW: WatcherState.SYNCED,
        WatcherTrigger.DEFERRED: WatcherState.UNSYNCED,
        WatcherTrigger.SNAPSHOT: WatcherState.UNSYNCED,
        WatcherTrigger.CANCELLED: WatcherState.CLOSED,
    },
    WatcherState.SYNCED: {
        WatcherTrigger.DEFERRED: WatcherState.UNSYNCED,
        WatcherTrigger.SNAPSHOT: WatcherState.UNSYNCED,
        WatcherTrigger.REFUSED: WatcherState.VICTIM,
        WatcherTrigger.CANCELLED: WatcherState.CLOSED,
    },
    WatcherState.UNSYNCED: {
        WatcherTrigger.SPARED: WatcherState.UNSYNCED,
        WatcherTrigger.CAUGHT_UP: WatcherState.SYNCED,
        WatcherTrigger.REFUSED: WatcherState.VICTIM,
        WatcherTrigger.COMPACTED: WatcherState.CLOSED,
        WatcherTrigger.UNREADABLE: WatcherState.CLOSED,
        WatcherTrigger.CANCELLED: WatcherState.CLOSED,
    },
    WatcherState.VICTIM: {
        WatcherTrigger.RESUMED: WatcherState.UNSYNCED,
        WatcherTrigger.CANCELLED: WatcherState.CLOSED,
    },
    WatcherState.CLOSED: {
        WatcherTrigger.CANCELLED: WatcherState.CLOSED,
    },
}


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
        """Like `previous`, but also works after a compaction if the preceding revision has a `ReadHold`."""

    def previous(self, event: Event, /) -> bytes | None:
        """Return the key-value that the event replaced, or None if there was none or it is compacted."""

    def events_between(self, start_revision: int, end_revision: int, needed_key: bytes, /) -> Iterator[Event]:
        """Yield the events of an inclusive revision range in order, or only those of `needed_key`."""


class WatchSource:
    """The store, as all parts of the hub see it.

    Attributes:
        revision: the last revision that was published to the hub. The store may be ahead of it.
        rows_max: the rows or responses of one step.
        explain: see `WatchHub.explain`.
    """

    def __init__(self, store: WatchableStore) -> None:
        self.explain: Callable[[Exception], Exception] = _unchanged
        self.switch_to(store)

    def switch_to(self, store: WatchableStore) -> None:
        """Read from `store`, and count all its revisions as published."""
        self.store = store
        self.revision = store.revision
        self.rows_max = min(store.rows_max, STEP_ROWS_MAX)


def _unchanged(error: Exception) -> Exception:
    return error


class WatchSink(Protocol):
    """Receives the responses of one or more watchers; usually a client's stream.

    A sink must be hashable by identity. Its methods may cancel and resume watchers.
    """

    def deliver(self, watcher: Watcher, revision: int, events: EncodedEvents) -> bool:
        """Accept a response and return True. If full, return False and call `WatchHub.resume` when ready.

        `revision` is for the header: with this response, the watcher has all its events up to that revision.
        """

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        """End the watcher, because history that it still needs was compacted."""

    def unreadable(self, watcher: Watcher, error: Exception) -> None:
        """End the watcher, because it needs a damaged record. `error` comes from `WatchHub.explain`."""

    def progress(self, watcher: Watcher, revision: int) -> None:
        """Send a progress response: the watcher has all events up to `revision`."""


class WatchConnection:
    """One client connection. The responses of a step to all its watchers share one write.

    Attributes:
        step: the hub's last step that has sent it a response.
    """

    __slots__ = ("step",)

    def __init__(self) -> None:
        self.step = 0


class Watcher:
    """One watch on one sink. Created by `WatchHub.watch`, and read-only outside the hub.

    Attributes:
        filters: a bit mask of the event types to omit.
        group_key: equal for watchers that receive the same events in the same form.
        next_revision: the first revision not yet delivered. It is not updated while the watcher is synced,
            or while its `cohort` passes revisions that have no events for it.
        sent_revision: the revision up to which the watcher is known to have all its events.
        may_merge: whether a response may have several revisions until the watcher is synced, because it has
            started in the past or its stream had a backlog.
        hold: protects the watcher's history from compaction while it lags through no fault of the client,
            because the hub deferred a revision or the server is short of memory.
        is_quiet: whether there was no response since the last progress tick.
        served_turn: the hub's last catch-up step in which the sink has accepted past events for it.
        counted_events, counted_bytes: what it has received while `etcdpyctl top` runs. Its sink sets them.
    """

    __slots__ = (
        "cohort",
        "connection",
        "counted_bytes",
        "counted_events",
        "filters",
        "fragment",
        "group_key",
        "hold",
        "is_quiet",
        "key",
        "may_merge",
        "next_revision",
        "prev_kv",
        "range_end",
        "sent_revision",
        "served_turn",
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
        connection: WatchConnection,
        prev_kv: bool,
        filters: int,
        fragment: bool,
    ) -> None:
        self.key = key
        self.range_end = range_end
        self.start_revision = start_revision
        self.watch_id = watch_id
        self.sink = sink
        self.connection = connection
        self.prev_kv = prev_kv
        self.filters = filters
        self.fragment = fragment
        self.group_key: GroupKey = (key, range_end, prev_kv, filters)
        self.state = WatcherState.NEW
        self.next_revision = start_revision
        self.sent_revision = 0
        self.may_merge = False
        self.is_quiet = True
        self.served_turn = 0
        self.counted_events = 0
        self.counted_bytes = 0
        self.hold: ReadHold | None = None
        self.cohort: Cohort | None = None

    @property
    def has_one_key(self) -> bool:
        """Whether the watch can match only `key`."""
        return not self.range_end or self.range_end == self.key + b"\0"

    def __repr__(self) -> str:
        return f"Watcher(id={self.watch_id}, [{self.key!r}, {self.range_end!r}), {self.state.name})"
