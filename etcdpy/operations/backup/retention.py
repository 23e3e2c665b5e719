"""Prunes a timeline: deletes files that are not needed to restore any moment in the retention period."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from itertools import accumulate

from etcdpy.operations.backup import names
from etcdpy.operations.backup.catalog import TimelineCatalog
from etcdpy.operations.backup.decision import first_kept_segment
from etcdpy.operations.backup.errors import DamagedError, NewerFormatError
from etcdpy.operations.backup.threads import ReadAhead
lazy from etcdpy.operations.backup.archive import Archive
lazy from etcdpy.operations.backup.format import BaseManifest

# The last index of segments, by file name and size.
KnownEnds = dict[tuple[str, int], int]


@dataclass(frozen=True, slots=True)
class Retention:
    """The retention period, which is `length_ns` long and ends at `now_ns`. All of it must stay restorable.

    A clock that is far ahead would make all files look old, and the archive cannot tell such a jump from a
    long idle period. The age of a base is therefore the sum of the intervals between successive bases up to
    now, with each interval capped at `pause_ns_max`. The newest interval that reaches the cap may be nothing
    but a jump, so it does not count. With correct clocks, that keeps one more base than the period needs.
    """

    now_ns: int
    length_ns: int
    pause_ns_max: int

    def first_needed(self, bases: Sequence[BaseManifest]) -> BaseManifest | None:
        """Return the newest base from before the retention period. `bases` must be sorted by index."""
        # Clamp the times, so that they never decrease and none is in the future.
        times = accumulate((min(base.time_ns, self.now_ns) for base in bases), max)
        age_ns = 0
        later_ns = self.now_ns
        has_skipped = False
        for base, time_ns in reversed(list(zip(bases, times, strict=True))):
            pause_ns = min(later_ns - time_ns, self.pause_ns_max)
            if pause_ns == self.pause_ns_max and not has_skipped:
                has_skipped = True
            else:
                age_ns += pause_ns
            if age_ns >= self.length_ns:
                return base
            later_ns = time_ns
        return None

    def is_final(self, newest: BaseManifest) -> bool:
        """Return whether the result of `first_needed` will stay the same until a new base is made."""
        return self.now_ns - newest.time_ns >= min(self.length_ns, self.pause_ns_max)


def prune(
    archive: Archive,
    timeline_id: str,
    retention: Retention,
    should_stop: Callable[[], bool] = lambda: False,
    known_ends: KnownEnds | None = None,
) -> int:
    """Delete the files that the retention period does not need. Return the number of deleted files.

    The newest base from before the period is kept, with all later files. That base is read and verified
    first, because it replaces everything that is deleted. Pruning is safe to interrupt at any point, and two
    members may prune concurrently. Once `should_stop` has returned True, it must keep doing so.

    Args:
        known_ends: keeps the headers that a failed run has read, for the next run.

    Raises:
        StoreError: if the store did not deliver the header of an old segment, nothing was deleted.
        DamagedError: that base is damaged. Nothing was deleted; a later base will take its place.
        NewerFormatError: a newer release has written to the timeline. Nothing was deleted.
    """
    catalog = TimelineCatalog(archive, timeline_id)
    base = retention.first_needed(catalog.bases)
    if base is None:
        return 0
    known_ends = {} if known_ends is None else known_ends
    last_indexes = _read_ends(catalog, base, known_ends, should_stop)
    deleted = 0
    for name in _files_before(catalog, base, first_kept_segment(last_indexes, base.index)):
        if not deleted and not should_stop():
            _check_replacement(catalog, base)
        if should_stop():
            break
        archive.store.delete(name)
        deleted += 1
    known_ends.clear()
    return deleted


def _read_ends(
    catalog: TimelineCatalog, base: BaseManifest, known: KnownEnds, should_stop: Callable[[], bool]
) -> dict[int, int]:
    """Return the last index of each undamaged segment that begins up to a base, by first index."""
    log = catalog.log
    archive = catalog.archive
    keys = {
        first_index: (names.segment_name(catalog.id, first_index), log.size_of(first_index))
        for first_index in log.listed(0, base.index)
    }
    if not known.keys() <= set(keys.values()):
        known.clear()  # after pruning, a slow member can upload other entries under the same name
    unread = [index for index, key in keys.items() if key not in known]
    read = partial(archive.read_header, catalog.id)
    with closing(ReadAhead(read, unread if archive.store.is_remote else ())) as ahead:
        for index in unread:
            if should_stop():
                return {}
            with suppress(DamagedError):
                known[keys[index]] = ahead.get(index).last_index
    return {index: known[key] for index, key in keys.items() if key in known}


def _check_replacement(catalog: TimelineCatalog, base: BaseManifest) -> None:
    catalog.log.last_header()
    for error in catalog.problems.values():
        if isinstance(error, NewerFormatError):
            raise error
    catalog.archive.check_base(base)


def _files_before(catalog: TimelineCatalog, base: BaseManifest, first_kept: int) -> Iterator[str]:
    """Yield the files that a base replaces. Manifests come first, so no manifest outlives its files."""
    store = catalog.archive.store
    bases = names.base_folder(catalog.id)
    log = names.log_folder(catalog.id)
    listed = sorted(store.files(bases))
    for pattern in (names.MANIFEST, names.BASE_FILE, names.TEMPORARY):
        for found in filter(None, map(pattern.fullmatch, listed)):
            if int(found[1]) < base.index:
                yield f"{bases}/{found[0]}"
    # A segment that was uploaded after the listing may reach beyond the base, so it is not deleted.
    for index in catalog.segments:
        if index < first_kept:
            yield names.segment_name(catalog.id, index)
    for found in list(filter(None, map(names.TEMPORARY.fullmatch, store.files(log)))):
        if int(found[1]) < first_kept:
            yield f"{log}/{found[0]}"
