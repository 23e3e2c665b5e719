"""Errors of the multi-version store."""

from typing import Final, NamedTuple

# The number of findings that are kept. One bad page can affect thousands of keys.
FINDINGS_MAX: Final = 1000


class Finding(NamedTuple):
    """One piece of damage in a database.

    Attributes:
        key: the user key that it affects, if known.
        is_record: whether only a record is damaged. Every read of that record notices it.
    """

    reason: str
    key: bytes | None = None
    is_record: bool = False


class MvccError(Exception):
    """Base class of the store's errors."""


class Compacted(MvccError):
    """The requested revision has been compacted."""


class FutureRevision(MvccError):
    """The requested revision is higher than the store's current revision."""


class CorruptStore(MvccError):
    """A record in the database is malformed or missing."""
