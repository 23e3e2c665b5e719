"""Prunes a timeline: deletes files that are not needed to restore any moment in the retention period."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import accumulate
from typing import TYPE_CHECKING

from etcdpy.operations.backup import names
from etcdpy.operations.backup.catalog import TimelineCatalog
from etcdpy.operations.backup.errors import NewerFormatError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from etcdpy.operations.backup.archive import Archive
    from etcdpy.operations.backup.format import BaseManifest


@dataclass(frozen=True, slots=True)
class Retention:
    """The retention period, which is `length_ns` long and ends at `now_ns`. All of it must stay restorable.

    A clock that is far ahead would make all files look old, and the archive cannot tell such a jump from a
    long idle period. The age of a base is therefore the sum of the intervals between successive bases up to
    now, with each interval capped at `pause_ns_max`. With correct clocks this sum never exceeds the real age,
    and each forward clock jump adds at most `pause_ns_max`.
    """

    now_ns: int
    length_ns: int
    pause_ns_max: int

    def first_needed(self, bases: Sequence[BaseManifest]) -> BaseManifest | None:
        """Return the newest base from before the retention period. `bases` must be sorted by index."""
        # Clamp the times, so that they never decrease and none is in the future.
        times = accumulate((min(base.time_ns, self.now_ns) for base in bases), max)
        age_ns, later_ns = 0, self.now_ns
        for base, time_ns in reversed(list(zip(bases, times, strict=True))):
            age_ns += min(later_ns - time_ns, self.pause_ns_max)
            if age_ns >= self.length_ns:
                return base
            later_ns = time_ns
        return None

    def is_final(self, newest: BaseManifest) -> bool:
        """Return whether the result of `first_needed` will stay the same until a new base is made."""
        return self.now_ns - newest.time_ns >= min(self.length_ns, self.pause_ns_max)


def prune(
    archive: Archive, timeline_id: str, retention: Retention, should_stop: Callable[[], bool] = lambda: False
) -> int:
    """Delete the files that the retention period does not need. Return the number of deleted files.

    The newest base from before the period is kept, with all later files. That base is read and verified
    first, because it replaces everything that is deleted. Pruning is safe to interrupt at any point, and two
    members may prune concurrently. Once `should_stop` has returned True, it must keep doing so.

    Raises:
        DamagedError: that base is damaged. Nothing was deleted; a later base will take its place.
        NewerFormatError: a newer release has written to the timeline. Nothing was deleted.
    """
    catalog = TimelineCatalog(archive, timeline_id)
    # A segment that is uploaded after the catalog was made may reach beyond the base, so it is not deleted.
    # The copy is taken now, because the catalog forgets segments that turn out to be damaged.
    segments = catalog.segments[:]
    needed = retention.first_needed(catalog.bases)
    if needed is None or not any(_files_before(catalog, needed, segments)):
        return 0
    base = _first_kept(catalog, needed, should_stop)
    if base is None:
        return 0
    deleted = 0
    for name in _files_before(catalog, base, segments):
        if not deleted:
            _check_replacement(catalog, base)
        if should_stop():
            break
        archive.store.delete(name)
        deleted += 1
    return deleted


def _first_kept(
    catalog: TimelineCatalog, needed: BaseManifest, should_stop: Callable[[], bool]
) -> BaseManifest | None:
    """Return `needed`, or an earlier base without which a long segment could no longer be found.

    Return None if that base is unreadable.
    """
    long_segments = catalog.long_segments
    # Near a fork, any segment can have the only copy of later entries, and one base may be its only sign.
    outdated = catalog.listed(0, needed.index)
    if catalog.shows_fork(outdated, should_stop) or catalog.may_fork_up_to(needed.index):
        catalog.search_all(should_stop)
        long_segments = [*long_segments, *catalog.long_segments]
    for base in reversed(catalog.bases):
        hides_segment = any(one.fork < base.index <= one.header.last_index for one in long_segments)
        if base.index <= needed.index and not hides_segment:
            return base
    return None


def _check_replacement(catalog: TimelineCatalog, base: BaseManifest) -> None:
    catalog.last_header()
    for error in catalog.problems.values():
        if isinstance(error, NewerFormatError):
            raise error
    catalog.archive.check_base(base)


def _files_before(catalog: TimelineCatalog, base: BaseManifest, segments: Sequence[int]) -> Iterator[str]:
    """Yield the files that a base replaces. Manifests come first, so no manifest outlives its files."""
    store = catalog.archive.store
    bases, log = names.base_folder(catalog.id), names.log_folder(catalog.id)
    listed = sorted(store.files(bases))
    for pattern in (names.MANIFEST, names.BASE_FILE, names.TEMPORARY):
        for found in filter(None, map(pattern.fullmatch, listed)):
            if int(found[1]) < base.index:
                yield f"{bases}/{found[0]}"
    # Also keep the last segment that begins at or before the base: it holds the marks around the base. In an
    # idle cluster it is also the end of the archived log, which members compare with their own logs.
    first_kept = max((index for index in catalog.segments if index <= base.index), default=0)
    # If segments overlap, an earlier one can have the only copy of some entries, or be the one that the
    # next segment is linked to.
    first_kept = min([first_kept, *(one.first_index for one in catalog.all_covering(base.index))])
    for index in segments:
        if index < first_kept:
            yield names.segment_name(catalog.id, index)
    for found in list(filter(None, map(names.TEMPORARY.fullmatch, store.files(log)))):
        if int(found[1]) < first_kept:
            yield f"{log}/{found[0]}"
