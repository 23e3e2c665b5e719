"""Errors of the multi-version store."""


class MvccError(Exception):
    """Base of the errors of the store."""


class Compacted(MvccError):
    """The requested revision is older than the remaining history."""


class FutureRevision(MvccError):
    """The requested revision is higher than the store's."""


class CorruptStore(MvccError):
    """A record in the database is malformed or missing."""
