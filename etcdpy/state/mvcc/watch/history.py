"""Read past events from the store for unsynced watchers, in steps.

No events are queued for a watcher that is slow or starts at an old revision. Such an *unsynced* watcher gets
them from the store instead. Reading once for each watcher would be too slow, so watchers share the reads.

A *pass* moves a cohort of them over the next revisions. It usually reads, encodes and delivers several
revisions in one step. A revision that is too large for one step gets its own pass, which reads all of the
revision's rows and then delivers them to every waiting watcher.

A watcher that lags through no fault of its client gets one response for each revision, as if it were synced.
For the others, revisions share a response up to a size that clients accept.
"""

from bisect import bisect_left
from itertools import islice
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from etcdpy.state.mvcc.watch.backlog import is_backlog
from etcdpy.state.mvcc.watch.cohorts import Cohort
from etcdpy.state.mvcc.watch.events import (
    EncodedEvents,
    EventEncoder,
    join_fields,
    split_responses,
    split_revisions,
)
from etcdpy.storage.backend import READ_ERRORS
from etcdpy.storage.backend.budget import StepBudget

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from etcdpy.state.mvcc.compaction import ReadHold
    from etcdpy.state.mvcc.records import Event
    from etcdpy.state.mvcc.watch.index import WatcherGroup
    from etcdpy.state.mvcc.watch.watcher import WatchableStore, Watcher

    Admit = Callable[[Watcher], bool]
    Deliver = Callable[[Watcher, EncodedEvents | None, int], bool]
    Fail = Callable[[Watcher, Exception], None]

# Maximum bytes of key-values read per step.
CATCH_UP_BYTES_MAX: Final = 8 * 1024 * 1024
# This many (event, watcher group) matches cost as much as reading one row. Each KiB counts as one more match.
MATCHES_PER_ROW: Final = 16
# The cost of adding a watcher to a pass, or of delivering events to it and requeueing it, counted in rows.
WATCHER_ROWS: Final = 4


class _History:
    """The past events for one watcher group: the encoded fields, and the revision of each."""

    __slots__ = ("fields", "revisions")

    def __init__(self) -> None:
        self.revisions: list[int] = []
        self.fields: list[bytes] = []


def _may_need(group: WatcherGroup, revision: int) -> bool:
    """Return False if a group needs no event of a revision. A watch often resumes just after its last one."""
    for watcher in group.watchers:
        return len(group.watchers) > 1 or watcher.next_revision <= revision
    return False


