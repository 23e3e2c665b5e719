"""Committed index and vote results equal those of simple, slow definitions."""

from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.raft.messages import ConfState
from etcdpy.raft.tracker import ProgressTracker, VoteResult, majority_index
from tests.support.tiers import examples

IDS = st.sets(st.integers(1, 9), min_size=1, max_size=7)
MATCHES = st.fixed_dictionaries({id_: st.integers(0, 6) for id_ in range(1, 10)})
VOTES = st.dictionaries(st.integers(1, 9), st.booleans())
thorough = settings(derandomize=True, max_examples=examples(200), deadline=None)


def tracker_of(voters: set[int]) -> ProgressTracker:
    """Return a configuration in which all other ids are learners."""
    return ProgressTracker(ConfState(sorted(voters), sorted(set(range(1, 10)) - voters)), 0, 1)


def plain_index(voters: set[int], match: dict[int, int]) -> int:
    """Return the largest index that more than half of the voters have."""
    return max(index for index in range(8) if 2 * sum(match[id_] >= index for id_ in voters) > len(voters))


def plain_vote(voters: set[int], votes: dict[int, bool]) -> VoteResult:
    """Compute the result for every possible outcome of the missing votes."""
    missing = [id_ for id_ in voters if id_ not in votes]
    outcomes = set()
    for ballot in range(1 << len(missing)):
        full = dict(votes)
        full.update({id_: bool(ballot >> position & 1) for position, id_ in enumerate(missing)})
        outcomes.add(2 * sum(full[id_] for id_ in voters) > len(voters))
    if len(outcomes) == 2:
        return VoteResult.PENDING
    return VoteResult.WON if outcomes == {True} else VoteResult.LOST


@thorough
@given(IDS, MATCHES)
def test_majority_index_is_the_largest_index_on_more_than_half(
    voters: set[int], match: dict[int, int]
) -> None:
    tracker = tracker_of(voters)
    for id_, progress in tracker.progress_by_id.items():
        progress.match = match[id_]
    assert tracker.committed_index() == plain_index(voters, match)


@thorough
@given(IDS, VOTES)
def test_a_vote_is_decided_when_no_missing_vote_can_change_it(
    voters: set[int], votes: dict[int, bool]
) -> None:
    assert tracker_of(voters).vote_result(votes) is plain_vote(voters, votes)


@thorough
@given(IDS, MATCHES)
def test_two_majorities_always_share_a_voter(voters: set[int], match: dict[int, int]) -> None:
    index = majority_index([match[id_] for id_ in voters])
    holders = {id_ for id_ in voters if match[id_] >= index}
    others = voters - holders
    assert len(others) < len(holders)
