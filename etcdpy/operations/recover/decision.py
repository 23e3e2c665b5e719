"""Chooses the source of a recovery. All functions are pure.

The sources (data directories, backup archives and snapshots) each end at another point, and a wrong choice
loses writes that clients saw succeed. A source *covers* another if it provably has every write of the other
that may have been acknowledged. The choice must cover all other logs, directly or through a third one. If no
source does, the operator has to choose.

A later term alone proves nothing. An entry that a leader has replaced on one member can still be committed by
the next leader (figure 8 of the Raft paper). Only a committed entry supersedes another.

A *forced* member is one that was started with `--force-new-cluster`. It has removed its peers and committed
entries without a quorum, so Raft's guarantees do not hold between its log and theirs.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import permutations

from etcdpy.operations.fencing.rule import is_read
from etcdpy.operations.recover.facts import SourceKind
lazy from etcdpy.operations.fencing.records import Record
lazy from etcdpy.operations.recover.facts import Facts, Fingerprint


class Code(StrEnum):
    """Why a source is chosen, or why none is."""

    ONLY_SOURCE = "only-source"
    NEWEST = "newest"
    REQUESTED = "requested"
    FOREIGN = "foreign"
    UNRELATED = "unrelated"
    CONFLICT = "conflict"
    NO_OVERLAP = "no-overlap"
    DISAGREEMENT = "disagreement"
    DAMAGED = "damaged"
    SALVAGE = "salvage"
    OTHER_WRITES = "other-writes"
    SNAPSHOT = "snapshot"
    TIMELINE = "timeline"
    REJECTED = "rejected"


@dataclass(frozen=True, slots=True)
class Decision:
    """The choice. Sources are given by name.

    Attributes:
        chosen: None if the operator has to choose.
        base: an intact source that replaces the damaged database or base of the chosen one.
        shared_index: the chosen log continues `base` after this index.
        recommended: what operators usually choose in this case.
    """

    code: Code
    reason: str
    chosen: str | None = None
    base: str | None = None
    shared_index: int = 0
    recommended: str | None = None


@dataclass(frozen=True, slots=True)
class _Pair:
    """The comparison of two logs.

    Attributes:
        shared: they are equal up to this index; 0 if they have no entry in common.
        difference: the first index at which they are known to differ, or 0.
    """

    own: Facts
    other: Facts
    # Whether they provably come from one bootstrap or restore. Clusters with the same flags have the same ids
    # and first entries, so this needs a shared history id, timeline or request.
    is_related: bool
    shared: int
    difference: int


def decide(sources: Sequence[Facts]) -> Decision:
    """Choose among sources with distinct names. Of equally good directories, the first is chosen."""
    for source in sources:
        if source.has_disagreement:
            reason = f"{source.name} has recorded that its data differs from another member's"
            return Decision(Code.DISAGREEMENT, f"{reason}, so the logs do not show which data is right")
    used = [source for source in sources if not source.is_unused or source.damage] or sources[:1]
    if len(used) == 1:
        reason = "it is the only source" if len(sources) == 1 else "no other source has data"
        return Decision(Code.ONLY_SOURCE, reason, used[0].name)
    logs = [source for source in used if source.kind is not SourceKind.SNAPSHOT]
    if not logs:
        reason = "snapshots have no log, so nothing shows that one continues another"
        return Decision(Code.SNAPSHOT, reason, recommended=_recommend(_highest(used), used))
    pairs = [_compare(own, other) for own, other in permutations(logs, 2)]
    if refusal := next(filter(None, map(_contradiction, pairs)), None):
        with_keys = [source.name for source in used if source.revision is None or source.revision_max > 1]
        return replace(refusal, recommended=with_keys[0]) if len(with_keys) == 1 else refusal
    beaten = {pair.own.name for pair in pairs if _is_beaten(pair)}
    ranked = sorted(
        logs, key=lambda log: (log.name not in beaten, *_rank(log), not log.is_described), reverse=True
    )
    complete = [
        source for source in ranked if source.name not in beaten and len(_covered(source, pairs)) == len(logs)
    ]
    if not complete:
        return _explain(ranked[0], pairs)
    if intact := [source for source in complete if not source.damage]:
        return _confirm(intact[0], used)
    for damaged in complete:
        if bases := [(base, index) for base in used if (index := _continuation(base, damaged))]:
            return _confirm(damaged, used, *max(bases, key=lambda found: found[1]))
    name = complete[0].name
    reason = f"{name} has the newest log but is damaged, so another source may have keys that it has lost"
    recommended = _recommend(complete[0], used) if complete[0].kind is SourceKind.DIRECTORY else None
    return Decision(Code.DAMAGED, reason, recommended=recommended)


def are_related(own: Facts, other: Facts) -> bool:
    """Return whether two sources provably come from one bootstrap or restore."""
    return _compare(own, other).is_related


def is_superseded(old: Facts, recovered: Facts, record: Record) -> bool:
    """Return whether an earlier recovery has kept all that `old` has, which makes `old` redundant.

    `recovered` is the result of that recovery, and `record` is what it has noted there.
    """
    kept = [log for log in record.kept_logs if log.history.cluster_id == old.cluster_id]
    is_known = not old.is_end_unknown and old.revision is not None and old.revision <= record.revision
    return bool(kept) and is_known and is_read(old.tail, kept) and not recovered.damage


def belong_together(own: Facts, other: Facts) -> bool:
    """Return whether there is evidence that two sources come from one cluster.

    Logs can be compared entry by entry, but a snapshot has no cluster id and no log. So it needs weaker
    evidence: the two sources share a member, and the one with the higher revision is not behind in the log.
    """
    if SourceKind.SNAPSHOT not in (own.kind, other.kind):
        return are_related(own, other)
    if (own.members | {own.member_id}).isdisjoint((other.members | {other.member_id}) - {0}):
        return False
    behind, ahead = sorted((own, other), key=lambda source: source.revision or 0)
    return (behind.revision or 0) == (ahead.revision or 0) or behind.committed <= ahead.last_index


def shared_index(own: Facts, other: Facts) -> int:
    """Return the index up to which two logs are equal, or 0 if they have no entry in common."""
    return _compare(own, other).shared


def covers(own: Facts, other: Facts) -> bool:
    return not other.is_end_unknown and _covers(_compare(own, other))


def last_shared_request(own: Facts, other: Facts) -> int:
    """Return an index up to which two logs are certainly equal, or 0."""
    common = (index for index in own.entries.keys() & other.entries.keys() if own.entries[index].is_request)
    return max(
        (index for index in common if is_same_entry(own.entries[index], other.entries[index])), default=0
    )


def _continuation(base: Facts, damaged: Facts) -> int:
    """Return the index after which the log of a damaged source continues an intact one, or 0."""
    if base.damage or base.is_described or not damaged.unbroken_from:
        return 0
    if base.kind is SourceKind.SNAPSHOT:
        index = base.committed if damaged.name in base.continued_by else 0
    else:
        pair = _compare(damaged, base)
        index = pair.shared if pair.is_related else 0
    return index if max(base.committed, damaged.unbroken_from - 1) <= index else 0


def _confirm(best: Facts, sources: Sequence[Facts], base: Facts | None = None, index: int = 0) -> Decision:
    """Choose the source that covers all logs, unless another one may still have more data."""
    revision_max = best.revision_max
    if base is not None and best.revision is None:
        revision_max = base.revision_max + best.writes_after(index)
    other = _highest(sources)
    if other.revision is not None and other.revision > revision_max:
        return Decision(
            Code.SNAPSHOT if other.kind is SourceKind.SNAPSHOT else Code.OTHER_WRITES,
            f"{other.name} has a higher revision than {best.name}, which has the newest log. "
            "It has later writes, or is from another cluster",
            recommended=_recommend(other, sources),
        )
    stored_revision = best.revision or (0 if base is None else base.revision or 0)
    for snapshot in sources:
        if snapshot.kind is SourceKind.SNAPSHOT and _diverges(snapshot, best, stored_revision):
            reason = (
                f"{snapshot.name} has committed entries that {best.name}, which has the newest log, lacks"
            )
            return Decision(Code.SNAPSHOT, reason)
    reason = "no other log has an acknowledged write that it lacks"
    if any(source.kind is SourceKind.SNAPSHOT for source in sources):
        reason += ", and no snapshot is known to have a higher revision"
    if base is None:
        return Decision(Code.NEWEST, reason, best.name)
    reason += f". It is damaged, so its log after index {index} is applied to {base.name}"
    return Decision(Code.NEWEST, reason, best.name, base.name, index)


def _diverges(snapshot: Facts, log: Facts, stored_revision: int) -> bool:
    """Return whether a directory's log contradicts a snapshot, although its revision may be as high.

    Equal revisions do not prove equal writes. A deposed leader can reach the snapshot's revision with entries
    that were never committed, and a forced member with its own. Choosing that directory would lose the
    snapshot's writes.
    """
    if log.member_id not in snapshot.members or not snapshot.entries:
        return False
    index = snapshot.committed
    is_forced = any(entry.is_forced for earlier, entry in log.entries.items() if earlier <= index)
    if is_forced and not snapshot.members <= log.members:
        return True
    if index in log.entries:
        return log.entries[index].term != snapshot.last_term
    return index > log.last_index and snapshot.revision_max > stored_revision


def _recommend(best: Facts, sources: Sequence[Facts]) -> str | None:
    """Return a source's name if each other one belongs to its cluster, as it or a third source shows."""
    linked = [best]
    for source in linked:
        linked += [other for other in sources if other not in linked and belong_together(source, other)]
    return best.name if len(linked) == len(sources) else None