class HistoryPass:
    """One catch-up pass over past events. Call `start`, then `step` until it returns False, then `close`.

    The constructor already reads the first rows, and raises one of `READ_ERRORS` if they are damaged.

    Args:
        first: the first revision to read.
        end: the newest revision that may be read.
        oldest: the oldest revision that no compaction has touched.
        explain: see `WatchHub.explain`.
        key: unless empty, the pass reads only this key, and so can serve only its watchers.

    Attributes:
        last: the last revision of the pass.
        is_large: whether the first revision needs more than one step. If so, the pass ends after it.
        is_final: whether the pass has read up to `end`. It then calls `deliver` also for the watchers that
            have no events, so that they can become synced. The owner may reset it before `start`.
        cohort: the watchers of the pass. Its revision advances once they have all their events.
    """

    def __init__(
        self,
        store: WatchableStore,
        first: int,
        end: int,
        oldest: int,
        rows_max: int,
        explain: Callable[[Exception], Exception],
        key: bytes,
    ) -> None:
        self._explain = explain
        # Identifies this pass in its responses. Sinks keep it, so using the pass itself would keep all its
        # rows in memory.
        self._origin = object()
        self._store = store
        self._first = first
        self._oldest = oldest
        self._rows_max = rows_max
        self._events = store.events_between(first, end, key)
        self._rows: list[Event] = []
        self._has_more = self._read_rows()
        self._hold: ReadHold = store.hold(max(first - 1, oldest))
        """Keeps compactions from removing the pass's records between its steps, until `close`."""
        self.is_large = self._has_more and self._rows[-1].mod_revision == first
        self.last = max(first, self._rows[-1].mod_revision - 1) if self._has_more else end
        self.is_final = not self._has_more
        self.rows_read = len(self._rows)
        self.cohort = Cohort(first)
        self._histories: dict[WatcherGroup, _History] = {}
        # For a large revision: each group's events from earlier steps, joined into parts, and their count.
        self._parts: dict[WatcherGroup, list[bytes]] = {}
        self._counts: dict[WatcherGroup, int] = {}
        # The groups that need a damaged record, with the last such revision and the error.
        self._unreadable: dict[WatcherGroup, tuple[int, Exception]] = {}
        self._steps: Iterator[bool] = iter(())

    def start(self, cohort: Cohort, admit: Admit, deliver: Deliver, fail: Fail) -> None:
        """Serve a cohort. Call `deliver(watcher, events or None, last)` for each response, or `fail`.

        `admit` is called for each watcher that joins the cohort, and returns False if it has ended it.
        """
        self.cohort = cohort
        self._steps = self._run(admit, deliver, fail)

    def step(self) -> bool:
        """Run one step and return whether work remains. The pass aborts if a compaction broke its hold."""
        return not self._hold.is_broken and next(self._steps, False)

    def close(self) -> None:
        """Let compactions continue."""
        self._hold.release()
        self._steps = iter(())  # the generator refers to this pass

    def _run(self, admit: Admit, deliver: Deliver, fail: Fail) -> Iterator[bool]:
        cohort = self.cohort
        rows = 0
        for watcher in list(cohort.joining):
            if rows >= self._rows_max:
                rows = 0
                yield True
            if watcher.cohort is cohort and admit(watcher):
                del cohort.joining[watcher]
                cohort.readers.add(watcher)
            rows += WATCHER_ROWS
        yield from self._match_rows()
        while self.is_large and self._has_more and self._rows[-1].mod_revision == self._first:
            yield True
            self._read_more()
            yield from self._match_rows()
        yield from self._deliver(deliver, fail)
        cohort.revision = self.last + 1

    def _read_more(self) -> None:
        """Read the next rows of a large revision. All watchers of the pass need them."""
        try:
            self._has_more = self._read_rows()
        except READ_ERRORS as error:
            self._has_more = False
            self._rows = []
            groups = self.cohort.readers.groups()
            self._unreadable = dict.fromkeys(groups, (self._first, self._explain(error)))

    def _read_rows(self) -> bool:
        """Read one step's rows, plus an extra row to detect a revision's end. Return whether more remain."""
        rows: list[Event] = []
        self._rows = rows
        budget = StepBudget(bytes_max=CATCH_UP_BYTES_MAX)
        for event in islice(self._events, self._rows_max + 1):
            rows.append(event)
            if budget.spend():
                return True
            budget.bytes_left -= len(event.kv)
        return len(rows) > self._rows_max

    def _match_rows(self) -> Iterator[bool]:
        """Encode the events for the groups that watch their keys.

        If the step's budget runs out, the pass ends after the revision that is being encoded.
        """
        encoder = EventEncoder(self._previous)
        matches_max = MATCHES_PER_ROW * self._rows_max
        budget = StepBudget(matches_max)
        for position, event in enumerate(self._rows):
            revision = event.mod_revision
            if revision > self.last:
                break
            if budget.rows_left <= 0:
                budget = StepBudget(matches_max)
                self._join_histories()
                yield True
            for group in self.cohort.readers.find(event.key):
                budget.rows_left -= 1
                if group.accepts(event.type) and _may_need(group, revision):
                    history = self._histories.get(group)
                    if history is None:
                        history = _History()
                        self._histories[group] = history
                    field = self._encode(encoder, position, group)
                    history.revisions.append(revision)
                    history.fields.append(field)
                    budget.rows_left -= len(field) >> 10
            if budget.rows_left <= 0:
                self.last = revision
            elif budget.spend():
                yield True
                budget = StepBudget(budget.rows_left)
        self._join_histories()

    def _encode(self, encoder: EventEncoder, position: int, group: WatcherGroup) -> bytes:
        """Encode a row for a group. If that fails, no watcher receives the result."""
        event = self._rows[position]
        try:
            return encoder.encode(position, event, group.prev_kv)
        except READ_ERRORS as error:
            self._unreadable[group] = event.mod_revision, self._explain(error)
            return b""

    def _previous(self, event: Event) -> bytes | None:
        return self._store.held_previous(event) if event.mod_revision > self._oldest else None

    def _join_histories(self) -> None:
        """Join the events of a large revision, so that no later step has to visit each of them."""
        if not self.is_large:
            return
        joined: dict[tuple[bytes, ...], list[bytes]] = {}  # groups with the same events share the bytes
        for group, history in self._histories.items():
            fields = tuple(history.fields)
            parts = joined.get(fields)
            if parts is None:
                parts = join_fields(history.fields)
                joined[fields] = parts
            self._parts.setdefault(group, []).extend(parts)
            self._counts[group] = self._counts.get(group, 0) + len(fields)
        self._histories = {}

    def _deliver(self, deliver: Deliver, fail: Fail) -> Iterator[bool]:
        rows = 0
        for group in self._groups_to_serve():
            # Watchers at the same revision share the same bytes, so they have to follow each other.
            batches: dict[bool, list[tuple[EncodedEvents | None, int]]] = {}
            batches_revision = 0
            watchers = sorted(group.watchers, key=attrgetter("next_revision"))
            on_a_stream = group.fewest_on_a_stream()
            for watcher in watchers:
                if rows >= self._rows_max:
                    rows = 0
                    yield True
                revision = max(watcher.next_revision, self._first)
                if watcher.cohort is not self.cohort or revision > self.last + 1:
                    continue
                watcher.next_revision = revision
                if group in self._unreadable and revision <= self._unreadable[group][0]:
                    rows += WATCHER_ROWS
                    fail(watcher, self._unreadable[group][1])
                    continue
                if revision > self.last and not self.is_final:
                    continue
                if revision != batches_revision:
                    batches = {}
                    batches_revision = revision
                may_merge = watcher.may_merge and not self.is_large
                if may_merge not in batches:
                    batches[may_merge] = self._responses_from(
                        group, revision, may_merge, len(watchers), on_a_stream
                    )
                for events, last in batches[may_merge]:
                    rows += WATCHER_ROWS if events is None else max(events.rows, WATCHER_ROWS)
                    if not deliver(watcher, events, last):
                        break

    def _groups_to_serve(self) -> list[WatcherGroup]:
        if self.is_final:
            return self.cohort.readers.groups()
        return list(dict.fromkeys([*self._histories, *self._parts, *self._unreadable]))

    def _responses_from(
        self, group: WatcherGroup, revision: int, may_merge: bool, watchers: int, on_a_stream: int
    ) -> list[tuple[EncodedEvents | None, int]]:
        """Return a group's responses from `revision` on, each with the last revision that it covers."""
        if group in self._parts:
            events = EncodedEvents(self._parts.pop(group), self._counts[group], origin=self._origin)
            return [(events, self.last)]
        history = self._histories.get(group)
        if history is None or history.revisions[-1] < revision:
            return [(None, self.last)]
        first = bisect_left(history.revisions, revision)
        fields = history.fields[first:]
        revisions = history.revisions[first:]
        if not may_merge:
            borders = split_revisions(revisions)
            if not is_backlog(len(borders), watchers, on_a_stream):
                return self._one_for_each_revision(fields, revisions, borders)
        responses: list[tuple[EncodedEvents | None, int]] = []
        for start, end in split_responses(fields, revisions):
            last = revisions[end] - 1 if end < len(revisions) else self.last
            responses.append((EncodedEvents(fields[start:end], origin=self._origin), last))
        return responses

    def _one_for_each_revision(
        self, fields: list[bytes], revisions: list[int], borders: list[tuple[int, int]]
    ) -> list[tuple[EncodedEvents | None, int]]:
        """Return the responses that a synced watcher would have got, whose headers name their revisions."""
        responses: list[tuple[EncodedEvents | None, int]] = [
            (EncodedEvents(fields[start:end], origin=self._origin), revisions[start])
            for start, end in borders
        ]
        if revisions[-1] < self.last:
            responses.append((None, self.last))
        return responses
