"""Whose data counts as right, on made-up reports. This member is 1, and differences begin at index 10."""

from etcdpy.server.agreement import votes
from etcdpy.server.agreement.disagreement import Difference
from etcdpy.server.interfaces.comparison_messages import Found
from etcdpy.state.mvcc.errors import Finding
from tests.server.agreement.evidence import (
    CONFIRMED,
    LATER,
    OPEN,
    PEERS_AGREE,
    THIRD_AGREES,
    known,
    says,
    table,
)

SCRUBBED = Difference(10, 5, is_unexplained=True)
IN_CHECKSUMS = Difference(10, 5, is_in_checksums=True)
BOTH = {2: OPEN, 3: OPEN}
FIVE = (1, 2, 3, 4, 5)


COUNTS = {
    "one against one": (known({2: OPEN}), [], set()),
    "a voter without a comparison never counts": (known({2: Difference(0, 0)}), [], set()),
    "opponents have not compared": (known(BOTH, says(2), says(3)), [], set()),
    "opponents agree": (known(BOTH, PEERS_AGREE), [2, 3], set()),
    "they agreed before the difference": (known(BOTH, says(2, agreed={3: 9})), [], set()),
    "they agreed since the first difference": (known({2: OPEN, 3: LATER}, PEERS_AGREE), [2, 3], set()),
    "one of them objects": (known(BOTH, PEERS_AGREE, says(3, opponents={2})), [], set()),
    "one of them is a learner": (known(BOTH, PEERS_AGREE, voters=(1, 2, 4)), [], set()),
    "half is no majority": (known(BOTH, PEERS_AGREE, voters=(1, 2, 3, 4), awaited=[4]), [], set()),
    "two of the three that run": (known(BOTH, PEERS_AGREE, voters=FIVE), [2, 3], set()),
    "a fourth may still vote": (known(BOTH, PEERS_AGREE, voters=FIVE, awaited=[4]), [], set()),
    "two against two": (known(BOTH, PEERS_AGREE, says(1, agreed={4: 10}), voters=FIVE), [], set()),
    "three are no quorum": (known(BOTH, PEERS_AGREE, voters=range(1, 8)), [], set()),
    "confirmed by two of the three that run": (known({2: OPEN}, THIRD_AGREES, voters=FIVE), [], {2}),
    "not before a fourth has voted": (known({2: OPEN}, THIRD_AGREES, voters=FIVE, awaited=[4]), [], set()),
    "the majority is down": (known(BOTH, majority=[2, 3]), [2, 3], set()),
    "one of the majority was removed": (known({2: OPEN}, majority=[2, 3]), [2], set()),
    "the majority has split": (known(BOTH, says(2, opponents={3}), majority=[2, 3]), [], set()),
    "confirmed against the old majority": (known({2: OPEN}, THIRD_AGREES, majority=[2]), [], {2}),
    "confirmed against another": (known({2: OPEN, 4: CONFIRMED}, majority=[2]), [2], set()),
    "the third agrees": (known({2: OPEN}, THIRD_AGREES), [], {2}),
    "it agreed before the difference": (known({2: LATER}, THIRD_AGREES), [], set()),
    "it objects": (known({2: OPEN}, THIRD_AGREES, says(3, opponents={1})), [], set()),
    "it is a learner": (known({2: OPEN}, THIRD_AGREES, voters=(1, 2, 4)), [], set()),
    "this member is a learner": (known({2: OPEN}, THIRD_AGREES, voters=(2, 3, 4)), [], set()),
    "a confirmation lasts": (known({2: CONFIRMED}), [], {2}),
    "a new majority ends it": (known({2: CONFIRMED, 3: OPEN}, PEERS_AGREE), [2, 3], set()),
}


@table(("evidence", "majority", "confirmed"), COUNTS)
def test_count_votes(evidence, majority, confirmed):
    assert votes.count_votes(evidence) == (majority, confirmed)


DISPUTES = {
    "no difference": (known({}), False),
    "confirmed": (known({2: CONFIRMED}), False),
    "confirmed but outvoted": (known({2: CONFIRMED}, majority=[2]), True),
    "one of two is open": (known({2: CONFIRMED, 3: OPEN}), True),
    "only the peer has a cause": (known({2: SCRUBBED}, says(2, Found.INDEX)), False),
    "this member may have one too": (known({2: OPEN}, says(2, Found.INDEX)), True),
    "the peer's damage came later": (known({2: SCRUBBED}, says(2, Found.INDEX, unexplained={1})), True),
    "the peer is silent": (known({2: SCRUBBED}), True),
    "a lost file is no cause": (known({2: SCRUBBED}, says(2, Found.FILE)), True),
}


