"""Finds and reads the segments of one timeline.

A week of backups has 120,000 segments, so the listing is taken to be one chain, and only the required headers
are read. Where that chain has a hole, `scan` reads all headers, once. Later queries use its map.
"""

import functools
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from typing import Final

from etcdpy.operations.backup import decision, names
from etcdpy.operations.backup.errors import (
    BackupError,
    DamagedError,
    MissingError,
    NewerFormatError,
    StoreError,
)
from etcdpy.operations.backup.log_map import LogMap, Segment, later_mark
from etcdpy.operations.backup.scan import scan_headers
from etcdpy.operations.backup.threads import ReadAhead
lazy from etcdpy.operations.backup.archive import Archive
lazy from etcdpy.operations.backup.format import BaseManifest, Mark, SegmentHeader
lazy from etcdpy.operations.backup.progress import ShowProgress
lazy from etcdpy.raft.messages import Entry

CACHED_HEADERS_MAX: Final = 64


class ArchivedLog:
    """The segments of a timeline. They are listed once, on construction.

    Attributes:
        first_indexes: of all listed segments, in ascending order.
        is_irregular: a segment was found to be damaged, or to overlap the next one.
    """

    def __init__(
        self,
        archive: Archive,
        timeline_id: str,
        bases: Sequence[BaseManifest],
        progress: ShowProgress,
        should_stop: Callable[[], bool],
    ) -> None:
        self._archive = archive
        self._id = timeline_id
        self._bases = tuple(bases)
        self._progress = progress
        self._should_stop = should_stop
        listed = dict(archive.segment_sizes(timeline_id))
        self.first_indexes = array("Q", sorted(listed))
        self._sizes = array("Q", map(listed.__getitem__, self.first_indexes))
        self.is_irregular = False
        self._read_header = functools.lru_cache(CACHED_HEADERS_MAX)(archive.read_header)
        self._errors: dict[int, BackupError] = {}
        self._map: LogMap | None = None

    @property
    def is_scanned(self) -> bool:
        return self._map is not None

    def scan(self) -> LogMap:
        """Return the map of all segments. The first call makes one request for each of them."""
        if self._map is None:
            self._map = self._read_map()
            self._errors = {**self._map.errors, **self._errors}
        if len(self._errors) > len(self._map.errors):
            self._map = LogMap(self._map.segments, self._errors)
        return self._map

    def exclude(self, first_index: int, error: BackupError) -> None:
        """Record that a segment cannot be used."""
        self._errors.setdefault(first_index, error.copy())
        self.is_irregular = True

    def error_of(self, first_index: int) -> BackupError:
        """Return why there is no usable segment that begins at an index."""
        return self._errors.get(first_index, MissingError(self._name(first_index))).copy()

    def problems(self) -> dict[str, BackupError]:
        """Return the errors by file name. One stands for all files that the store did not deliver."""
        errors = {self._name(index): error for index, error in sorted(self._errors.items())}
        unread = [name for name, error in errors.items() if isinstance(error, StoreError)]
        for name in unread[1:]:
            del errors[name]
        if len(unread) > 1:
            remark = f"the first of {len(unread)} unread segments, which may hide later writes"
            errors[unread[0]] = StoreError(f"{errors[unread[0]]} ({remark})")
        return errors

    # ---- the listing

    def listed(self, after_index: int, last_index: int) -> array[int]:
        """Return the first indexes of the segments that begin after `after_index`, up to `last_index`."""
        firsts = self.first_indexes
        return firsts[bisect_right(firsts, after_index) : bisect_right(firsts, last_index)]

    def size_of(self, first_index: int) -> int:
        """Return the listed size of a segment; 0 if it is not listed."""
        is_listed = self.listed(first_index - 1, first_index)
        return self._sizes[bisect_left(self.first_indexes, first_index)] if is_listed else 0

    # ---- finding segments

    def header(self, first_index: int) -> SegmentHeader | None:
        """Return the header of a segment. If it is damaged, exclude the segment and return None."""
        if isinstance(self._errors.get(first_index), StoreError):
            raise self.error_of(first_index)  # another attempt could last until its timeout
        try:
            return self._note_overlap(self._read_header(self._id, first_index))
        except (DamagedError, NewerFormatError) as error:
            self.exclude(first_index, error)
            return None

    def covering(self, index: int) -> SegmentHeader | None:
        """Return the header of a usable segment with entry `index`. Scan at a hole, but not at the end."""
        if not self.is_scanned:
            if header := self._in_chain(index):
                return header
            last = self.last_header()
            if last is None or not self.first_indexes[0] <= index <= last.last_index:
                return None
        found = self.scan().covering(index)
        return None if found is None else self.header(found.first_index)

    def segment_with(self, index: int) -> int:
        """Return the first index of a segment with entry `index`, or raise the reason why there is none."""
        if index not in self._errors and self.listed(index - 1, index):
            return index
        if not self.is_scanned and (header := self._in_chain(index)):
            return header.first_index
        if self.is_scanned and (found := self.scan().covering(index)):
            return found.first_index
        if index not in self._errors and self._archive.find_header(self._id, index):
            return index  # the listing is stale
        if found := self.scan().covering(index):
            return found.first_index
        raise self.error_of(decision.explain_hole(self._bases, self.scan(), index).first_index)

    def last_header(self) -> SegmentHeader | None:
        """Return the readable header that ends last. Before a scan, an overlapping one may end later."""
        if not self.is_scanned:
            return self._estimated_end
        log = self.scan()
        if log.undelivered and log.following(log.undelivered[-1]) is None:
            raise self.error_of(log.undelivered[-1])
        last = max(reversed(log.segments), key=lambda segment: segment.end.index, default=None)
        return None if last is None else self.header(last.first_index)

    def reach(self, start: Mark) -> Mark:
        """Return the last mark that a replay from `start` reaches. Before a scan, it may meet a hole."""
        last = self.last_header() if not self.is_scanned and self.covering(start.index + 1) else None
        if self.is_scanned or self._errors:
            return self.scan().reach(start)
        return start if last is None else later_mark(start, last.marks[-1])

    def search(self, is_reached: Callable[[Segment], bool], after_index: int) -> Segment | None:
        """Bisect the chain from `after_index` on for the last segment that satisfies `is_reached`.

        At an unreadable header, scan and return None.
        """
        firsts = self.first_indexes
        found = None
        low = max(bisect_right(firsts, after_index) - 1, 0)
        high = len(firsts)
        while low < high:
            middle = high - 1 if high == len(firsts) else (low + high) // 2  # usually the last
            header = None
            with suppress(StoreError):
                header = self.header(firsts[middle])
            if header is None:
                self.scan()
                return None
            if is_reached(segment := Segment.of(header)):
                found = segment
                low = middle + 1
            else:
                high = middle
        return found

    # ---- following the chain

    def entries(self, after_index: int, last_index: int) -> Iterator[tuple[SegmentHeader, list[Entry]]]:
        """Yield the entries after `after_index` up to `last_index`, one segment at a time.

        Raises DamagedError if a segment is missing or inconsistent.
        """
        read = functools.partial(self._archive.check_segment, self._id)
        entries: list[Entry] = []
        for header, body in self._follow(read, self.size_of, after_index, last_index):
            previous, entries = entries, self._archive.unpack_segment(header, body)
            shared = min(after_index + 1 - header.first_index, len(previous))
            if shared and previous[-shared:] != entries[: after_index + 1 - header.first_index][-shared:]:
                problem = "differs from the segment that it overlaps: they are of different histories"
                raise DamagedError(header.name, problem)
            yield header, entries[max(after_index + 1 - header.first_index, 0) :][: last_index - after_index]
            after_index = header.last_index

    def headers(self, after_index: int, last_index: int) -> Iterator[SegmentHeader]:
        """Yield the headers of the segments in a range, checking their sizes. Raises DamagedError."""
        found = self._follow(
            lambda first_index: (self._check_header(first_index), b""), lambda _: 0, after_index, last_index
        )
        return (header for header, _ in found)

    def exclude_foreign(self) -> None:
        """Scan, and exclude the segments that do not continue their predecessors."""
        for previous, segment in decision.foreign_segments(self._bases, self.scan()):
            self.exclude(segment.first_index, self._foreign_error(previous, segment))

    def _follow(
        self,
        read: Callable[[int], tuple[SegmentHeader, bytes]],
        size_of: Callable[[int], int],
        after_index: int,
        last_index: int,
    ) -> Iterator[tuple[SegmentHeader, bytes]]:
        """Yield the result of `read` for each segment in a range, checking the links between them."""
        expected = self.listed(after_index, last_index) if self._archive.store.is_remote else ()
        with closing(ReadAhead(read, expected, size_of)) as ahead:
            previous = None
            index = after_index + 1
            while index <= last_index:
                header, body = ahead.get(self.segment_with(index))
                segment = Segment.of(self._note_overlap(header))
                if previous is not None:
                    self._check_link(previous, segment)
                yield header, body
                previous = segment
                index = header.last_index + 1

    def _check_link(self, previous: Segment, segment: Segment) -> None:
        if decision.is_same_history(self._bases, previous, segment):
            return
        log = self.scan()
        index = previous.end.index
        if decision.is_same_history(self._bases, previous, segment, log.containing(index)):
            return
        unread = decision.undelivered_overlap(self._bases, log, index)
        raise self._foreign_error(previous, segment) if unread is None else self.error_of(unread)

    def _foreign_error(self, previous: Segment, segment: Segment) -> DamagedError:
        problem = f"does not continue {self._name(previous.first_index)}: they are of different histories"
        return DamagedError(self._name(segment.first_index), problem)

    def _check_header(self, first_index: int) -> SegmentHeader:
        return self._archive.check_header(self._id, first_index, self.size_of(first_index))

    def _in_chain(self, index: int) -> SegmentHeader | None:
        """Return the header of the last segment that begins up to `index`, if it can supply that entry."""
        position = bisect_right(self.first_indexes, index) - 1
        if position < 0 or self.first_indexes[position] in self._errors:
            return None
        header = self.header(self.first_indexes[position])
        return header if header is not None and header.last_index >= index else None

    @functools.cached_property
    def _estimated_end(self) -> SegmentHeader | None:
        """The end of the log for `history` and for a starting member, which cannot wait for a scan.

        Overlaps begin at a base or at the oldest segment, so this follows the log from each of those until it
        is one chain. It is never taken for the newest state.
        """
        firsts = self.first_indexes
        last = next(filter(None, map(self.header, reversed(firsts))), None)
        if last is None:
            return None
        position = 0
        with suppress(StoreError):
            for start in (firsts[0], *(base.index for base in self._bases)):
                position = max(position, bisect_right(firsts, start) - 1)
                reach = start
                while position < len(firsts) and firsts[position] <= reach:
                    with suppress(DamagedError, NewerFormatError):
                        header = self._note_overlap(self._read_header(self._id, firsts[position]))
                        reach = max(reach, header.last_index)
                        last = header if header.last_index > last.last_index else last
                    position += 1
        return last

    def _note_overlap(self, header: SegmentHeader) -> SegmentHeader:
        self.is_irregular |= bool(self.listed(header.first_index, header.last_index))
        return header

    def _read_map(self) -> LogMap:
        def advance() -> None:
            if self._should_stop():
                raise BackupError("reading the headers was cancelled")
            shown.advance(1)

        with self._progress("Reading the headers", len(self._sizes), in_bytes=False) as shown:
            log = scan_headers(self._archive, self._id, self.first_indexes, self._sizes, advance)
        missing = [index for index, error in log.errors.items() if isinstance(error, MissingError)]
        if not missing:
            return log
        # A member may have pruned since the listing.
        oldest = min(self._archive.base_indexes(self._id), default=0)
        pruned = {index for index in missing if index < oldest}
        return LogMap(
            log.segments, {index: error for index, error in log.errors.items() if index not in pruned}
        )

    def _name(self, first_index: int) -> str:
        return names.segment_name(self._id, first_index)
