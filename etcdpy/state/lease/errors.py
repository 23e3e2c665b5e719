"""Errors of the lease package."""


class LeaseError(Exception):
    """Base class of the lease errors."""


class LeaseNotFound(LeaseError):
    """No lease has this id."""


class LeaseExists(LeaseError):
    """A lease with the requested id already exists."""


class LeaseTTLTooLarge(LeaseError):
    """The requested TTL is above etcd's maximum."""


class LeaseExpired(LeaseError):
    """The lease has expired and is being revoked; see `Lessor.when_revoked`."""


class NotPrimary(LeaseError):
    """The operation needs lease deadlines, which only the leader's lessor has."""
