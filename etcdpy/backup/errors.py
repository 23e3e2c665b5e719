"""Errors of continuous backup. Their texts are written for operators and contain no credentials."""

from __future__ import annotations

from etcdpy.escaping import printable


class BackupError(Exception):
    """Base class of all errors of this package."""


class SettingError(BackupError):
    """A URL, a recipient or an identity is invalid, or needs a package that is not installed."""


class StoreError(BackupError):
    """The store is unreachable, full or refuses. A write that fails in this way may still have arrived."""


class UnavailableError(StoreError):
    """The store has failed in a way that may pass by itself: a timeout, a lost connection, an overload."""


class DamagedError(BackupError):
    """A file of the archive is not as it was written. `name` is its name in the store."""

    def __init__(self, name: str, problem: str) -> None:
        super().__init__(printable(f"{name} {problem}"))
        self.name = name
        self.problem = problem


class MissingError(DamagedError):
    """A file of the archive does not exist."""

    def __init__(self, name: str) -> None:
        super().__init__(name, "is missing")


class NewerFormatError(BackupError):
    """A file was written in a format that this release does not read."""


class WrongKeyError(BackupError):
    """A file is intact, but none of the identities decrypts it."""


class NotRestorableError(BackupError):
    """The archive does not have the requested moment, or is ambiguous. The text says what it has."""
