"""Opens the archive of a continuous backup for a command."""

import sys
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import TextIO

from etcdpy.foundation.text_input import decode_text
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.encryption import IDENTITY_BYTES_MAX, Identities
from etcdpy.operations.backup.errors import NotRestorableError, SettingError
from etcdpy.operations.backup.retrying_store import RetryingStore
from etcdpy.operations.backup.store import open_store
from etcdpy.operations.invocation.progress import Progress
lazy from etcdpy.operations.backup.decision import Choice


@dataclass(frozen=True, slots=True)
class ArchiveAccess:
    """The files with an archive's private keys (`-` is standard input), and the time to retry a request."""

    identity_files: tuple[str, ...]
    retry_s: float


def open_archive(url: str, access: ArchiveAccess) -> Archive:
    """Open the archive at a URL. Raises BackupError."""
    store = RetryingStore(open_store(url), access.retry_s)
    identities = Identities.from_files(Path(name) for name in access.identity_files if name != "-")
    if "-" in access.identity_files:
        identities.add(_read_piped_keys(sys.stdin), "standard input")
    return Archive(store, identities=identities)


@cache  # a command may open several archives, but a pipe can be read only once
def _read_piped_keys(stream: TextIO | None) -> str:
    if stream is None or stream.isatty():  # a terminal would display the keys
        raise SettingError("--identity=- needs a pipe or a file as standard input")
    data = stream.buffer.read(IDENTITY_BYTES_MAX + 1)
    if len(data) > IDENTITY_BYTES_MAX:
        raise SettingError("standard input is too long for --identity=-; check what is redirected to it")
    return decode_text(data, "replace")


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
