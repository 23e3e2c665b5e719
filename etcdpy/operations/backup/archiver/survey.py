"""Finds the timelines of an archive and the ends of their logs. These functions block."""

from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import count

from etcdpy.operations.backup import names
from etcdpy.operations.backup.catalog import TimelineCatalog
from etcdpy.operations.backup.errors import (
    DamagedError,
    MissingError,
    NewerFormatError,
    StoreError,
)
from etcdpy.operations.backup.format import (
    Anchor,
    BaseManifest,
    SegmentHeader,
    Timeline,
    recorded_retention_s,
)
lazy from etcdpy.operations.backup.archive import Archive

# If there are more new segments than this, one listing is faster than reading their headers one by one.
FOLLOWED_MAX = 16


@dataclass(frozen=True, slots=True)
class End:
    """The entry after which a log continues. `header` is None at the start of the log and after a gap."""

    index: int
    term: int
    revision: int
    anchor: Anchor | None
    header: SegmentHeader | None = None

    @classmethod
    def of_segment(cls, header: SegmentHeader) -> End:
        return cls(header.last_index, header.last_term, header.revision_after, header.anchor, header)

    @classmethod
    def of_base(cls, base: BaseManifest) -> End:
        return cls(base.index, base.term, base.revision, base.anchor)

    def reaches(self, other: End) -> bool:
        """Return whether this end is later than `other`, or is the same entry, possibly in another file."""
        if self.index != other.index:
            return self.index > other.index
        # A base and a segment that end at the same entry can have different entries as their anchors.
        if self.anchor and other.anchor and self.anchor.index == other.anchor.index:
            return self.anchor == other.anchor and self.term == other.term
        return (self.term, self.revision) == (other.term, other.revision)


@dataclass(frozen=True, slots=True)
class Survey:
    """A timeline with the end of its log and its newest base."""

    timeline: Timeline
    end: End
    base: BaseManifest | None = None

    @property
    def newest_time_ns(self) -> int:
        header = self.end.header
        return max(header.marks[-1].time_ns if header else 0, self.base.time_ns if self.base else 0)

    @property
    def retention_s(self) -> int:
        """The retention that the timeline last recorded; 0 if it has none."""
        return recorded_retention_s(self.end.header, self.base)

    @property
    def is_encrypted(self) -> bool:
        """Whether the last segment or the newest base is encrypted."""
        return any(file is not None and file.recipients for file in (self.end.header, self.base))

    @classmethod
    def of_new(cls, timeline: Timeline) -> Survey:
        return cls(
            timeline, End(timeline.start_index, timeline.start_term, timeline.start_revision, timeline.anchor)
        )


@dataclass(frozen=True, slots=True)
class TimelineListing:
    """The timelines of an archive.

    Attributes:
        own: the timelines with the member's cluster id, highest start index first.
        claims: this cluster's claims, which are the locks for creating a timeline.
        free_id: the id for the next claim. Members that see the same timelines derive the same id.
        all: the readable timelines of all clusters, excluding claims.
    """

    own: list[Timeline]
    claims: list[Timeline]
    free_id: str
    all: list[Timeline]


def find_timelines(archive: Archive, cluster_id: int, expected: Iterable[str]) -> TimelineListing:
    """List the timelines. Also read the claims and `expected` ids directly, as the listing may be stale."""
    found = {
        timeline_id: _read_timeline(archive, timeline_id)
        for timeline_id in sorted({*archive.timeline_ids(), *expected})
    }

    def is_free(timeline_id: str) -> bool:
        if timeline_id not in found:
            found[timeline_id] = _read_timeline(archive, timeline_id, lists=False)
        return not found[timeline_id]

    free_id = next(filter(is_free, (names.derived_id(cluster_id, number) for number in count())))
    readable = [timeline for timeline in found.values() if isinstance(timeline, Timeline)]
    claims = [timeline for timeline in readable if timeline.is_claim and timeline.cluster_id == cluster_id]
    unlisted = sorted(filter(names.TIMELINE_ID.fullmatch, {claim.parent for claim in claims} - set(found)))
    parents = (_read_timeline(archive, timeline_id, lists=False) for timeline_id in unlisted)
    readable += [parent for parent in parents if isinstance(parent, Timeline)]
    readable = [timeline for timeline in readable if not timeline.is_claim]
    own = [timeline for timeline in readable if timeline.cluster_id == cluster_id]
    own.sort(key=lambda timeline: (timeline.start_index, timeline.created_ns), reverse=True)
    return TimelineListing(own, claims, free_id, readable)


def has_encrypted_base(archive: Archive, timelines: Iterable[Timeline]) -> bool:
    """Return whether the newest base of any of the timelines is encrypted."""
    for timeline in timelines:
        with suppress(NewerFormatError):
            if (base := _newest_base(archive, timeline.id, None)) is not None and base.recipients:
                return True
    return False


def find_data(archive: Archive) -> str:
    """Return the id of a timeline in which clients have stored anything, or ""."""
    for timeline_id in archive.timeline_ids():
        with suppress(NewerFormatError):
            base = _newest_base(archive, timeline_id, None)
            if base is not None and base.has_data:  # saves listing a long log
                return timeline_id
        catalog = TimelineCatalog(archive, timeline_id)
        if catalog.is_empty:
            continue
        files = filter(None, (catalog.log.last_header(), *catalog.bases))
        if any(file.has_data for file in files) or catalog.problems:  # an unreadable file may have data
            return timeline_id
    return ""


