"""Deletes the files of one timeline that no moment within the retention needs."""

from __future__ import annotations

from itertools import takewhile
from typing import TYPE_CHECKING

from etcdpy.backup import names
from etcdpy.backup.catalog import TimelineCatalog
from etcdpy.backup.errors import NewerFormatError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from etcdpy.backup.archive import Archive
    from etcdpy.backup.format import BaseManifest


def prune(
    archive: Archive, timeline_id: str, oldest_ns: int, should_stop: Callable[[], bool] = lambda: False
) -> int:
    """Delete what is not needed to restore `oldest_ns` and all later moments. Return the number of files.

    The newest base from before that time stays, with everything behind it. It is read and checked first,
    because it replaces all that is deleted. Pruning may be interrupted anywhere, and two members may prune
    at once.

    Raises:
        DamagedError: that base is damaged. Nothing was deleted; a later base will take its place.
        NewerFormatError: a newer release has written to the timeline. Nothing was deleted.
    """
    catalog = TimelineCatalog(archive, timeline_id)
    old_bases = list(takewhile(lambda base: base.time_ns <= oldest_ns, catalog.bases))
    if not old_bases:
        return 0
    deleted = 0
    for name in _files_before(catalog, old_bases[-1]):
        if not deleted:
            _check_replacement(catalog, old_bases[-1])
        if should_stop():
            break
        archive.store.delete(name)
        deleted += 1
    return deleted


def _check_replacement(catalog: TimelineCatalog, base: BaseManifest) -> None:
    catalog.last_header()
    for error in catalog.problems.values():
        if isinstance(error, NewerFormatError):
            raise error
    catalog.archive.check_base(base)


def _files_before(catalog: TimelineCatalog, base: BaseManifest) -> Iterator[str]:
    """Yield the names that a base replaces. Manifests come first, so that none names a deleted file."""
    store = catalog.archive.store
    bases, log = names.base_folder(catalog.id), names.log_folder(catalog.id)
    listed = sorted(store.files(bases))
    for pattern in (names.MANIFEST, names.BASE_FILE, names.TEMPORARY):
        for found in filter(None, map(pattern.fullmatch, listed)):
            if int(found[1]) < base.index:
                yield f"{bases}/{found[0]}"
    # The last segment that begins before the base stays too. It has the marks around the base, and in an
    # idle cluster it is the end of the log, which members compare with their own.
    first_kept = max((index for index in catalog.segments if index <= base.index), default=0)
    if (needed := catalog.covering(base.index + 1)) is not None:
        first_kept = min(first_kept, needed.first_index)
    for index in sorted(index for index in catalog.archive.segment_indexes(catalog.id) if index < first_kept):
        yield names.segment_name(catalog.id, index)
    for found in list(filter(None, map(names.TEMPORARY.fullmatch, store.files(log)))):
        if int(found[1]) < first_kept:
            yield f"{log}/{found[0]}"
