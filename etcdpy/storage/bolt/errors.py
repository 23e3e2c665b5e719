"""Exceptions for bbolt files that are damaged or lack a bucket."""


class BoltError(Exception):
    """Base class of all errors of this package."""


class CorruptFile(BoltError):
    """The file is not a bbolt database, or it is damaged."""


class TruncatedFile(CorruptFile):
    """The file ends before the end of the database that it contains."""


class KeyTooLong(BoltError):
    """A key is longer than bbolt allows."""


class NoSuchBucket(BoltError):
    """The database has no bucket with this name."""

    def __init__(self, name: bytes) -> None:
        super().__init__(f"no bucket {name!r}")