def _highest(sources: Sequence[Facts]) -> Facts:
    return max(sources, key=lambda source: source.revision or 0)


def _rank(source: Facts) -> tuple[int, int, bool]:
    # On a tie, prefer a directory. It is checked for damage before it is chosen, whereas damage in an archive
    # may appear only during its restore.
    return source.last_term, source.last_index, source.kind is SourceKind.DIRECTORY


def _compare(own: Facts, other: Facts) -> _Pair:
    is_related = bool(own.history_id) and own.history_id == other.history_id
    # A request that both logs contain normally shows that they are related. But the description of a remote
    # directory has the contents of only its last entries, which a lagging archive may lack. So it also counts
    # if the described member has uploaded to the archive's timeline.
    is_related |= any(
        first.archived_in == second.timeline != "" for first, second in ((own, other), (other, own))
    )
    # In Raft, entries with the same index and term are equal. After `--force-new-cluster`, however, both
    # sides use the same terms and indexes for different entries. The sign of that is a directory that no
    # longer lists the other's member.
    trusts_terms = not (_excludes(own, other) or _excludes(other, own))
    shared = 0
    for index in sorted(own.entries.keys() & other.entries.keys()):
        first = own.entries[index]
        second = other.entries[index]
        is_equal = is_same_entry(first, second)
        if is_equal is False:
            return _Pair(own, other, is_related, shared, index)
        is_related |= bool(is_equal) and (first.is_request or second.is_request)
        if is_equal or trusts_terms:
            shared = index
    following = own.entries.get(other.last_index + 1)
    if trusts_terms and following is not None and following.term == other.last_term:
        # Even without a common index, our log continues the other if its next entry has the other's last
        # term. One leader has then written both entries.
        shared = other.last_index
    return _Pair(own, other, is_related, shared, 0)


