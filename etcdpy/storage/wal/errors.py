"""Errors of the write-ahead log. Each message names the file and says what the operator can do."""

lazy from pathlib import Path

from etcdpy.foundation.advice import RECOVER, REPLACE
from etcdpy.foundation.fsync import NO_ROOM
from etcdpy.foundation.read_errors import is_unreadable

# The log does not know the size of the cluster. A restored member would not fit the others' history.
WAY_OUT = f"If the other members have a quorum, {REPLACE}. Otherwise, {RECOVER}."
_START_OVER = f"Nothing was changed. {WAY_OUT}"


class WalError(Exception):
    """Base class for errors from the write-ahead log and the snapshot files."""


class CorruptRecord(WalError):
    """An fsynced record is damaged. It may contain acknowledged requests, so it cannot be skipped."""

    def __init__(self, path: Path, offset: int, reason: str) -> None:
        super().__init__(f"{path}: corrupt record at offset {offset}: {reason}. {_START_OVER}")
        self.path = path
        self.offset = offset
        self.reason = reason


class UnreadableSegment(WalError):
    """The disk cannot read a block of a segment."""

    def __init__(self, path: Path, error: OSError) -> None:
        super().__init__(
            f"{path}: the disk cannot read this part of the log ({error.strerror}). {_START_OVER}"
        )


class MissingSegment(WalError):
    """The directory contains no log, or a segment in the middle is missing."""

    def __init__(self, directory: Path, reason: str) -> None:
        super().__init__(f"{directory}: {reason}. {_START_OVER}")


class MissingEntries(WalError):
    """The log has a gap between entries, or ends before its commit index."""

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(f"{path}: {reason}. {_START_OVER}")


class MissingSnapshotRecord(WalError):
    """The log has no record of the requested snapshot, or the record has a different term."""

    def __init__(self, directory: Path, reason: str) -> None:
        super().__init__(f"{directory}: {reason}. {_START_OVER}")


class LockedDirectory(WalError):
    """Another process has opened the log."""

    def __init__(self, path: Path) -> None:
        super().__init__(f"{path} is locked: another member is running on this directory")


class LogExists(WalError):
    """The directory already contains a log."""

    def __init__(self, directory: Path) -> None:
        super().__init__(f"{directory} already contains a log")


class LogFailed(WalError):
    """A write or fsync failed. The log rejects all further writes."""

    def __init__(self, path: Path, error: OSError) -> None:
        super().__init__(
            f"{path}: I/O error ({error}). No more entries are accepted; acknowledged writes "
            f"are safe. {_remedy(error)}, then restart this member."
        )


class SnapshotFailed(WalError):
    """A snapshot file could not be written.

    Attributes:
        lacks_room: whether the volume is full.
    """

    def __init__(self, path: Path, error: OSError) -> None:
        super().__init__(
            f"{path}: I/O error ({error}). Acknowledged writes are safe in the log. "
            f"{_remedy(error)}, then restart this member."
        )
        self.lacks_room = error.errno in NO_ROOM


class CorruptSnapshot(WalError):
    """A snapshot file is damaged."""

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(f"{path}: {reason}")


def _remedy(error: OSError) -> str:
    if error.errno in NO_ROOM:
        return "Free some space"
    return "Check or replace the disk" if is_unreadable(error) else "Correct the cause"
