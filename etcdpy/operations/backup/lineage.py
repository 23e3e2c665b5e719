"""The past of a cluster in an archive: its own timeline, and each ancestor up to its fork."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import TYPE_CHECKING

from etcdpy.operations.backup.catalog import Catalog, TimelineCatalog, time_text
from etcdpy.operations.backup.errors import NotRestorableError
from etcdpy.operations.backup.moments import Moment, choose_files
lazy from etcdpy.operations.backup.forks import find_fork  # requires Unix
lazy from etcdpy.operations.backup.progress import ShowProgress

if TYPE_CHECKING:
    from etcdpy.operations.backup.forks import Fork


@dataclass(frozen=True, slots=True)
class Ancestor:
    """An earlier timeline, and the one that continues it. Both have a base."""

    timeline: TimelineCatalog
    fork: Fork
    child: TimelineCatalog

    @property
    def has_gap(self) -> bool:
        """Whether the archive lacks writes between the fork and the child's first base."""
        return self.fork.resumes_at < self.child.bases[0].revision

    def describe(self) -> str:
        last = self.fork.last.revision
        text = f"Timeline {self.child.id} continues timeline {self.timeline.id} after revision {last}."
        if (highest := self.timeline.highest_revision()) > last:
            text += (
                f" The older one's revisions {last + 1} to {highest} are left out, "
                "because nothing shows that this cluster had them."
            )
        return text


class Lineage:
    """A timeline and its ancestors. Finding a fork takes a replay, so it is done only when needed.

    Attributes:
        timelines: `own`, its parent, and so on, as far as the archive has them.
    """

    def __init__(self, catalog: Catalog, own: TimelineCatalog, progress: ShowProgress) -> None:
        self.own = own
        self.timelines = [own]
        self._progress = progress
        self._forks: dict[str, Fork | None] = {}
        others = {timeline.id: timeline for timeline in catalog.timelines if timeline is not own}
        while parent := others.pop(self.timelines[-1].timeline.parent, None):
            self.timelines.append(parent)

    def ancestors(self) -> Iterator[Ancestor]:
        """Yield the ancestors that have a part of the past, newest first. Raises BackupError."""
        child = self.own
        for successor, parent in pairwise(self.timelines):
            if parent.id not in self._forks and parent.bases and child.bases:
                self._forks[parent.id] = find_fork(
                    parent, successor.timeline.parent_index, child, self._progress
                )
            if fork := self._forks.get(parent.id):
                yield Ancestor(parent, fork, child)
                child = parent

    def path_to(self, moment: Moment) -> list[Ancestor]:
        """Return the ancestors back to the one that has a moment; none if it is in the own timeline.

        Raises:
            NotRestorableError: the moment is between a fork and the beginning of the next timeline.
        """
        path: list[Ancestor] = []
        if _begins_after(self.own, moment):
            for ancestor in self.ancestors():
                path.append(ancestor)
                if not _begins_after(ancestor.timeline, moment):
                    _check_before_fork(ancestor, moment)
                    break
        return path

    def timeline_at(self, moment: Moment) -> TimelineCatalog:
        """Return the timeline from which to replay a moment. See `path_to`."""
        path = self.path_to(moment)
        return path[-1].timeline if path else self.own


def _begins_after(timeline: TimelineCatalog, moment: Moment) -> bool:
    if not timeline.bases:
        return False
    if moment.revision is not None:
        return moment.revision < timeline.bases[0].revision
    return moment.time_ns is not None and moment.time_ns < timeline.bases[0].time_ns


def _check_before_fork(ancestor: Ancestor, moment: Moment) -> None:
    last = ancestor.fork.last.revision
    if moment.revision is not None:
        name = f"revision {moment.revision}"
        is_shared = moment.revision <= last
    else:
        name = time_text(moment.time_ns or 0)
        revision = choose_files(ancestor.timeline, moment).revision
        # The writes in a gap have no times, so any of them may precede the moment.
        is_shared = revision < last or (revision == last and not ancestor.has_gap)
    if not is_shared:
        raise NotRestorableError(
            f"the archive does not have {name} of this cluster's past. "
            f"{ancestor.describe()}\n{ancestor.child.describe()}"
        )
