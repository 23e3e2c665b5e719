"""Opens the archive of a continuous backup for a command."""

from dataclasses import dataclass
from pathlib import Path

from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.encryption import Identities
from etcdpy.operations.backup.errors import NotRestorableError
from etcdpy.operations.backup.retrying_store import RetryingStore
from etcdpy.operations.backup.store import open_store
from etcdpy.operations.invocation.progress import Progress
lazy from etcdpy.operations.backup.decision import Choice


@dataclass(frozen=True, slots=True)
class ArchiveAccess:
    """The files with an archive's private keys, and how long to retry each request to its store."""

    identity_files: tuple[str, ...]
    retry_s: float


def open_archive(url: str, access: ArchiveAccess) -> Archive:
    """Open the archive at a URL. Raises BackupError."""
    store = RetryingStore(open_store(url), access.retry_s)
    return Archive(store, identities=Identities.from_files(map(Path, access.identity_files)))


def open_catalog(url: str, access: ArchiveAccess) -> Catalog:
    """Open the archive at a URL and return its catalog."""
    archive = open_archive(url, access)
    with Progress("Listing the archive", in_bytes=False):
        return Catalog(archive, Progress)


def certain_revision(choice: Choice, flag: str) -> int:
    """Return the chosen revision. Raise NotRestorableError if the time may mean another one.

    Args:
        flag: the command's flag that takes a revision instead of a time.
    """
    if choice.has_late_writes or choice.is_clock_wrong:
        doubts = "; ".join(choice.time_warnings())
        raise NotRestorableError(
            f"that time leads to revision {choice.revision}, but {doubts}. "
            f"To use it anyway, pass --{flag}={choice.revision} instead of the time"
        )
    return choice.revision
