"""The facts that `Standing` and `Copies` pass to their pure decisions. At most one flag is true at a time."""

from unittest.mock import Mock, patch

import pytest

from etcdpy.raft.messages import ConfState
from etcdpy.server.agreement.copies import Copies, Recipient
from etcdpy.server.agreement.copy_decision import Copy
from etcdpy.server.agreement.disagreement import Difference
from etcdpy.server.agreement.standing import Standing
from etcdpy.server.agreement.votes import Evidence
from etcdpy.server.base.comparison_messages import DataReport, Found

pytestmark = pytest.mark.land

VOTERS = [1, 2, 3]
LEARNER = 4


@pytest.fixture
def member():
    member = Mock(member_id=1)
    member.node.conf_state = ConfState(VOTERS, [LEARNER])
    member.state.membership.is_removed.return_value = False
    member.state.damage.configure_mock(findings=[Mock(is_record=True)], has_file=True)
    return member


def standing_of(member, differences, *, majority=(), has_bad_index=False):
    stored = Mock(differences=differences, majority=majority, has_bad_index=has_bad_index)
    return Standing(member, stored, Mock(), lambda: 50, lambda: [3])


def test_the_evidence_has_all_results(member):
    differences = {2: Difference(20, 7, is_unexplained=True), 3: Difference(30, 8)}
    standing = standing_of(member, dict(differences), majority=[2, 3])
    standing.heard(DataReport(2, 45))
    standing.equals(LEARNER, 40)
    own = DataReport(1, 50, Found.RECORDS, frozenset({2, 3}), frozenset({2}), {LEARNER: 40})
    assert standing.evidence() == Evidence(own, {2: DataReport(2, 45)}, differences, [2, 3], VOTERS, [3])
    assert (standing.is_scrubbed, standing.is_in_doubt, standing.has_seen_difference) == (False, True, False)


def test_a_difference_counts_although_only_the_peer_knows_it(member):
    standing = standing_of(member, {})
    standing.heard(DataReport(2, 45, opponents=frozenset({3})))
    assert not standing.is_in_doubt
    standing.heard(DataReport(3, 45, opponents=frozenset({1})))
    assert standing.is_in_doubt
    assert list(filter(standing.differs_from, VOTERS)) == [3]


@pytest.mark.parametrize("flag", ["has_file", "had_bad_index", "is_scrubbed"])
def test_facts_about_the_own_damage(member, flag):
    flags = {name: name == flag for name in ("has_file", "had_bad_index", "is_scrubbed")}
    member.state.damage.has_file = flags["has_file"]
    difference = Difference(20, 7, is_unexplained=flags["is_scrubbed"])
    standing = standing_of(member, {2: difference}, has_bad_index=flags["had_bad_index"])
    with patch("etcdpy.server.agreement.standing.worst_damage") as decide:
        assert standing.own_report().found is decide.return_value
    decide.assert_called_once_with(member.state.damage.findings, **flags)


@pytest.mark.parametrize("flag", ["is_repair", "does_recipient_differ", "is_damaged", "is_disputed"])
def test_facts_about_a_copy(member, flag):
    flags = {
        name: name == flag for name in ("is_repair", "does_recipient_differ", "is_damaged", "is_disputed")
    }
    member.state.damage.configure_mock(is_found=flags["is_damaged"], is_disputed=flags["is_disputed"])
    standing = Mock(differs_from={3: flags["does_recipient_differ"]}.get)
    copies = Copies(member, Mock(standing=standing), Mock())
    with patch("etcdpy.server.agreement.copies.find_copy_obstacle") as decide:
        assert copies.obstacle(Recipient(3, flags["is_repair"])) is decide.return_value
    copy = Copy(recipient_id=3, **flags)
    decide.assert_called_once_with(copy, standing.evidence())
