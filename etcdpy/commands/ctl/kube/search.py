"""Finds the deletions of Kubernetes objects, with the searches of `history`."""

from collections.abc import Callable, Iterable
from contextlib import closing
from functools import partial

from etcdpy.client.errors import TEXT_COMPACTED, Code, CompactedError
from etcdpy.commands.ctl.history.report import gap_text
from etcdpy.commands.ctl.kube.snapshot import search_snapshot
from etcdpy.tools.history.cluster import ClusterChanges
from etcdpy.tools.kube.deletions import Deletion, Step, pair_steps, read_step
from etcdpy.tools.kube.objects import KubeObject, read_object
from etcdpy.tools.kube.selection import is_bookkeeping
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.commands.ctl.kube.archive import search_deletions
lazy from etcdpy.proto.kv_pb2 import Event, KeyValue
lazy from etcdpy.tools.history.changes import Change, Findings
lazy from etcdpy.tools.history.keys import History
lazy from etcdpy.tools.kube.layout import Layout, Place


class DeletionSearch(ClusterChanges):
    """Searches the history for *steps*: the writes that mark a Kubernetes object as deleted, or delete it.

    Args:
        with_events: also collect the deletions of Events, which outnumber all others.
        on_write: is called with each write that is searched, in any order.

    Attributes:
        since_ns: the time of `--since`, after `run`. Older steps are kept, because they explain later ones.
        unreadable: the objects of which a searched version could not be decoded.
    """

    def __init__(
        self,
        history: History[CommandClient],
        layout: Layout,
        *,
        with_events: bool = True,
        on_write: Callable[[KeyValue], None] | None = None,
    ) -> None:
        super().__init__(history, with_values=False)
        self.since_ns = 0
        self._history: History[CommandClient] = history
        self.unreadable: dict[Place, KubeObject] = {}
        self._layout = layout
        self._with_events = with_events
        self._on_write = on_write
        self._steps: dict[tuple[int, Place], Step] = {}  # a repeated search finds a step again

    def run(self, is_enough: Callable[[list[Deletion]], bool]) -> Findings:
        """Search the source that the flags name. In an archive, go back until the deletions are enough."""
        if "from-snapshot" in self._history.client.options.given:
            return search_snapshot(self._history, self)
        if "from-backup" not in self._history.client.options.given:
            return self.read(1)
        found = search_deletions(self._history, self, is_enough)
        found.notes += (gap_text(gap) for gap in found.gaps if gap.is_missing)
        return found

    def deletions(self) -> list[Deletion]:
        """Return the deletions in the revisions that have been read, newest first."""
        return pair_steps(self._steps.values())

    def find_step(self, written: KeyValue, read_previous: Callable[[], KeyValue]) -> Step | None:
        place = self._layout.place(written.key)
        if place is None or (place.resource == "events" and not self._with_events):
            return None
        if self._on_write is not None:
            self._on_write(written)
        return read_step(place, written, read_previous, self._read_object)

    def add(self, steps: Iterable[Step | None]) -> None:
        self._steps.update(((step.revision, step.before.place), step) for step in steps if step is not None)

    def _read_object(self, place: Place, pair: KeyValue) -> KubeObject:
        subject = read_object(place, pair)
        if subject.read_error and not is_bookkeeping(subject):
            self.unreadable[place] = subject
        return subject

    def _read_rows(self, _limit: int, after: int, last: int, _current: int) -> list[Change]:
        request = self._selection.watch_request(after)
        request.prev_kv = True
        request.fragment = True
        with closing(self._events.read([request], last)) as events:
            self.add(self.find_step(event.kv, partial(_previous, event)) for event in events)
        return []


def _previous(event: Event) -> KeyValue:
    if not event.HasField("prev_kv"):  # a compaction has overtaken the watch
        raise CompactedError(TEXT_COMPACTED, Code.OUT_OF_RANGE)
    return event.prev_kv
