"""The pure function that decides whether a member may send its database. A copy has its source's faults."""

from dataclasses import dataclass

from etcdpy.server.agreement.disagreement import Difference
from etcdpy.server.agreement.votes import Evidence, explains, is_confirmed


@dataclass(frozen=True, slots=True, kw_only=True)
class Copy:
    """A copy that a peer needs, and the condition of the member that would send it.

    Attributes:
        is_repair: False for a Raft snapshot.
        does_recipient_differ: the sender or the recipient knows of a difference between the two.
    """

    recipient_id: int
    is_repair: bool
    does_recipient_differ: bool
    is_damaged: bool
    is_disputed: bool


def find_copy_obstacle(copy: Copy, evidence: Evidence) -> str:
    """Return why the database must not be sent, or "" if it may be."""
    if copy.is_damaged:
        return "the database is damaged"
    if copy.is_disputed:  # even if the quorum needs the recipient, which would then vote for this member
        return "this member's data differs from a peer's, and no majority confirms it"
    if copy.is_repair and copy.does_recipient_differ and not _has_cause(evidence, copy.recipient_id):
        return "the other member's data differs, and it has found no damage that explains that"
    return ""


def _has_cause(evidence: Evidence, member_id: int) -> bool:
    """Return whether a peer reports damage that explains its difference from this member."""
    report = evidence.reports.get(member_id)
    difference = evidence.differences.get(member_id) or Difference(0, 0)  # only the peer knows it
    return report is not None and explains(
        report, evidence.own.member_id, difference, is_outvoted=is_confirmed(evidence, difference)
    )
