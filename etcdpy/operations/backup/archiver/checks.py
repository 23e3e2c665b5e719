"""Checks the files needed to restore the newest state. The methods block, and need no private key."""

import hashlib
from collections import deque
from collections.abc import Callable

from etcdpy.operations.backup.archive import Archive, FileReading
from etcdpy.operations.backup.catalog import TimelineCatalog
from etcdpy.operations.backup.errors import BackupError, DamagedError
from etcdpy.operations.backup.format import BaseManifest, Damage
lazy from etcdpy.operations.backup.archiver.survey import Survey


class Checks:
    """Checks one timeline. Each `run` resumes reading file contents where the previous one stopped.

    Args:
        requests_max, bytes_max: the budget of one `run` for reading contents.

    Attributes:
        has_read_all: the last `run` completed a pass over the contents.
    """

    def __init__(
        self, archive: Archive, requests_max: int, bytes_max: int, should_stop: Callable[[], bool]
    ) -> None:
        self._archive = archive
        self._requests_max = requests_max
        self._bytes_max = bytes_max
        self._should_stop = should_stop
        self._base: BaseManifest | None = None
        # The last entry whose segment header was checked, and the digest of the listing at that time.
        self._checked_index = 0
        self._listing_digest = b""
        # What the current pass still has to read: files of the base, then the log after `_read_index`. The
        # end of a pass is fixed at its start, because the log may grow faster than the read budget can cover.
        self._unread_files: deque[FileReading] = deque()
        self._read_index = 0
        self._pass_end = 0
        self.has_read_all = False

    def run(self, survey: Survey) -> Damage | None:
        """Check all file sizes and the next part of the contents. Raises BackupError if the store fails."""
        assert survey.base is not None, "there is something to check"
        archive = self._archive
        timeline_id = survey.timeline.id
        base_index = max([survey.base.index, *archive.base_indexes(timeline_id)])
        last_index = max(survey.end.index, base_index)
        try:
            base = archive.read_manifest(timeline_id, base_index)
            archive.check_base_sizes(base)
            if base != self._base:
                self._base = base
                self._checked_index = base.index
                self._begin_pass(base, last_index)
            catalog = TimelineCatalog(archive, timeline_id, should_stop=self._should_stop)
            self._check_log(catalog, base, last_index)
            self._read_contents(catalog, base, last_index)
        except DamagedError as error:
            self._base = None
            if max(archive.base_indexes(timeline_id), default=0) > base_index:
                return self.run(survey)  # another member has made a base meanwhile, and may have pruned
            return Damage(error.name, error.problem, last_index)
        return None

    def _check_log(self, catalog: TimelineCatalog, base: BaseManifest, last_index: int) -> None:
        """Compare the listing with the headers. Skip checked segments whose listing is unchanged."""
        is_unchanged = _digest(catalog, base.index, self._checked_index) == self._listing_digest
        for _ in catalog.log.headers(self._checked_index if is_unchanged else base.index, last_index):
            if self._should_stop():
                raise BackupError("the check was cancelled")
        self._listing_digest = _digest(catalog, base.index, last_index)
        self._checked_index = last_index

    def _begin_pass(self, base: BaseManifest, last_index: int) -> None:
        self._unread_files = deque(FileReading(base.name_of(file), file) for file in base.files)
        self._read_index = base.index
        self._pass_end = last_index
        self.has_read_all = False

    def _read_contents(self, catalog: TimelineCatalog, base: BaseManifest, last_index: int) -> None:
        if self.has_read_all:
            self._begin_pass(base, last_index)
        requests = 0
        size = 0
        while self._unread_files or self._read_index < self._pass_end:
            if requests >= self._requests_max or size >= self._bytes_max or self._should_stop():
                return
            size += self._read_piece_of_base() if self._unread_files else self._read_segment(catalog)
            requests += 1
        self.has_read_all = True

    def _read_piece_of_base(self) -> int:
        reading = self._unread_files[0]
        size = len(reading.next_piece(self._archive.store))
        if reading.is_complete:
            self._unread_files.popleft().check()
        return size

    def _read_segment(self, catalog: TimelineCatalog) -> int:
        first_index = catalog.log.segment_with(self._read_index + 1)
        self._read_index = self._archive.check_segment(catalog.id, first_index)[0].last_index
        return catalog.log.size_of(first_index)


def _digest(catalog: TimelineCatalog, after_index: int, last_index: int) -> bytes:
    """Return a digest of the names and sizes of the segments that may hold a range of entries."""
    digest = hashlib.sha256()
    for first_index in (
        *catalog.log.listed(0, after_index)[-1:],
        *catalog.log.listed(after_index, last_index),
    ):
        digest.update(b"%d %d\n" % (first_index, catalog.log.size_of(first_index)))
    return digest.digest()
