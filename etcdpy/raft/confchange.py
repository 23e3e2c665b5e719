"""Configuration changes, one member at a time (Raft thesis 4.1).

Joint consensus is not implemented, because etcd's server never uses it. `codec` refuses its entries and
configurations.

A change is applied to a copy and validated before the core installs it, so `IllegalConfChange` leaves the
current configuration untouched.
"""

from .errors import IllegalConfChange
from .messages import ConfChange, ConfChangeType
lazy from .tracker import ProgressTracker


def change_configuration(tracker: ProgressTracker, change: ConfChange, last_index: int) -> ProgressTracker:
    """Return a copy of the configuration with the change applied.

    Raises:
        IllegalConfChange: the change would leave no voter.
    """
    after = tracker.copy()
    id_ = change.node_id
    # The server cancels a rejected change by setting its node ID to 0. UPDATE_NODE only changes addresses,
    # which Raft does not track.
    if id_ == 0 or change.type is ConfChangeType.UPDATE_NODE:
        return after
    after.voters.discard(id_)
    after.learners.discard(id_)
    if change.type is ConfChangeType.REMOVE_NODE:
        after.progress_by_id.pop(id_, None)
    else:
        (after.voters if change.type is ConfChangeType.ADD_NODE else after.learners).add(id_)
        if id_ not in after.progress_by_id:
            after.add_progress(id_, last_index)
    if tracker.voters and not after.voters:
        raise IllegalConfChange("the last voter cannot be removed")
    after.progress_by_id = dict(sorted(after.progress_by_id.items()))
    after.check_invariants()
    return after
