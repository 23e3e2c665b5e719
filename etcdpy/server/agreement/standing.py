"""What the comparisons have shown about this member's data, and what the member does about it."""

from collections.abc import Callable, Collection

from etcdpy.server.agreement import DECIDE, KEYS, MANUAL, SUBJECTS
from etcdpy.server.agreement.votes import Evidence, count_votes, is_disputed, is_undecided, worst_damage
from etcdpy.server.interfaces.comparison_messages import DataReport, Found
lazy from etcdpy.server.agreement.disagreement import Difference, Disagreement
lazy from etcdpy.server.member.member import Member

type Scrub = Callable[[Callable[[], None]], None]


class Standing:
    """Collects the results of comparisons and the peers' reports, and moves the state machine accordingly.

    Args:
        scrub: begins an urgent pass of the scrubber (`Scrubber.hurry`).
        applied: returns the index of the last entry that the database contains.
        awaited: returns the peers that can still be expected to vote.
    """

    def __init__(
        self,
        member: Member,
        stored: Disagreement,
        scrub: Scrub,
        applied: Callable[[], int],
        awaited: Callable[[], Collection[int]],
    ) -> None:
        self._member = member
        self._stored = stored
        self._scrub = scrub
        self._applied = applied
        self._awaited = awaited
        self._reports: dict[int, DataReport] = {}
        self._agreed: dict[int, int] = {}
        self._differed_at: dict[int, int] = {}  # the latest index at which each peer was seen to differ
        self._counts_from = 0  # equal records at an earlier index prove nothing
        self.tie = ""  # the subject of a difference that no majority decides
        for member_id, difference in stored.differences.items():
            self._log_difference(member_id, difference)
        if not self.is_scrubbed:
            scrub(self._scrubbed)
        self.update()

    @property
    def is_in_doubt(self) -> bool:
        """Whether this member or a peer knows of a difference between the two."""
        return bool(self._stored.differences) or any(map(self._is_accused_by, self._reports))

    @property
    def is_scrubbed(self) -> bool:
        """Whether the search for a cause of each difference has ended without a result."""
        return all(difference.is_unexplained for difference in self._stored.differences.values())

    @property
    def has_seen_difference(self) -> bool:
        """Whether a difference was seen since the start. A stored one may be that of a file that is gone."""
        return bool(self._differed_at)

    def differs_from(self, member_id: int) -> bool:
        """Return whether this member or that peer knows of a difference between the two."""
        return member_id in self._stored.differences or self._is_accused_by(member_id)

    def difference(self, member_id: int) -> Difference | None:
        return self._stored.differences.get(member_id)

    def needs_vote_of(self, member_id: int) -> bool:
        """Return whether it is unknown if a peer has had this member's data since the differences."""
        since = max((difference.applied for difference in self._stored.differences.values()), default=0)
        return self._agreed.get(member_id, -1) < since

    def _is_accused_by(self, member_id: int) -> bool:
        return member_id in self._reports and self._member.member_id in self._reports[member_id].opponents

    def own_report(self) -> DataReport:
        differences = self._stored.differences
        unexplained = frozenset(
            member_id for member_id, difference in differences.items() if difference.is_unexplained
        )
        found = self._found()
        opponents = frozenset(differences)
        return DataReport(
            self._member.member_id, self._applied(), found, opponents, unexplained, self._agreed
        )

    def _found(self) -> Found:
        damage = self._member.state.damage
        return worst_damage(
            damage.findings,
            has_file=damage.has_file,
            had_bad_index=self._stored.has_bad_index,
            is_scrubbed=self.is_scrubbed,
        )

    def evidence(self) -> Evidence:
        """Return the facts for one decision. They share this object's tables, so do not keep them."""
        stored = self._stored
        voters = self._member.node.conf_state.voters
        own = self.own_report()
        return Evidence(own, self._reports, stored.differences, stored.majority, voters, self._awaited())

    # Results.

    def heard(self, report: DataReport) -> None:
        """Record what a peer says about its data. Begin a scrub if it newly differs from this member."""
        differed = self.differs_from(report.member_id)
        self._reports[report.member_id] = report
        if self.differs_from(report.member_id) and not differed:
            self._scrub(self._scrubbed)
        self.update()

    def differs(self, member_id: int, difference: Difference) -> None:
        """Record that a peer's data differs."""
        self._agreed.pop(member_id, None)
        self._differed_at[member_id] = max(difference.applied, self._differed_at.get(member_id, 0))
        known = self._stored.differences.setdefault(member_id, difference)
        known.is_in_checksums &= difference.is_in_checksums
        if known is difference or known.gives_way_to(difference):
            # A voter that compares only keys may have confirmed both sides.
            report = self._reports.get(member_id)
            known.is_confirmed &= report is None or max(report.agreed.values(), default=0) < known.applied
            known.applied = difference.applied
            known.revision = difference.revision
            known.subject = difference.subject
            known.has_equal_keys = difference.has_equal_keys
            self._log_difference(member_id, known)
            self._scrub(self._scrubbed)
        self.update()

    def differs_only_in(self, member_id: int, subject: str, index: int) -> None:
        """Record that all records of a peer were equal at an index, but not its accounts or leases."""
        known = self._stored.differences.get(member_id)
        if known is not None and index >= known.applied:
            known.subject = subject
            known.has_equal_keys = True
            self.update()

    def equals(self, member_id: int, index: int) -> bool:
        """Record that all records of a peer were equal at an index. Return False if they differed later."""
        known = self._stored.differences.get(member_id)
        if index < max(self._differed_at.get(member_id, 0), known.applied if known else 0, self._counts_from):
            return False
        self._agreed[member_id] = max(index, self._agreed.get(member_id, 0))
        if known is not None:
            self._stored.end(member_id)
            self._member.log.info("the data equals that of a peer again", **_peer(member_id), index=index)
        self.update()
        return True

    def forget_agreements(self, index: int) -> None:
        """Count a peer as agreeing only if all records are equal at this index or later."""
        self._agreed = {}
        self._counts_from = max(index, self._counts_from)

    def state_replaced(self) -> None:
        """Forget what was known about the old database."""
        self._stored.clear()
        self._reports = {}
        self._agreed = {}
        self._differed_at = {}
        self.update()

    def _scrubbed(self) -> None:
        for difference in self._stored.differences.values():
            difference.is_unexplained = True
        self.update()

    def _log_difference(self, member_id: int, difference: Difference) -> None:
        self._member.log.error(
            "the data differs from that of a peer",
            **_peer(member_id),
            subject=difference.subject,
            index=difference.applied,
            revision=difference.revision,
            remedy=MANUAL,
        )

    def _log_majority(self) -> None:
        log = self._member.log
        majority = [f"{member_id:x}" for member_id in self._stored.majority]
        if self.has_seen_difference:
            log.error("stepping aside, because a majority has other data", majority=majority)
        else:
            log.warn("staying aside, because a majority had other data before the start", majority=majority)

    def update(self) -> None:
        """Count the votes again. Call this when anything has changed, and once per tick."""
        member = self._member
        stored = self._stored
        damage = member.state.damage
        for known in (stored.differences, self._reports, self._agreed):
            for member_id in list(filter(member.state.membership.is_removed, known)):
                del known[member_id]
        if stored.differences:
            stored.has_bad_index |= self._found() is Found.INDEX
            stored.majority, confirmed = count_votes(self.evidence())
            for member_id, difference in stored.differences.items():
                difference.is_confirmed = member_id in confirmed
        else:
            stored.clear()
        evidence = self.evidence()
        damage.is_disputed = is_disputed(evidence)
        ties = (name for name in SUBJECTS if is_undecided(evidence, name, was_undecided=name == self.tie))
        tie = next(ties, "")
        stored.save()
        if stored.majority and not damage.is_outvoted:
            self._log_majority()
        elif tie == KEYS and not damage.is_undecided:
            member.log.error("serving no keys until a majority decides whose data is right", remedy=DECIDE)
        elif tie and tie != self.tie:
            member.log.error("still serving, although no majority decides", subject=tie, remedy=DECIDE)
        elif damage.is_contradicted and not (stored.majority or tie):
            member.log.info("no majority contradicts this member any more")
        self.tie = tie
        damage.set_opponents(sorted(stored.differences), bool(stored.majority), tie == KEYS)


def _peer(member_id: int) -> dict[str, str]:
    return {"remote-peer-id": f"{member_id:x}"}
