"""Describes the writes that are lost if a given source is chosen. All functions are pure."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.commands.utl.recover.decision import belong_together, covers, shared_index
from etcdpy.commands.utl.recover.facts import Kind

if TYPE_CHECKING:
    from collections.abc import Sequence

    from etcdpy.commands.utl.recover.facts import Facts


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
    has_logs = Kind.SNAPSHOT not in (chosen.kind, other.kind)
    if has_logs and covers(chosen, other) and other.revision_max <= chosen.revision_max:
        return ""
    if has_logs and (index := shared_index(chosen, other)) and (writes := other.writes_after(index)):
        return f"up to {writes} write{'s' * (writes != 1)} of {other.name}, after index {index}"
    if chosen.revision is not None and other.revision_max > chosen.revision_max:
        return f"revisions {chosen.revision_max + 1} to {other.revision_max} of {other.name}"
    return describe_unknown(other)
