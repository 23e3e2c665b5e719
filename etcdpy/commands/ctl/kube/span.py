"""Copies the objects for `--revisions`: the rows of `kube deleted` in a span, each at its own moment.

One scan reads the state before the oldest row, and the search for deletions supplies the later writes.
The deletions alone would not be enough, because the garbage collector may go on after the source ends.
"""

import sys
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, pairwise

from etcdpy.commands.ctl.from_snapshot import reading_snapshot
from etcdpy.commands.ctl.kube.past import Past
from etcdpy.commands.ctl.kube.search import DeletionSearch
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.tools.kube.decision import Omission
from etcdpy.tools.kube.deletions import Deletion, Group, group_deletions, is_routine
from etcdpy.tools.kube.kinds import CLAIMS
from etcdpy.tools.kube.layout import KUBE_SYSTEM, Place
from etcdpy.tools.kube.objects import read_object
from etcdpy.tools.kube.selection import Version, order, select_rows, why_never_restored
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.tools.changes.revisions import Span
lazy from etcdpy.tools.history.changes import Findings
lazy from etcdpy.tools.kube.live import Registry


class SpanPast(Past):
    """The objects whose deletions began in a span, with all that belonged to them."""

    def __init__(self, registry: Registry[CommandClient], span: Span) -> None:
        super().__init__(registry, "key, revision, pair, UNIQUE (key, revision)")
        self._span = span
        self._span_text = f"{span.first}-{span.last}"
        self._namespace = self._options.text("namespace")
        self._oldest_write = sys.maxsize
        self._homes: set[str] = set()
        self._chosen: dict[Place, Version] = {}

    @property
    def arguments(self) -> tuple[str, ...]:
        return f"--revisions={self._span_text}", *(("-n", self._namespace) if self._namespace else ())

    @property
    def title(self) -> str:
        return f"The deletions at revisions {self._span_text} of the {self.source}"

    def load(self) -> None:
        rows = self._find_rows()
        if not rows:
            return
        self.revision = rows[0].cause.began - 1
        self._homes = {row.cause.subject.place.namespace for row in rows}
        if self.source == "snapshot":
            with reading_snapshot(self._options) as snapshot:
                self._copy(snapshot.pairs(self._registry.layout.prefix, self.revision))
            self._check_cluster()
        else:
            self._load_revision()
        moments = [(row.cause.subject.place, row.cause.began - 1) for row in rows]
        versions = self._read_versions([moment for _, moment in moments])
        self._chosen, repeated = select_rows(moments, versions)
        self.members = order([version.subject for version in self._chosen.values()])
        self.roots = [self._chosen[place].subject for place in dict(moments) if place in self._chosen]
        self.encrypted.difference_update(self._chosen)
        if hidden := next((root for root in self.roots if root.encryption_key), None):
            self.notes.append(
                f"Encryption hides whether {hidden.place} or another such row was terminating or has lost "
                "its owner. If so, it is deleted again."
            )
        self.notes += (
            f"Warning: {place} was deleted more than once in this span, and its oldest version is chosen. "
            f"For the later one, first undelete it by name with --deleted-at={moment + 1}."
            for place, moment in repeated
        )
        self.notes += (
            f"Warning: {other.place} was made during the deletion of {row.cause.subject.place}, and does not "
            "return with it. If it should, undelete it by name before you start the controller manager."
            for row in rows
            for other in row.others
            if other.create_revision >= row.cause.began
            and not (other.place in self._chosen or is_routine(other) or why_never_restored(other))
        )

    def value(self, place: Place) -> bytes:
        wanted = self._registry.layout.key(place), self._chosen[place].first
        query = "SELECT pair FROM pairs WHERE key = ? AND revision = ?"
        return KeyValue.FromString(self._values.execute(query, wanted).fetchone()[0]).value

    def _find_rows(self) -> list[Group]:
        """Return the rows that have a known moment, oldest first. The others become omissions."""
        registry = self._registry
        search = DeletionSearch(registry.history, registry.layout, with_events=False, on_write=self._record)
        found = search.run(self._has_read_span)
        self._check_covered(found)
        self.timeline = found.timeline
        self.notes += found.notes
        groups = reversed(group_deletions(search.deletions()))
        listed = [row for row in groups if self._contains(row.cause) and not is_routine(row.cause.subject)]
        if any(row.is_hidden_cluster_row(self._namespace) for row in listed):
            self.notes.append("Warning: -n leaves out cluster-scoped objects that were deleted in this span.")
        rows = []
        for row in listed:
            if not row.concerns(self._namespace):
                continue
            if problem := self._why_no_moment(row.cause):
                self.omissions.append(Omission(row.cause.subject, "mark-unknown", problem))
            else:
                rows.append(row)
        if not (rows or self.omissions):
            where = f" in the namespace {self._namespace}" if self._namespace else ""
            problem = f"no deletion{where} began at revisions {self._span_text}, apart from routine ones."
            advice = "Take the revisions from the rows of `kube deleted`"
            raise CommandError(" ".join([problem, *self.notes, *registry.prefix_hints(), advice]))
        return rows

    def _contains(self, deletion: Deletion) -> bool:
        return self._span.first <= deletion.revision <= self._span.last

    def _has_read_span(self, deletions: Sequence[Deletion]) -> bool:
        has_marks = all(deletion.began for deletion in filter(self._contains, deletions))
        return has_marks and self._oldest_write <= self._span.first

    def _check_covered(self, found: Findings) -> None:
        span = self._span
        problem = f"the {self.source} does not have all of revisions {self._span_text}"
        if span.last > found.revision:
            raise CommandError(f"{problem}: it ends at revision {found.revision}")
        lost = [gap.last for gap in found.gaps if gap.is_missing and gap.first <= span.last]
        if span.before < (compacted := max([found.begins_after, *lost])):
            raise CommandError(
                f"{problem}: revision {compacted} is compacted. Begin after it, or {self._other_sources()}"
            )

    def _why_no_moment(self, deletion: Deletion) -> str:
        if not deletion.began:
            return f"the revision before its deletion mark is compacted; {self._other_sources()}"
        if deletion.subject.encryption_key and deletion.subject.place.is_container:
            return "it is encrypted, which hides its deletion mark; undelete it by name"
        if deletion.subject.encryption_key and deletion.subject.place.resource == CLAIMS:
            # A claim's last version always has the deletion mark, so Kubernetes would delete it again.
            return (
                "it is encrypted, which hides its deletion mark; undelete it by name, with the revision "
                "of the put that set the mark as --deleted-at (`history` lists the puts)"
            )
        return ""

    def _record(self, written: KeyValue) -> None:
        self._oldest_write = min(self._oldest_write, written.mod_revision)
        if self._span.first <= written.mod_revision <= self._span.last:
            self._keep(written)

    def _copy(self, pairs: Iterable[KeyValue]) -> None:
        for pair in pairs:
            place = self._registry.layout.place(pair.key)
            if place == KUBE_SYSTEM:
                self._objects[KUBE_SYSTEM] = read_object(KUBE_SYSTEM, pair)
            if place is not None and self._may_belong(place):
                self._keep(pair)

    def _may_belong(self, place: Place) -> bool:
        # An object in a namespace has all its dependents there. A cluster-scoped one can have them anywhere.
        return place.resource != "events" and ("" in self._homes or place.namespace in self._homes)

    def _keep(self, pair: KeyValue) -> None:
        row = pair.key, pair.mod_revision, pair.SerializeToString()
        self._values.execute("REPLACE INTO pairs VALUES (?, ?, ?)", row)

    def _read_versions(self, moments: Sequence[int]) -> Iterator[Version]:
        """Decode the values that were current at any of the sorted moments."""
        rows = self._values.execute("SELECT pair FROM pairs ORDER BY key, revision")
        pairs = (KeyValue.FromString(data) for (data,) in rows)
        for pair, following in pairwise(chain(pairs, [KeyValue()])):
            end = following.mod_revision if following.key == pair.key else sys.maxsize
            is_needed = bisect_left(moments, pair.mod_revision) < bisect_left(moments, end)
            place = self._registry.layout.place(pair.key)
            if is_needed and pair.version and place is not None and self._may_belong(place):
                subject = read_object(place, pair)
                if (subject.encryption_key or subject.read_error) and not subject.is_leased:
                    self.encrypted.add(place)
                yield Version(subject, pair.mod_revision, end)
