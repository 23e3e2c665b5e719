"""The rule that decides which member stops after a recovery. All functions are pure."""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.operations.fencing.sides import Activity, History, LogTail, Record, Side

# A larger difference between two revisions comes from the bump of a recovery, and not from writes.
_BUMP_MIN: Final = 100_000_000


class Verdict(Enum):
    """What a member does about a member of another cluster."""

    UNRELATED = auto()
    GO_ON = auto()
    WAIT = auto()
    FENCE = auto()
    SPLIT_BRAIN = auto()


def decide(own: Side, other: Side) -> Verdict:
    """Return what the member with the report `own` does. The other member calls this with both swapped.

    Between a recovered cluster and one that it replaces:

        has written since the recovery  result
        only the recovered cluster      the old member is fenced
        only the old cluster            the recovered member is fenced
        both                            nobody is stopped, and both report a split brain
        neither, and the old member
            is empty, unlike the data   the old member is fenced: it has only lost its disk
            has a leader                the recovered member is fenced
            has no leader               the old member waits: it does not campaign, and asks again

    Between *siblings*, which are two recoveries of one cluster:

        has written                     result
        one                             the other is fenced
        both                            nobody is stopped, and both report a split brain
        neither                         the one goes on that has served, or else that has more data

    The two reports may be stale, and both members may decide at once. They are never both fenced, because a
    member knows its own state, and no cluster can take back that it has written or served.
    """
    if own.cluster_id == other.cluster_id:
        return Verdict.UNRELATED
    if own.replaces(other):
        return _judge_recovery(own, other)[0]
    if other.replaces(own):
        return _judge_recovery(other, own)[1]
    if own.record is None or other.record is None or not _are_siblings(own.record, other.record):
        return Verdict.UNRELATED
    if own.activity.has_written and other.activity.has_written:
        return Verdict.SPLIT_BRAIN
    return Verdict.FENCE if _rank(own, own.record) < _rank(other, other.record) else Verdict.GO_ON


def witnessed_after(recovered: Side, other: Side) -> dict[History, Activity]:
    """Return `Side.witnessed` with one more report. That can also show a write to be older."""
    witnessed = dict(recovered.witnessed)
    if recovered.record is None or not recovered.replaces(other):
        return witnessed
    activity = _known_activity(recovered, other)
    witnessed = {history: known for history, known in witnessed.items() if not history.matches(other.history)}
    if _has_written_since(activity, recovered.record):
        witnessed[other.history] = activity
    return witnessed


def count_left_out(own: Side, other: Side, read_tail: Callable[[], LogTail]) -> int:
    """Return how many writes the other cluster may lack if this member yields to it, or 0 if unknown."""
    if other.record is None or decide(own, other) not in (Verdict.FENCE, Verdict.WAIT):
        return 0
    if other.replaces(own):
        return read_tail().count_left_out(other.record)
    if own.record is None or own.replaces(other):
        return 0
    revisions = own.record.revision - other.record.revision
    return revisions if 0 < revisions < _BUMP_MIN else 0


def _known_activity(recovered: Side, old: Side) -> Activity:
    """Return what an old member knows, together with what its peers have reported to a recovered one."""
    activity = old.activity
    for history, witnessed in recovered.witnessed.items():
        if history.matches(old.history):
            activity = activity.merged(witnessed)
    return activity


def _has_written_since(activity: Activity, record: Record) -> bool:
    """Return whether an old cluster has a write that is younger than a recovery, and in none of its logs."""
    if activity.went_back_at is not None and activity.went_back_at > record.time:
        return True
    write = activity.write
    return write is not None and write.time > record.time and write.request_id not in record.request_ids


def _judge_recovery(recovered: Side, old: Side) -> tuple[Verdict, Verdict]:
    """Return the verdicts of the recovered member and of the old one."""
    record = recovered.record
    assert record is not None, "only a recovered cluster replaces another"
    has_new_writes = recovered.activity.has_written or old.cluster_id in record.outdated_ids
    if _has_written_since(_known_activity(recovered, old), record):
        if has_new_writes:
            return Verdict.SPLIT_BRAIN, Verdict.SPLIT_BRAIN
        return Verdict.FENCE, Verdict.GO_ON
    has_lost_data = old.is_empty and not old.activity.has_written and record.revision > 1
    if has_new_writes or has_lost_data:
        return Verdict.GO_ON, Verdict.FENCE
    if old.has_leader:
        return Verdict.FENCE, Verdict.GO_ON
    return Verdict.GO_ON, Verdict.WAIT


def _are_siblings(first: Record, second: Record) -> bool:
    return bool(first.member_ids & second.member_ids or first.cluster_ids & second.cluster_ids)


def _rank(side: Side, record: Record) -> tuple[bool, bool, int, int]:
    return side.activity.has_written, side.has_served, record.revision, side.cluster_id