@table(("evidence", "expected"), DISPUTES)
def test_is_disputed(evidence, expected):
    assert votes.is_disputed(evidence) is expected


TIES = {
    "one against one": (known({2: OPEN}), False, True),
    "the third may vote": (known({2: OPEN}, awaited=[2, 3]), False, False),
    "the third has returned, but not voted": (known({2: OPEN}, awaited=[3]), True, True),
    "only a learner may vote": (known({2: OPEN}, awaited=[4]), False, True),
    "only the opponent is there": (known({2: OPEN}, awaited=[2]), False, True),
    "confirmed": (known({2: CONFIRMED}), True, False),
    "outvoted": (known(BOTH, majority=[2, 3]), True, False),
    "against a learner": (known({4: OPEN}), False, False),
    "one of five agrees": (known({2: OPEN}, THIRD_AGREES, voters=FIVE), False, False),
    "the peer has a cause": (known({2: SCRUBBED}, says(2, Found.INDEX)), True, False),
    "the peer has a bad checksum": (known({2: IN_CHECKSUMS}, says(2, Found.RECORDS)), True, False),
    "a bad record changes no outcome": (known({2: OPEN}, says(2, Found.RECORDS)), False, True),
    "the peer's checksums are intact": (known({2: IN_CHECKSUMS}, says(2)), False, True),
}


@table(("evidence", "was_undecided", "expected"), TIES)
def test_is_undecided(evidence, was_undecided, expected):
    assert votes.is_undecided(evidence, was_undecided=was_undecided) is expected


REPLACEMENTS = {
    "only another peer differs": (known({3: OPEN}), True),
    "outvoted without damage": (known(BOTH, majority=[2, 3]), False),
    "a bad index": (known(BOTH, says(1, Found.INDEX)), True),
    "a bad index after the scrub": (known(BOTH, says(1, Found.INDEX, unexplained={2}), majority=[2]), False),
    "a bad checksum, outvoted": (known({2: IN_CHECKSUMS}, says(1, Found.RECORDS), majority=[2]), True),
    "a bad checksum, not outvoted": (known({2: IN_CHECKSUMS}, says(1, Found.RECORDS), says(2)), False),
    "a bad record changes no outcome": (known(BOTH, says(1, Found.RECORDS), majority=[2, 3]), False),
    "no file, outvoted": (known(BOTH, says(1, Found.FILE), majority=[2, 3]), True),
    "no file, and the peer counts": (known(BOTH, says(1, Found.FILE), says(2)), True),
    "no file, and the peer is silent": (known(BOTH, says(1, Found.FILE), says(3)), False),
}


@table(("evidence", "expected"), REPLACEMENTS)
def test_may_be_replaced_by(evidence, expected):
    assert votes.may_be_replaced_by(evidence, 2) is expected


RECORD, ENTRY = Finding("record", is_record=True), Finding("index entry")
DAMAGE = {
    "intact": ([], {}, Found.NOTHING),
    "records": ([RECORD], {}, Found.RECORDS),
    "more than records": ([RECORD, ENTRY], {}, Found.INDEX),
    "no file": ([ENTRY], {"has_file": False}, Found.FILE),
    "the lost file had a bad index": ([ENTRY], {"has_file": False, "had_bad_index": True}, Found.INDEX),
    "that was no cause": (
        [ENTRY],
        {"has_file": False, "had_bad_index": True, "is_scrubbed": True},
        Found.FILE,
    ),
}


@table(("findings", "changes", "expected"), DAMAGE)
def test_worst_damage(findings, changes, expected):
    facts = {"has_file": True, "had_bad_index": False, "is_scrubbed": False} | changes
    assert votes.worst_damage(findings, **facts) is expected


QUORUMS = {
    "two of three": (known({}, says(3, agreed={2: 0})), [2, 3], True),
    "not compared": (known({}, says(2)), [2, 3], False),
    "one objects": (known({}, PEERS_AGREE, says(3, opponents={2})), [2, 3], False),
    "one of three": (known({}, PEERS_AGREE), [2], False),
    "a learner": (known({}, PEERS_AGREE, voters=(1, 2, 4)), [2, 3], False),
    "one pair of three": (known({}, PEERS_AGREE, voters=(1, 2, 3, 4, 5)), [2, 3, 4], False),
}


@table(("evidence", "member_ids", "expected"), QUORUMS)
def test_are_agreeing_quorum(evidence, member_ids, expected):
    assert votes.are_agreeing_quorum(evidence, member_ids) is expected
