"""Reads the headers of all segments of a timeline into a `LogMap`."""

from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Final

from etcdpy.operations.backup.errors import BackupError, DamagedError, MissingError, UnavailableError
from etcdpy.operations.backup.log_map import LogMap, Segment
from etcdpy.operations.backup.threads import ReadAhead
lazy from etcdpy.operations.backup.archive import Archive

# Bounds the duration of a scan during an outage. One timeout is no outage: a bad disk block causes it too.
TIMEOUTS_MAX: Final = 3


def scan_headers(
    archive: Archive,
    timeline_id: str,
    first_indexes: Sequence[int],
    sizes: Sequence[int],
    advance: Callable[[], object],
) -> LogMap:
    """Read the headers and check the sizes. After an outage, all remaining segments get its error.

    The newest segments come first, so that a failing disk under old files leaves the newest state restorable.

    Args:
        advance: called before each header. It may raise an error to cancel the scan.
    """

    def read(age: int) -> tuple[Segment | None, BackupError | None]:
        return _read(archive, timeline_id, first_indexes[-1 - age], sizes[-1 - age])

    segments: list[Segment] = []
    errors: dict[int, BackupError] = {}
    timeouts = 0
    with closing(ReadAhead(read, range(len(sizes)) if archive.store.is_remote else ())) as ahead:
        for age, first_index in enumerate(reversed(first_indexes)):
            advance()
            segment, error = ahead.get(age)
            if segment is not None:
                segments.append(segment)
            if error is None:
                continue
            errors[first_index] = error
            timeouts += isinstance(error, UnavailableError)
            if timeouts == TIMEOUTS_MAX:
                errors |= dict.fromkeys(first_indexes[: -1 - age], error)
                break
    return LogMap(segments, errors)


def _read(
    archive: Archive, timeline_id: str, first_index: int, size: int
) -> tuple[Segment | None, BackupError | None]:
    try:
        try:
            return Segment.of(archive.check_header(timeline_id, first_index, size)), None
        except MissingError:
            raise
        except DamagedError as error:
            # The header of a truncated file still shows which entries are lost.
            return Segment.of(archive.read_header(timeline_id, first_index)), error.copy()
    except BackupError as error:
        return None, error.copy()
