"""Pure functions that decide whose data counts as right when members differ."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations
from typing import TYPE_CHECKING, NamedTuple

from etcdpy.server.agreement import KEYS
from etcdpy.server.interfaces.comparison_messages import DataReport, Found
lazy from etcdpy.state.mvcc.errors import Finding

if TYPE_CHECKING:
    from etcdpy.server.agreement.disagreement import Difference


@dataclass(frozen=True, slots=True)
class Evidence:
    """The results of one member's comparisons.

    Attributes:
        reports: the latest report of each peer, by member id.
        differences: how this member's data differs from that of peers, by member id.
        majority: the voters that outvoted this member at the last count.
        awaited: the peers that are connected, and can still be expected to vote.
    """

    own: DataReport
    reports: Mapping[int, DataReport]
    differences: Mapping[int, Difference]
    majority: Sequence[int]
    voters: Collection[int]
    awaited: Collection[int]


class Votes(NamedTuple):
    """The result of a count.

    Attributes:
        majority: the voters that outvote this member. Empty if it is not outvoted.
        confirmed: the peers against which a majority has confirmed this member's data.
    """

    majority: list[int]
    confirmed: set[int]


def count_votes(evidence: Evidence) -> Votes:
    """Decide whether this member is outvoted. A majority stays while its members are down or removed."""
    confirmed = {
        member_id for member_id, known in evidence.differences.items() if is_confirmed(evidence, known)
    }
    majority = [member_id for member_id in evidence.majority if member_id in evidence.differences]
    is_split = any(_differ(evidence.reports, *pair) for pair in combinations(majority, 2))
    if is_split or not confirmed.isdisjoint(majority):
        majority = []
    opponents = sorted(member_id for member_id in evidence.differences if member_id in evidence.voters)
    for first in opponents:
        group = [
            member_id
            for member_id in opponents
            if member_id == first or _agree_against_us(evidence, first, member_id)
        ]
        since = min(evidence.differences[member_id].applied for member_id in group)
        if _wins(group, [*opponents, *_own_side(evidence, since)], evidence):
            majority = group
    return Votes(majority, set() if majority else confirmed)


def is_disputed(evidence: Evidence) -> bool:
    """Return whether a difference is settled neither by a majority nor by a cause that only the peer has."""
    return bool(_disputes(evidence))


def _disputes(evidence: Evidence) -> dict[int, Difference]:
    disputes = {}
    for member_id, difference in evidence.differences.items():
        report = evidence.reports.get(member_id)
        has_won = difference.is_confirmed and not evidence.majority
        is_caused_by_peer = (
            difference.is_unexplained
            and report is not None
            and explains(report, evidence.own.member_id, difference, is_outvoted=False)
        )
        if not (has_won or is_caused_by_peer):
            disputes[member_id] = difference
    return disputes


def is_undecided(evidence: Evidence, subject: str = KEYS, *, was_undecided: bool) -> bool:
    """Return whether a dispute with other voters about a subject is a tie, so that this member may be wrong.

    Once that is so, only votes end it. Otherwise the wrong member would serve while a voter catches up.
    """
    opponents = {
        member_id: difference
        for member_id, difference in _disputes(evidence).items()
        if member_id in evidence.voters and not _is_bad_checksum(difference, evidence.reports.get(member_id))
        if subject == (difference.subject if difference.has_equal_keys else KEYS)
    }
    if not opponents or evidence.majority:
        return False
    side = _own_side(evidence, max(difference.applied for difference in opponents.values()))
    possible = {*side, *evidence.awaited}.intersection(evidence.voters).difference(evidence.differences)
    return was_undecided or len(possible) <= len(opponents)


def _is_bad_checksum(difference: Difference, report: DataReport | None) -> bool:
    """Return whether only checksums differ, and the peer has found that some of its own do not match."""
    return difference.is_in_checksums and report is not None and report.found is Found.RECORDS


def may_be_replaced_by(evidence: Evidence, member_id: int) -> bool:
    """Return whether a peer's database may repair this member's."""
    difference = evidence.differences.get(member_id)
    if difference is None:
        return True
    # Without a file this member cannot compare any more. A peer that sends reports counts the votes itself.
    is_left_to_peer = member_id in evidence.reports and evidence.own.found is Found.FILE
    is_outvoted = bool(evidence.majority) or is_left_to_peer
    return explains(evidence.own, member_id, difference, is_outvoted=is_outvoted)


def explains(damaged: DataReport, other_id: int, difference: Difference, *, is_outvoted: bool) -> bool:
    """Return whether a member's own damage allows replacing its database with that of one that differs.

    Damage that cannot have changed the outcome of an entry counts only if a majority contradicts the member.
    """
    if damaged.found is Found.INDEX:
        return other_id not in damaged.unexplained
    if damaged.found is Found.RECORDS:
        return is_outvoted and difference.is_in_checksums
    return is_outvoted and damaged.found is Found.FILE


def worst_damage(
    findings: Collection[Finding], *, has_file: bool, had_bad_index: bool, is_scrubbed: bool
) -> Found:
    """Return the kind of damage that this member reports as a possible cause of its differences."""
    if not has_file:
        return Found.INDEX if had_bad_index and not is_scrubbed else Found.FILE
    if not all(finding.is_record for finding in findings):
        return Found.INDEX
    return Found.RECORDS if findings else Found.NOTHING


def is_confirmed(evidence: Evidence, difference: Difference) -> bool:
    """Return whether a majority of the voters has had this member's records since a difference."""
    opponents = [member_id for member_id, known in evidence.differences.items() if not known.is_confirmed]
    return difference.is_confirmed or _wins(_own_side(evidence, difference.applied), opponents, evidence)


