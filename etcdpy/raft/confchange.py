"""Configuration changes: one member at a time, or several through a joint configuration (Raft thesis 4).

A change is applied to a copy and validated before the core installs it, so `IllegalConfChange` leaves the
current configuration untouched.
"""

from collections.abc import Sequence

from .errors import IllegalConfChange
from .messages import ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2
from .tracker import ProgressTracker


def change_configuration(
    tracker: ProgressTracker, change: ConfChange | ConfChangeV2, last_index: int
) -> ProgressTracker:
    """Return a copy of the configuration with the change applied.

    Raises:
        IllegalConfChange: the change is not possible in this configuration.
    """
    change = as_v2(change)
    after = tracker.copy()
    if not change.changes and change.transition is ConfChangeTransition.AUTO:
        _leave_joint(after)
    elif change.transition is not ConfChangeTransition.AUTO or len(change.changes) > 1:
        _enter_joint(after, change, last_index)
    else:
        _change_one(after, change.changes, last_index)
    after.progress_by_id = dict(sorted(after.progress_by_id.items()))
    after.check_invariants()
    return after


def as_v2(change: ConfChange | ConfChangeV2) -> ConfChangeV2:
    """Return the change as a `ConfChangeV2`."""
    if isinstance(change, ConfChangeV2):
        return change
    return ConfChangeV2([ConfChangeSingle(change.type, change.node_id)], context=change.context)


def _change_one(tracker: ProgressTracker, changes: Sequence[ConfChangeSingle], last_index: int) -> None:
    if tracker.is_joint:
        raise IllegalConfChange("a simple change cannot be made in a joint configuration")
    before = set(tracker.voters)
    _apply(tracker, changes, last_index)
    assert len(before ^ tracker.voters) <= 1, (sorted(before), sorted(tracker.voters))


def _enter_joint(tracker: ProgressTracker, change: ConfChangeV2, last_index: int) -> None:
    if tracker.is_joint:
        raise IllegalConfChange("the configuration is already joint")
    if not tracker.voters:
        raise IllegalConfChange("a configuration without voters cannot become joint")
    tracker.voters_outgoing = set(tracker.voters)
    tracker.auto_leave = change.transition is not ConfChangeTransition.JOINT_EXPLICIT
    _apply(tracker, change.changes, last_index)


def _leave_joint(tracker: ProgressTracker) -> None:
    if not tracker.is_joint:
        raise IllegalConfChange("the configuration is not joint")
    tracker.learners |= tracker.learners_next
    tracker.learners_next.clear()
    for id_ in tracker.voters_outgoing - tracker.voters - tracker.learners:
        del tracker.progress_by_id[id_]
    tracker.voters_outgoing.clear()
    tracker.auto_leave = False


def _apply(tracker: ProgressTracker, changes: Sequence[ConfChangeSingle], last_index: int) -> None:
    had_voters = bool(tracker.voters)
    for change in changes:
        id_ = change.node_id
        if id_ == 0:
            continue  # the server cancels a rejected change by setting its id to 0
        if change.type is ConfChangeType.ADD_NODE:
            _make_voter(tracker, id_, last_index)
        elif change.type is ConfChangeType.ADD_LEARNER_NODE:
            _make_learner(tracker, id_, last_index)
        elif change.type is ConfChangeType.REMOVE_NODE:
            _remove(tracker, id_)
        # UPDATE_NODE only changes addresses, which Raft does not track.
    if had_voters and not tracker.voters:
        raise IllegalConfChange("the last voter cannot be removed")


def _make_voter(tracker: ProgressTracker, id_: int, last_index: int) -> None:
    if id_ not in tracker.progress_by_id:
        tracker.add_progress(id_, last_index)
    tracker.learners.discard(id_)
    tracker.learners_next.discard(id_)
    tracker.voters.add(id_)


def _make_learner(tracker: ProgressTracker, id_: int, last_index: int) -> None:
    if id_ not in tracker.progress_by_id:
        tracker.add_progress(id_, last_index)
    tracker.voters.discard(id_)
    if id_ in tracker.voters_outgoing:
        tracker.learners_next.add(id_)
    else:
        tracker.learners.add(id_)


def _remove(tracker: ProgressTracker, id_: int) -> None:
    tracker.voters.discard(id_)
    tracker.learners.discard(id_)
    tracker.learners_next.discard(id_)
    if id_ not in tracker.voters_outgoing:
        tracker.progress_by_id.pop(id_, None)