def find_data_after(archive: Archive, revision: int, timeline_ids: Iterable[str]) -> str:
    """Return the id of the first of these timelines that has gone past `revision`, or ""."""
    for timeline_id in timeline_ids:
        with suppress(NewerFormatError):
            base = _newest_base(archive, timeline_id, None)
            if base is not None and base.revision > revision:  # saves listing a long log
                return timeline_id
        catalog = TimelineCatalog(archive, timeline_id)
        # The revision of an unreadable file is unknown, so it may be higher.
        if not catalog.is_empty and (catalog.highest_revision() > revision or catalog.problems):
            return timeline_id
    return ""


def find_revisions(archive: Archive, timeline_ids: Collection[str]) -> dict[str, int]:
    """Return the last revision of each of these timelines that the archive has."""
    present = (timeline_id for timeline_id in archive.timeline_ids() if timeline_id in timeline_ids)
    return {timeline_id: TimelineCatalog(archive, timeline_id).highest_revision() for timeline_id in present}


def look(archive: Archive, known: Survey, *, lists: bool) -> Survey | None:
    """Return the current state of a timeline, or None if it was removed or cannot be continued.

    Args:
        lists: use listings to also find new bases and segments after a gap. A listing costs ten times as much
            as a read.
    """
    try:
        if archive.read_timeline(known.timeline.id) != known.timeline:
            return None
        try:
            return _advance(archive, known, lists=lists)
        except StoreError:
            # A segment may stay unreadable. That must not hold a member back once the log has gone past it.
            found = _list(archive, known)
            if found.end.index <= known.end.index:
                raise
            return found
    except DamagedError, NewerFormatError:
        return None


def _advance(archive: Archive, known: Survey, *, lists: bool) -> Survey | None:
    header = known.end.header
    if header is not None and archive.find_header(known.timeline.id, header.first_index) != header:
        # The last known segment was pruned, or the archive was replaced by an older copy.
        found = _list(archive, Survey.of_new(known.timeline))
        return found if found.end.reaches(known.end) or _begins_after(archive, known) else None
    end = None if lists else _follow(archive, known.timeline.id, known.end)
    return _list(archive, known) if end is None else replace(known, end=end)


def _begins_after(archive: Archive, known: Survey) -> bool:
    """Return whether the oldest base includes the known end, so that no restore needs the log up to it."""
    indexes = archive.base_indexes(known.timeline.id)
    if not indexes:
        return False
    return End.of_base(archive.read_manifest(known.timeline.id, min(indexes))).reaches(known.end)


def _read_timeline(archive: Archive, timeline_id: str, *, lists: bool = True) -> Timeline | bool:
    """Return the timeline. If it is unreadable, return whether its id is taken.

    Args:
        lists: if `timeline.json` is missing, list the folder to look for other files.
    """
    try:
        return archive.read_timeline(timeline_id)
    except MissingError:
        # An empty folder may belong to a timeline that another member is creating.
        if not lists or not (archive.base_indexes(timeline_id) or any(archive.segment_indexes(timeline_id))):
            return False
        return _read_timeline(archive, timeline_id, lists=False) or True
    except DamagedError, NewerFormatError:
        return True


def _follow(archive: Archive, timeline_id: str, end: End) -> End | None:
    for _ in range(FOLLOWED_MAX):
        header = archive.find_header(timeline_id, end.index + 1)
        if header is None:
            return end
        end = End.of_segment(header)
    return None


def _list(archive: Archive, known: Survey) -> Survey:
    timeline_id = known.timeline.id
    end = known.end
    after = end.header.first_index if end.header else 0
    if last := max(archive.segment_indexes(timeline_id, max(after - 1, 0)), default=0):
        header = end.header if end.header and last == after else archive.read_header(timeline_id, last)
        if end.header is None:
            header = _ending_last(archive, header)
        end = End.of_segment(header) if header.last_index > end.index else end
    base = _newest_base(archive, timeline_id, known.base)
    if base is not None and base.gap is not None and base.index > end.index:
        end = End.of_base(base)
    return Survey(known.timeline, _follow(archive, timeline_id, end) or end, base)


def _ending_last(archive: Archive, header: SegmentHeader) -> SegmentHeader:
    """Return `header`, whose segment begins last, or that of an overlapping segment that ends later.

    A member that misses such a segment uploads its entries again. So an old file that the store refuses is no
    reason to stop uploading, and a member that has followed the log need not search.
    """
    try:
        longest = TimelineCatalog(archive, header.timeline).log.last_header()
    except StoreError:
        return header
    return longest if longest is not None and longest.last_index > header.last_index else header


def _newest_base(archive: Archive, timeline_id: str, known: BaseManifest | None) -> BaseManifest | None:
    """Return the newest readable manifest. `known` is also tried, because the listing may be stale."""
    for index in sorted(
        {*archive.base_indexes(timeline_id), *([known.index] if known else [])}, reverse=True
    ):
        try:
            return archive.read_manifest(timeline_id, index)
        except DamagedError:
            continue
    return None
