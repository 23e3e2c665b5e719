"""The decisions about a member that starts after a recovery. All functions are pure.

`recover` builds a new cluster on the premise that the old quorum is gone for good. If the old members return
after all, two clusters serve the same clients. Stopping a running side could stop the one that has the
clients' writes, so these rules only *fence* a member that has had no leader since its start. A fenced
recovered member exits. A fenced old member neither campaigns nor votes. It keeps running, so that it can
follow a leader if its cluster turns out to be in use.

A recovery leaves a `Record` of what it has replaced. Clusters with the same flags have the same cluster id,
so only a *history*, which adds a unique id, identifies a cluster well enough for a fence.
"""

from collections.abc import Iterable, Mapping
from enum import Enum, auto

from etcdpy.operations.fencing.records import UNKNOWN_HISTORY, UNKNOWN_WRITE, MemberReport
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM
lazy from etcdpy.operations.fencing.records import ArchivedCluster, Exemptions, History, LogTail, Record


class Verdict(Enum):
    """What becomes of a start. A refused member may start again, but a fence outlasts a restart."""

    GO_ON = auto()
    REFUSE = auto()
    FENCE = auto()


def check_premise(cluster_id: int, record: Record, other: MemberReport) -> Verdict:
    """Decide about a recovered member that has found another one before its cluster's first election.

        the other member belongs to         has a leader, and at least      otherwise
                                            the recovered revision
        a replaced history                  FENCE                           REFUSE
        another recovery of that history    FENCE                           REFUSE
        a replaced cluster id               REFUSE                          REFUSE
        any other recovery of it            REFUSE                          REFUSE
        anything else                       GO_ON                           GO_ON

    A fence advises joining the other cluster, so that cluster must be the better one. Its revision matters,
    because the replaced data can be that of a cluster that has bootstrapped empty by mistake.

    A learner without a leader elects nobody. So it may keep running, if the recovery has kept all its writes.
    """
    if other.cluster_id == cluster_id or (is_stranded(other) and _is_kept(other, record)):
        return Verdict.GO_ON
    other_record = other.record.in_force if other.record else None
    histories = [other.history, *(other_record.histories if other_record else ())]
    if other.has_leader and (other.revision or 0) >= record.revision and any(map(record.names, histories)):
        return Verdict.FENCE
    is_rival = other.cluster_id in record.cluster_ids or _are_siblings(record, other_record)
    return Verdict.REFUSE if is_rival else Verdict.GO_ON


def find_grown_timeline(record: Record, revisions: Mapping[str, int]) -> str:
    """Return a backup timeline with a higher revision than the recovery has read, or "".

    Such a timeline shows that the old cluster has writes which the recovery lacks. That fences the recovered
    member.
    """
    return next((name for name, known in record.archived.items() if revisions.get(name, 0) > known), "")


def check_old_member(
    own: MemberReport, exemptions: Exemptions, peer: MemberReport, *, has_had_leader: bool
) -> Verdict:
    """Decide about a member that has found a recovered one at a peer URL.

    this member has had a leader since its start    GO_ON
    it is exempt from the peer's cluster            GO_ON
    the peer has no leader                          GO_ON
    its record names this history                   FENCE
    its snapshot is from this member's past         FENCE
    otherwise                                       GO_ON

    The member's writes do not matter. After the loss of a site, the recovery usually lacks the last ones.
    """
    if is_spared(exemptions, peer.cluster_id, has_had_leader=has_had_leader) or peer.record is None:
        return Verdict.GO_ON
    is_replaced = peer.record.names(own.history) or continues_snapshot(own, peer.record)
    return Verdict.FENCE if is_replaced and peer.has_leader else Verdict.GO_ON


def continues_snapshot(own: MemberReport, record: Record) -> bool:
    """Return whether a recovery has used a snapshot of this member's cluster, as far as that can be known.

    A snapshot names no history, and equal flags give equal member ids. But a cluster that was bootstrapped
    again has a shorter log, and one that was restored after the recovery has higher revisions.
    """
    return any(
        own.member_id in member_ids and own.last_index >= last_index and (own.revision or 0) < next_revision
        for member_ids, last_index, next_revision in record.in_force.snapshots
    )


def find_successors(history: History, archived: Iterable[ArchivedCluster]) -> list[ArchivedCluster]:
    """Return the clusters in the archive that have replaced this history."""
    return [cluster for cluster in archived if any(map(history.is_same, cluster.replaced))]


def is_spared(exemptions: Exemptions, cluster_id: int, *, has_had_leader: bool) -> bool:
    """Return whether a successor cannot fence a member, whether a peer shows it or the archive."""
    return has_had_leader or exemptions.cover([cluster_id])


def is_stranded(member: MemberReport) -> bool:
    """Return whether a member is a learner without a leader."""
    return member.is_learner and not member.has_leader


def choose_successor(own: MemberReport, exemptions: Exemptions, peers: Iterable[MemberReport]) -> int | None:
    """Return the id of the cluster for which a member with a replica's flags gives up its data, or None.

    A voter never does. A successor has all writes of a lagging voter, but the old quorum may need that one.
    """
    cluster_ids = {
        peer.cluster_id for peer in peers if peer.has_leader and not find_obstacle(own, exemptions, peer)
    }
    return cluster_ids.pop() if is_stranded(own) and len(cluster_ids) == 1 else None


