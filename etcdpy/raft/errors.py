"""Errors raised by the `raft` package. Internal bugs raise `AssertionError` instead."""


class RaftError(Exception):
    """Base class of this package's errors."""


class ProposalDropped(RaftError):
    """A proposal was rejected: there is no leader, the leader was removed, or a transfer is in progress."""


class MalformedMessage(RaftError):
    """A message is invalid or badly encoded; no correct Raft member would send it."""


class IllegalConfChange(RaftError):
    """The configuration change is not possible in the current configuration. Nothing was changed."""


class LogDiverged(RaftError):
    """The log contradicts what a quorum has committed, so this member must stop.

    The usual cause is a member that was restarted with its old ID but without its data. The leader then sends
    a commit index that covers entries the member once acknowledged but no longer has.
    """
