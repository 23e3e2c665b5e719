"""Counts and describes the writes that are lost if a given source is chosen. All functions are pure."""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from etcdpy.operations.offline.revision_bump import REVISION_MARGIN
from etcdpy.operations.recover.decision import Code, belong_together, covers, is_superseded, shared_index
from etcdpy.operations.recover.facts import SourceKind
lazy from etcdpy.operations.fencing.records import Record
lazy from etcdpy.operations.recover.decision import Decision
lazy from etcdpy.operations.recover.facts import Facts


class Result(NamedTuple):
    """What a recovery builds.

    Attributes:
        record: the note of the earlier recovery that has built the chosen source, if any.
        listed: the names of the sources.
        has_moment: whether it ends before the end of the chosen archive.
    """

    chosen: Facts
    record: Record | None
    decision: Decision
    listed: Collection[str]
    has_moment: bool


def count_left_out(result: Result, other: Facts) -> int | None:
    """Return at most how many writes of some data the result lacks, or None if that is unknown."""
    chosen, record, decision, listed, has_moment = result
    if not other.has_data:
        return 0
    # A salvage, or a restore to an earlier point, can lack writes that are in its log. Comparing the logs
    # would then give too low a count.
    if has_moment or (chosen.damage and decision.base is None):
        return None
    if other.name == chosen.name:
        return 0
    if other.kind is SourceKind.SNAPSHOT:
        return 0 if _is_older(other, chosen, record) else None
    is_covered = other.name in listed and decision.code is not Code.REQUESTED
    if is_covered or (record is not None and is_superseded(other, chosen, record)):
        return 0
    return _count_missing(chosen, other)


def _is_older(snapshot: Facts, chosen: Facts, record: Record | None) -> bool:
    """Return whether the choice has passed a snapshot's revision by writes, and not by a recovery's bump."""
    if chosen.kind is SourceKind.DIRECTORY and not belong_together(chosen, snapshot):
        revision = record.revision if record is not None and snapshot.members <= record.member_ids else 0
        return 0 <= revision - snapshot.revision_max < REVISION_MARGIN // 2
    # A higher revision can also come from another restore of the same data. Each write needs a log entry, so
    # the revision must not be further ahead than the log.
    return 0 <= chosen.revision_max - snapshot.revision_max <= max(chosen.last_index - snapshot.committed, 0)


def _count_missing(chosen: Facts, other: Facts) -> int | None:
    is_ahead = other.revision is not None and other.revision > chosen.revision_max
    if not other.entries or other.is_end_unknown or other.has_disagreement or chosen.has_disagreement:
        return None
    if not belong_together(chosen, other):
        writes = other.writes_after(0)
        # If there are more revisions than logged writes, the data began with a restore, and the count is
        # unknown.
        return writes if other.revision is not None and other.revision_max <= writes + 1 else None
    if covers(chosen, other):
        return None if is_ahead else 0
    index = 0 if chosen.kind is SourceKind.SNAPSHOT else shared_index(chosen, other)
    return (other.writes_after(index) or None) if index else None


def describe_left_out(chosen: Facts, other: Facts, writes: int | None) -> str:
    """Return the warning about data whose writes the result lacks."""
    verb = "is" if other.revision is not None and other.revision > chosen.revision_max else "may be"
    number = "their number is unknown" if writes is None else f"up to {writes}"
    return f"{other.name} {verb} ahead of the choice. The writes that only it has are left out ({number})"


def describe_losses(chosen: Facts, sources: Sequence[Facts]) -> list[str]:
    """Return a text for each other source that may have writes which the chosen one lacks."""
    others = [other for other in sources if other is not chosen and other.has_data]
    losses = list(filter(None, (_describe_loss(chosen, other) for other in others)))
    if chosen.damage:
        losses.append("the keys that its damage has destroyed")
    return losses


def describe_unknown(other: Facts) -> str:
    """Return the text for a source whose log cannot be compared."""
    extent = "" if other.revision is None else f", up to revision {other.revision_max}"
    return f"the writes that only {other.name} has{extent}"


def _describe_loss(chosen: Facts, other: Facts) -> str:
    if not belong_together(chosen, other):
        return f"all writes of {other.name}, which may be from another cluster"
    has_logs = SourceKind.SNAPSHOT not in (chosen.kind, other.kind)
    if has_logs and covers(chosen, other) and other.revision_max <= chosen.revision_max:
        return ""
    if has_logs and (index := shared_index(chosen, other)) and (writes := other.writes_after(index)):
        return f"up to {writes} write{'s' * (writes != 1)} of {other.name}, after index {index}"
    if chosen.revision is not None and other.revision_max > chosen.revision_max:
        return f"revisions {chosen.revision_max + 1} to {other.revision_max} of {other.name}"
    return describe_unknown(other)