def is_same_entry(first: Fingerprint, second: Fingerprint) -> bool | None:
    """Return whether two entries with one index are equal, or None if only their terms are known to be."""
    if first.term != second.term:
        return False
    if first.content and second.content:
        return first.content == second.content
    return first.anchor == second.anchor if first.anchor and second.anchor else None


def _excludes(own: Facts, other: Facts) -> bool:
    """Return whether both are directories, and the first does not list the member of the second."""
    return own.kind is other.kind is SourceKind.DIRECTORY and other.member_id not in own.members


def _contradiction(pair: _Pair) -> Decision | None:
    """Return why two sources rule out every choice, if they do."""
    own = pair.own
    other = pair.other
    names = f"{own.name} and {other.name}"
    for label, first, second in (
        ("cluster", own.cluster_id, other.cluster_id),
        ("history", own.history_id, other.history_id),
    ):
        if first and second and first != second:
            return Decision(
                Code.FOREIGN,
                f"{names} are from different clusters, or from before and after a restore: their {label} ids "
                f"are {first:x} and {second:x}. If your clients have used both, keep both and pass --choose, "
                "so that the new revision is above theirs. Otherwise leave out the wrong one",
            )
    if own.is_end_unknown:
        return Decision(Code.DAMAGED, f"{own.name} is too damaged to tell which writes it has")
    if 0 < pair.difference <= min(own.committed, other.committed):
        cause = (
            "--force-new-cluster causes that" if pair.is_related else "They may be from different clusters"
        )
        reason = f"{names} have different committed entries at index {pair.difference}. {cause}"
        return Decision(Code.CONFLICT, reason)
    return None


