"""Finds out where the timelines of an archive end. These functions block."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, replace
from itertools import count
from typing import TYPE_CHECKING

from etcdpy.backup.errors import DamagedError, MissingError, NewerFormatError

if TYPE_CHECKING:
    from etcdpy.backup.archive import Archive
    from etcdpy.backup.format import Anchor, BaseManifest, SegmentHeader, Timeline

# With more new segments than this, a listing is quicker than reading their headers.
FOLLOWED_MAX = 16


@dataclass(frozen=True, slots=True)
class End:
    """The entry behind which a log continues. `header` is None at its beginning and behind a gap."""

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
    def is_encrypted(self) -> bool:
        """Whether the last segment or the newest base is."""
        return any(file is not None and file.recipients for file in (self.end.header, self.base))

    @classmethod
    def of_new(cls, timeline: Timeline) -> Survey:
        return cls(
            timeline, End(timeline.start_index, timeline.start_term, timeline.start_revision, timeline.anchor)
        )


def find_timelines(archive: Archive, cluster_id: int) -> tuple[list[Timeline], str]:
    """Return the timelines of a cluster, the latest start first, and the id for its next timeline.

    Members that see the same timelines get the same id, so only one of them can create it.
    """
    timelines, taken = [], set()
    for timeline_id in archive.timeline_ids():
        try:
            timelines.append(archive.read_timeline(timeline_id))
        except MissingError:
            # A folder without files may be the one that another member is creating.
            if not archive.base_indexes(timeline_id) and not any(archive.segment_indexes(timeline_id)):
                continue
            try:
                timelines.append(archive.read_timeline(timeline_id))
            except (DamagedError, NewerFormatError):
                pass
        except (DamagedError, NewerFormatError):
            pass
        taken.add(timeline_id)
    own = [timeline for timeline in timelines if timeline.cluster_id == cluster_id]
    own.sort(key=lambda timeline: (timeline.start_index, timeline.created_ns), reverse=True)
    ids = (hashlib.sha256(b"%x/%d" % (cluster_id, number)).hexdigest()[:16] for number in count())
    return own, next(one for one in ids if one not in taken)


def look(archive: Archive, known: Survey, *, lists: bool) -> Survey | None:
    """Return what has become of a timeline, or None if it was removed or cannot be continued.

    Args:
        lists: also find new bases and segments behind a gap. Stores charge ten times as much for that.
    """
    try:
        if archive.read_timeline(known.timeline.id) != known.timeline:
            return None
        header = known.end.header
        if header is not None and archive.find_header(known.timeline.id, header.first_index) != header:
            # It was pruned, or the archive was replaced by an older copy.
            found = _list(archive, Survey.of_new(known.timeline))
            return found if found.end.index > known.end.index else None
        end = None if lists else _follow(archive, known.timeline.id, known.end)
        return _list(archive, known) if end is None else replace(known, end=end)
    except (DamagedError, NewerFormatError):
        return None


def _follow(archive: Archive, timeline_id: str, end: End) -> End | None:
    for _ in range(FOLLOWED_MAX):
        header = archive.find_header(timeline_id, end.index + 1)
        if header is None:
            return end
        end = End.of_segment(header)
    return None


def _list(archive: Archive, known: Survey) -> Survey:
    timeline_id, end = known.timeline.id, known.end
    after = end.header.first_index if end.header else 0
    if last := max(archive.segment_indexes(timeline_id, max(after - 1, 0)), default=0):
        header = end.header if end.header and last == after else archive.read_header(timeline_id, last)
        end = End.of_segment(header) if header.last_index > end.index else end
    elif end.header is not None:
        raise MissingError(end.header.name)
    base = _newest_base(archive, timeline_id)
    if base is not None and base.gap is not None and base.index > end.index:
        end = End.of_base(base)
    return Survey(known.timeline, _follow(archive, timeline_id, end) or end, base)


def _newest_base(archive: Archive, timeline_id: str) -> BaseManifest | None:
    for index in reversed(archive.base_indexes(timeline_id)):
        try:
            return archive.read_manifest(timeline_id, index)
        except DamagedError:
            continue
    return None