def _own_side(evidence: Evidence, since: int) -> list[int]:
    """Return the voters that have had this member's records at an index or later, including itself."""
    own = evidence.own
    return [
        member_id
        for member_id in evidence.voters
        if member_id == own.member_id
        or (
            own.agreed.get(member_id, -1) >= since and not _differ(evidence.reports, own.member_id, member_id)
        )
    ]


def _wins(group: Collection[int], compared: Collection[int], evidence: Evidence) -> bool:
    """Return whether voters with equal data are a majority, given the other members that were compared.

    With two of five down, the other three still commit entries. Two of them must then be able to decide.
    """
    voted = {*group, *compared}.intersection(evidence.voters)
    running = voted.union(evidence.awaited).intersection(evidence.voters)
    return _is_majority(voted, evidence.voters) and _is_majority(group, running)


def are_agreeing_quorum(evidence: Evidence, member_ids: Collection[int]) -> bool:
    """Return whether some peers are a majority of the voters, and are known to have the same records."""
    voting = [member_id for member_id in member_ids if member_id in evidence.voters]
    do_agree = all(_agreed_index(evidence.reports, *pair) >= 0 for pair in combinations(voting, 2))
    return do_agree and _is_majority(voting, evidence.voters)


def _agree_against_us(evidence: Evidence, first: int, second: int) -> bool:
    since = min(evidence.differences[first].applied, evidence.differences[second].applied)
    return _agreed_index(evidence.reports, first, second) >= since


def _agreed_index(reports: Mapping[int, DataReport], first: int, second: int) -> int:
    """Return the latest index at which two members are known to have had equal records, or -1."""
    if _differ(reports, first, second):
        return -1
    pairs = ((first, second), (second, first))
    return max(
        reports[member_id].agreed.get(other_id, -1) if member_id in reports else -1
        for member_id, other_id in pairs
    )


def _differ(reports: Mapping[int, DataReport], first: int, second: int) -> bool:
    pairs = ((first, second), (second, first))
    return any(
        member_id in reports and other_id in reports[member_id].opponents for member_id, other_id in pairs
    )


def _is_majority(member_ids: Collection[int], voters: Collection[int]) -> bool:
    return 2 * len(member_ids) > len(voters)