def _is_beaten(pair: _Pair) -> bool:
    """Return whether the logs differ, and Raft would keep the other one."""
    own = pair.own
    other = pair.other
    if pair.difference <= own.committed:
        return False
    return pair.difference <= other.committed or _rank(own) < _rank(other)


def _covered(source: Facts, pairs: Sequence[_Pair]) -> set[str]:
    """Return the names of a source and of all that it covers."""
    links = [(pair.own.name, pair.other.name) for pair in pairs if _covers(pair)]
    names = {source.name}
    while more := {other for own, other in links if own in names} - names:
        names |= more
    return names


def _covers(pair: _Pair) -> bool:
    if not (pair.is_related and pair.shared):
        return False
    return not pair.other.writes_after(pair.shared) or _supersedes(pair)


def _supersedes(pair: _Pair) -> bool:
    """Return whether a quorum has committed an entry in place of the rest of the other log."""
    own = pair.own
    other = pair.other
    index = pair.difference
    if not other.committed <= pair.shared < index <= own.committed:
        return False
    # An entry that a quorum has committed proves that the other log's entry was never acknowledged. But
    # `--force-new-cluster` commits without a quorum, so any sign of it voids the proof.
    return not (
        _excludes(own, other)
        or own.entries[index].term == other.entries[index].term
        or any(fingerprint.is_forced for later, fingerprint in own.entries.items() if later > pair.shared)
    )


def _explain(best: Facts, pairs: Sequence[_Pair]) -> Decision:
    """Return why the source with the highest rank cannot be chosen."""
    covered = _covered(best, pairs)
    own_pairs = [pair for pair in pairs if pair.own is best]
    pair = next(
        other_pair
        for other_pair in own_pairs
        if other_pair.other.name not in covered or _is_beaten(other_pair)
    )
    other = pair.other
    names = f"{best.name} and {pair.other.name}"
    if not pair.is_related:
        reason = f"{names} share no history id and no request, so they may be from different clusters"
        return Decision(Code.UNRELATED, reason)
    # Forcing raises the term without a quorum, so a forced member looks newer than it is.
    is_forced = _excludes(best, other) or any(entry.is_forced for entry in best.entries.values())
    recommended = None if is_forced else best.name
    if not pair.difference or not pair.shared:
        reason = f"the logs of {names} do not overlap. {best.name} looks newer, but that cannot be proved"
        return Decision(Code.NO_OVERLAP, reason, recommended=recommended)
    # The log with the later term need not be the better one: the other log's writes may have been
    # acknowledged. So recommend the other log, but only if choosing it gives up no write.
    gives_up_nothing = len(pairs) == 2 and not (best.writes_after(pair.shared) or other.damage)
    return Decision(
        Code.OTHER_WRITES,
        f"{best.name} has the newest log, but lacks the writes of {other.name} after index {pair.shared}, "
        "which may have been acknowledged",
        recommended=other.name if gives_up_nothing else None,
    )