def find_obstacle(own: MemberReport, exemptions: Exemptions, peer: MemberReport) -> str:
    """Return why a read replica must not follow a peer's cluster, or ""."""
    if peer.record is None or not peer.record.names(own.history):
        return "it may be a copy, because its recovery had only a snapshot, or --skip-peer-check"
    if exemptions.cover([peer.cluster_id]):
        return "this member's own cluster has served beside it, or --go-back has rejected it"
    return "" if _is_kept(own, peer.record) else "it may lack writes that this member has"


def may_succeed(history: History, peer: MemberReport) -> bool:
    """Return whether a peer's cluster could fence members of this history, and has had its first election.

    A member that confirms its own quorum after it has seen such a peer has *outlived* that cluster.
    """
    has_begun = peer.has_leader or bool(peer.history.history_id)
    record = peer.record if has_begun and peer.cluster_id != history.cluster_id else None
    return record is not None and (record.names(history) or bool(record.in_force.snapshots))


def outlived_by_peers(history: History, peers: Iterable[MemberReport]) -> set[int]:
    """Return the recovered clusters that other members of this history have outlived.

    A member that was down at that time, or has joined later, may be needed for the next quorum.
    """
    return {cluster_id for peer in peers if peer.history.is_same(history) for cluster_id in peer.outlived}


def replaces(record: Record | None, other: MemberReport) -> bool:
    """Return whether `other` may be a member of a cluster that the recovery has replaced.

    This compares only cluster ids or member ids, which an unrelated cluster can share. That is enough for a
    report, but not for a fence.
    """
    if record is None:
        return False
    is_in_snapshot = UNKNOWN_HISTORY in record.histories and other.member_id in record.member_ids
    return other.cluster_id in record.cluster_ids or is_in_snapshot


def are_rivals(own: MemberReport, other: MemberReport) -> bool:
    """Return whether one cluster replaces the other, or both replace a third. Such members report it."""
    if own.cluster_id == other.cluster_id:
        return False
    return (
        replaces(own.record, other) or replaces(other.record, own) or _are_siblings(own.record, other.record)
    )


def is_read(tail: LogTail, logs: Iterable[LogTail]) -> bool:
    """Return whether one of these logs provably has each write of `tail`."""
    # An entry that both logs know to be committed is the same in both, however far one of them lags.
    indexes = (_shared_index(tail, log, min(tail.committed, log.committed)) for log in logs)
    return not _writes_after(tail, max(indexes, default=0))


def count_unread(tail: LogTail, logs: Iterable[LogTail]) -> int:
    """Return at most how many writes of `tail` are in none of these logs, for a report.

    A member that has lagged for long may have uncommitted writes that precede the end of another log, so
    `is_read` can prove nothing about them. That is no cause for alarm. This function therefore assumes that
    a log of the same history has the writes up to its commit index, unless one of them may have been forced.
    """
    indexes = (_shared_index(tail, log, log.committed) for log in logs)
    # A bootstrap, a restore or a recovery has made the entries of the first term, and no client.
    return _writes_after(tail, max([tail.terms.get(BOOTSTRAP_TERM, 0), *indexes]))


def count_set_aside(tail: LogTail, source_logs: Iterable[LogTail], record: Record) -> int:
    """Return at most how many writes a recovered cluster lacks of the data that a member has set aside.

    Args:
        source_logs: if that data comes from a recovery that no client has used, the logs which that one has
            read. Its own log then has no write, but its database has theirs.
    """
    counts = [
        count_unread(log, record.logs) for log in source_logs if replaces(record, MemberReport(log.history))
    ]
    return count_unread(tail, record.logs) + max(counts, default=0)


def _is_kept(member: MemberReport, record: Record) -> bool:
    return member.tail is not None and is_read(member.tail, record.kept_logs)


def _are_siblings(first: Record | None, second: Record | None) -> bool:
    """Return whether two recoveries replace one cluster."""
    if first is None or second is None:
        return False
    has_snapshot = UNKNOWN_HISTORY in first.histories | second.histories
    return bool(
        first.cluster_ids & second.cluster_ids or (has_snapshot and first.member_ids & second.member_ids)
    )


def _writes_after(tail: LogTail, index: int) -> int:
    return max(tail.first_index - 1 - index, 0) + sum(later > index for later in tail.writes)


def _shares_members(tail: LogTail, log: LogTail) -> bool:
    """`--force-new-cluster` keeps only one member, and no id returns. So two common ones rule it out."""
    return (bool(tail.members) and tail.members == log.members) or len(tail.members & log.members) > 1


def _shared_index(tail: LogTail, log: LogTail, assumed_index: int) -> int:
    """Return an index up to which `log` has each write of `tail`."""
    # A request id is unique, so two logs that share one also share all earlier entries.
    shared = [
        index for index, write in tail.writes.items() if log.writes.get(index) == write != UNKNOWN_WRITE
    ]
    if shared:
        return max(shared)
    # A lagging log, or a snapshot, shares no request id with the other, so compare terms instead. One leader
    # has written all entries of a term, so two logs that have the term agree up to where it ends in the
    # shorter one. `--force-new-cluster` breaks that rule.
    if not (tail.history.is_same(log.history) and _shares_members(tail, log)):
        return 0
    ends = [min(index, log.terms.get(term, 0)) for term, index in tail.terms.items()]
    differing = [index for index in tail.writes if index >= log.first_index]
    return min([max([assumed_index, *ends]), *(index - 1 for index in differing)])
