"""Errors of the multi-version store."""


class MvccError(Exception):
    """Base class of the store's errors."""


class Compacted(MvccError):
    """The requested revision has been compacted."""


class FutureRevision(MvccError):
    """The requested revision is higher than the store's current revision."""


class CorruptStore(MvccError):
    """A record in the database is malformed or missing."""
