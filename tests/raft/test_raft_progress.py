"""A leader's view of one follower: which responses move it, and when the commit index is sent again."""

from etcdpy.raft.messages import ConfState
from etcdpy.raft.tracker import Inflights, Progress, ProgressState, ProgressTracker, VoteResult


def replicating(match: int, *counts: int) -> Progress:
    progress = Progress(99, Inflights(2), is_active=True)
    assert progress.maybe_update(match)
    progress.become_replicate()
    for count in counts:
        progress.sent_entries(count)
    assert progress.next == match + sum(counts) + 1
    return progress


def test_old_responses_change_nothing() -> None:
    progress = replicating(5, 2, 2)
    for index in (4, 5):
        assert not progress.maybe_update(index)
        assert not progress.maybe_decrease(index, 1)
    assert (progress.match, progress.next, progress.is_paused) == (5, 10, True)
    assert progress.maybe_decrease(7, 1)
    assert progress.next == 6
    progress.become_probe()
    assert not progress.is_paused
    assert not progress.maybe_decrease(7, 1)


def test_a_message_is_in_flight_until_its_last_entry_is_acknowledged() -> None:
    inflights = replicating(5, 2, 2).inflights
    for index, count in [(6, 2), (7, 1), (8, 1), (9, 0)]:
        inflights.free_to(index)
        assert len(inflights) == count


def test_a_commit_index_is_sent_if_the_follower_can_use_it() -> None:
    progress = replicating(5, 2)
    assert progress.can_bump_commit(1)
    for sent, commit, is_sent in [(6, 6, False), (6, 7, True), (7, 8, False)]:
        progress.sent_commit = sent
        assert progress.can_bump_commit(commit) == is_sent
    progress.become_probe()
    assert progress.sent_commit == 5  # the later messages may be lost
    progress.become_snapshot(9)
    assert not progress.can_bump_commit(10)


def test_a_new_term_forgets_all_responses() -> None:
    progress = replicating(5, 2, 2)
    progress.sent_commit = progress.echoed_round = 3
    progress.reset(9)
    assert (progress.state, progress.next, progress.is_active) == (ProgressState.PROBE, 10, False)
    assert progress.match == progress.sent_commit == progress.echoed_round == len(progress.inflights) == 0


def test_a_new_member_is_probed_from_the_first_entry_and_has_confirmed_nothing() -> None:
    progress = ProgressTracker(ConfState([1]), 0, 2).progress_by_id[1]
    assert (progress.next, progress.echoed_round) == (1, 0)
    progress.become_snapshot(9)
    progress.snapshot_finished(ok=False)
    assert progress.next == 1
    progress.become_probe()
    assert progress.next == 1


def test_a_vote_is_lost_once_the_missing_votes_cannot_win_it() -> None:
    assert ProgressTracker(ConfState([1, 2, 3]), 0, 2).vote_result({1: False, 2: False}) is VoteResult.LOST
