"""Errors of continuous backup. Their texts are written for operators and contain no credentials."""

from typing import Self

from etcdpy.foundation.escaping import printable


class BackupError(Exception):
    """Base class of all errors of this package."""

    def copy(self) -> Self:
        """Return this error without its traceback, which would keep data alive and form reference cycles."""
        other = type(self).__new__(type(self), *self.args)
        vars(other).update(vars(self))
        return other


class SettingError(BackupError):
    """A URL, a recipient or an identity is invalid, or needs a package that is not installed."""


class StoreError(BackupError):
    """The store is unreachable or full, or rejects a request. A failed write may still take effect."""


class UnavailableError(StoreError):
    """A store failure that may be transient: a timeout, a lost connection or an overload."""


class DamagedError(BackupError):
    """A file of the archive differs from what was written. `name` is its name in the store."""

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
    """The requested moment is not in the archive, or is ambiguous. The message lists what is restorable."""
