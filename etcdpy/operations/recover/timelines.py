"""Chooses among the timelines of an archive. All functions are pure, and timelines are given oldest first."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Branch:
    """A timeline.

    Attributes:
        parent_index: it has the entries of its parent at least up to this index.
        revisions: its first and its highest revision.
        is_blank: whether it has never had a key, as after a bootstrap on empty volumes.
    """

    id: str
    cluster_id: int
    parent: str = ""
    parent_index: int = 0
    is_blank: bool = False
    revisions: tuple[int, int] = (0, 0)


@dataclass(frozen=True, slots=True)
class Rival:
    """A timeline that may have writes which the chosen one lacks. Only those after `after_index` count."""

    id: str
    after_index: int = 0


def pick(
    branches: Sequence[Branch], recorded: Collection[str], with_moment: Collection[str], latest: str
) -> str:
    """Return the id of the timeline to use, or an empty text if the operator has to choose.

    Args:
        recorded: the timelines of the listed directories.
        with_moment: those that have the requested moment, if there is one.
        latest: the timeline that has clearly superseded all others, or an empty text.
    """
    candidates = [branch.id for branch in worth_restoring(branches)]
    candidates = [name for name in candidates if name in with_moment] or candidates
    if own := [name for name in candidates if name in recorded]:
        return own[-1]
    if len(candidates) == 1:
        return candidates[0]
    return latest if latest in candidates else ""


def worth_restoring(branches: Sequence[Branch]) -> Sequence[Branch]:
    return [branch for branch in branches if not branch.is_blank] or branches


def rivals(chosen: str, branches: Sequence[Branch]) -> Iterator[Rival]:
    """Yield the timelines whose writes must not be given up without the operator's choice.

    A restore says what it gives up, and changes the cluster id. `--force-new-cluster` does neither. So these
    are the descendants, and the ancestors with the same cluster id with their other descendants.

    A cluster from a snapshot or from empty volumes records no parent. A later one that began with keys may
    come from a restore, which can lower the revision. Otherwise revisions stand in for that link.
    """
    by_id = {branch.id: branch for branch in branches}
    family = {chosen}
    child = by_id[chosen]
    while (parent := by_id.get(child.parent)) and parent.id not in family:
        if parent.cluster_id != child.cluster_id:
            break
        yield Rival(parent.id, child.parent_index)
        family.add(parent.id)
        child = parent
    while children := sorted({branch.id for branch in branches if branch.parent in family} - family):
        yield from map(Rival, children)
        family.update(children)
    position = branches.index(by_id[chosen])
    for later in branches[position + 1 :]:
        is_restored = bool(later.parent) or later.revisions[0] > 1
        if later.id not in family and (is_restored or later.revisions[1] > by_id[chosen].revisions[1]):
            yield Rival(later.id)
    for earlier in branches[:position]:
        if earlier.id not in family and not child.parent and earlier.revisions[1] > child.revisions[0]:
            yield Rival(earlier.id)
