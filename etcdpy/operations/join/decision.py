"""Chooses the next step for a member without data, as a pure function of the survey results.

The state of a join is this member's entry in the cluster's member list, found by its peer URLs:

    state       entry                step     next state  evidence required
    no cluster  no list is reported  Found    voter       all other founders report that they have no history
    absent      none                 Add      unstarted   a free learner slot, the size of the database
    lost        has client URLs      Remove   absent      as for Add; all other voters are healthy and dial us
    unstarted   has no client URLs   Adopt    learner     the healthy voters dial us
    unstarted   ... and is a voter   Adopt    voter       all other voters are healthy and dial us
    learner     a running learner    promote  voter       the leader accepts the request (`joiner.promote`)

A read replica never bootstraps, and skips the last step unless it replaces a voter (`lost_vote`).

If the evidence is missing, the step is Wait. If the settings conflict with the cluster, the step is Refuse.

A missing response never justifies a step: the silent member may be running, and may hold the only copy of the
data. Three steps can do harm, and each requires evidence:

- Bootstrapping. The initial members ("founders") derive their ids from the flags, so a founder that lost its
  data would return under its old id without its vote and its log. All other founders must report that they
  have no history.
- Removing the old member. All other voters must be healthy, and each must be dialling this process to reach
  the old member. A voter does that only if it has no connection to the old member and the old URL leads here.
- Adopting the id of an unstarted voter. That voter may have voted before it published its URLs. This is
  harmless if all other voters follow a leader and have applied all committed entries. It is also harmless if
  there is only one other voter, because every decision then needs that voter.

A member that would harm the cluster is rejected before any change is made. A member whose quota is too small
would raise NOSPACE for the whole cluster, and an unreachable learner would block later joins.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from etcdpy.foundation.advice import SEE_RECOVERY
from etcdpy.operations.join.addresses import find_flaw, means_own_machine
from etcdpy.state.cluster.bootstrap import Cluster
from etcdpy.state.cluster.founding import FoundingReport, Stage
from etcdpy.state.cluster.urls import Url
lazy from etcdpy.state.cluster import MemberRecord

# The quota must exceed the database size by this margin, because writes continue during the join and etcd
# counts pages differently.
QUOTA_MARGIN_PERCENT = 10


@dataclass(frozen=True, slots=True)
class Applicant:
    """A member that wants to join a cluster, as its flags describe it.

    Attributes:
        founding: the cluster that it may bootstrap.
        quota_bytes: negative for no quota.
        cluster_id: if set, it joins only this cluster, or one that a recovery has made from it.
    """

    name: str
    peer_urls: tuple[str, ...]
    learners_max: int = 1
    founding: Cluster | None = None
    client_urls: tuple[str, ...] = ()
    quota_bytes: int = -1
    is_replica: bool = False
    cluster_id: int = 0


@dataclass(frozen=True, slots=True)
class MemberList:
    """The member list as reported by one member, sorted by id."""

    cluster_id: int
    members: tuple[MemberRecord, ...]


@dataclass(frozen=True, slots=True)
class DiskUse:
    """A member's database size and quota. The quota is negative if unlimited, and 0 if not reported."""

    size_bytes: int
    quota_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Dial:
    """A member's attempt to open a raft stream to the member `target` at our peer port."""

    cluster_id: int
    caller: int
    target: int


@dataclass(frozen=True, slots=True)
class Seen:
    """The results of one survey.

    Attributes:
        reports: the responses of the other founders and voters on their peer ports, by member id.
        views: the member lists from the `--join` URLs and from peer ports. They may be stale.
        answering: the ids of the members whose client ports have sent a member list.
        confirmed: the member lists of the voters that have just served a linearizable read, by member id.
        dials: the dials received in the last few seconds.
        earlier_call: a dial, received at any time, from a member that is not a founder.
        has_listened: whether the peer port has been open long enough for running members to dial it.
        foreign_urls: the `--join` URLs that belong neither to a founder nor to another member without data.
        occupied_url: a URL of this member, or of the member to replace, at which another process responds.
        failure: why `--join` URLs returned no member list.
        is_denied: whether that failure is a rejection of our credentials.
        space: the sizes and quotas of the members that reported them.
        remote_url: a peer URL of a voter on another machine.
        learner_limits: the `--max-learners` of the other members that report it, by member id.
    """

    reports: Mapping[int, FoundingReport] = field(default_factory=dict)
    views: tuple[MemberList, ...] = ()
    answering: frozenset[int] = frozenset()
    confirmed: Mapping[int, MemberList] = field(default_factory=dict)
    dials: frozenset[Dial] = frozenset()
    earlier_call: Dial | None = None
    has_listened: bool = True
    foreign_urls: tuple[str, ...] = ()
    occupied_url: str = ""
    failure: str = ""
    is_denied: bool = False
    space: tuple[DiskUse, ...] = ()
    remote_url: str = ""
    learner_limits: Mapping[int, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Found:
    """Bootstrap `cluster` as one of its initial members."""

    cluster: Cluster


@dataclass(frozen=True, slots=True)
class Adopt:
    """Start with an empty log as `cluster.local`, a member that was added but has never started."""

    cluster: Cluster


@dataclass(frozen=True, slots=True)
class Add:
    """Add a learner with our peer URLs."""

    view: MemberList


@dataclass(frozen=True, slots=True)
class Remove:
    """Remove the member that has lost its data."""

    view: MemberList
    member: MemberRecord


@dataclass(frozen=True, slots=True)
class Wait:
    """Change nothing, and repeat the survey."""

    reason: str


@dataclass(frozen=True, slots=True)
class Refuse:
    """Exit with an error, because the settings conflict with the cluster."""

    reason: str


Step = Found | Adopt | Add | Remove | Wait | Refuse


def decide(applicant: Applicant, seen: Seen) -> Step:
    """Return the next step."""
    views = {*seen.views, *seen.confirmed.values()}
    if not views:
        return _without_cluster(applicant, seen)
    cluster_ids = sorted({view.cluster_id for view in views})
    if len(cluster_ids) > 1:
        listed = " and ".join(f"{cluster_id:x}" for cluster_id in cluster_ids)
        reason = f"--join and --initial-cluster lead to different clusters: {listed}"
        # One of them may have replaced the other. Only its voters can tell, and they may be slow to answer.
        serving_ids = {view.cluster_id for view in seen.confirmed.values()}
        return Refuse(reason) if len(serving_ids) > 1 else Wait(reason)
    view, *differing = set(seen.confirmed.values()) or views
    if differing:
        return Wait("the members report different lists of members")
    own = next((member for member in view.members if set(member.peer_urls) == set(applicant.peer_urls)), None)
    conflict = _find_conflict(applicant, view, own)
    if not seen.confirmed and (conflict or not _is_second_voter(view, own)):
        return Wait(_explain_silence(seen, view))
    if conflict:
        return Refuse(conflict)
    if seen.occupied_url:
        return Wait(f"another process answers at {seen.occupied_url}; a running member is not replaced")
    if refusal := check_quota(applicant, seen.space):
        return refusal
    if own is None:
        return _add(applicant, seen, view)
    if own.client_urls:
        return _replace(applicant, seen, view, own)
    return _adopt(applicant, seen, view, own)


def has_smaller_quota(applicant: Applicant, space: Iterable[DiskUse]) -> bool:
    """Return whether a member reports a larger quota than ours."""
    own = applicant.quota_bytes
    return own >= 0 and any(usage.quota_bytes < 0 or usage.quota_bytes > own for usage in space)


def describe_raising(applicant: Applicant, learners: int) -> str:
    """Return how to make a place for the applicant beside this number of learners."""
    needed = max(applicant.learners_max, learners + 1)
    advice = f"restart this member and all others with --max-learners={needed}"
    more = " or more: one for each replica, and one so that a voter can replace itself"
    return advice + more if applicant.is_replica else advice


def _explain_silence(seen: Seen, view: MemberList) -> str:
    """Return why no voter has confirmed the member list."""
    voters = _other_voters(view, None)
    running = [voter for voter in voters if voter.id in seen.answering]
    if running and not any(voter.id in seen.reports for voter in voters):
        return (
            f"the client ports of {_names(running)} answer, but their peer ports refuse this member or "
            "cannot be reached. Check the firewall and this member's peer certificate, which the "
            "--peer-cert-allowed-cn or --peer-cert-allowed-hostname of each member must allow"
        )
    return (
        f"cluster {view.cluster_id:x} has no quorum, or its peer ports cannot be reached from here. "
        f"{SEE_RECOVERY} if half of its voters or more have lost their data"
    )


def _without_cluster(applicant: Applicant, seen: Seen) -> Step:
    if seen.is_denied:
        return Refuse(seen.failure)
    if applicant.cluster_id:
        return Wait(
            f"cluster {applicant.cluster_id:x} does not answer at the URLs of --join. To join another one, "
            f"stop this member, and run `etcdpyutl recover --set-aside` on its data directory. {seen.failure}"
        )
    if applicant.founding is None:
        rule = ", and --learner-serves-clients never founds a cluster" if applicant.is_replica else ""
        return Wait(f"no member answers at the URLs of --join{rule}: {seen.failure}")
    obstacle = _find_founding_obstacle(applicant.founding, seen)
    return (
        Wait(f"no cluster answers, and none is founded: {obstacle}")
        if obstacle
        else Found(applicant.founding)
    )


def _find_founding_obstacle(cluster: Cluster, seen: Seen) -> str:
    """Return why the cluster must not be bootstrapped now, or "" if it may be."""
    if silent := [member for member in cluster.others if member.id not in seen.reports]:
        return f"no answer from {_names(silent)}"
    for member in cluster.others:
        report = seen.reports[member.id]
        if report.stage is Stage.USED:
            return f"{_names([member])} belongs to an earlier cluster"
        if (report.cluster_id, report.member_id) != (cluster.id, member.id):
            return f"{_names([member])} has another --name, --initial-cluster or --initial-cluster-token"
    if seen.occupied_url:
        return f"another process answers at {seen.occupied_url}"
    if seen.foreign_urls:
        return (
            f"--join has {', '.join(seen.foreign_urls)}, which is no client URL of a member in "
            "--initial-cluster or of one that waits to join, and may belong to a member with data"
        )
    if (call := seen.earlier_call) is not None:
        return (
            f"member {call.caller:x} of the earlier cluster {call.cluster_id:x} has called this member and "
            "may have the data. If that is lost or not wanted, stop that member and restart this one"
        )
    if called := [member for member in cluster.others if seen.reports[member.id].was_called]:
        return f"a member of an earlier cluster has called {_names(called)}"
    return "" if seen.has_listened else "members of an earlier cluster may still call"


def _find_conflict(applicant: Applicant, view: MemberList, own: MemberRecord | None) -> str:
    """Return an error message if a member has our name or our peer URLs but not both; otherwise ""."""
    for member in view.members:
        urls = ",".join(member.peer_urls)
        if member is own:
            if member.name not in ("", applicant.name):
                return (
                    f'member {member.id:x} has the peer URL {urls}, but the name "{member.name}", not '
                    f'"{applicant.name}": use its name to replace it, or another peer URL to join beside it'
                )
        elif member.name == applicant.name:
            return (
                f'member {member.id:x} has the name "{member.name}", but the peer URL {urls}, not '
                f"{','.join(applicant.peer_urls)}: use another name, or remove that member"
            )
        elif not set(member.peer_urls).isdisjoint(applicant.peer_urls):
            return (
                f"member {member.id:x} has the peer URLs {urls}, which are only in part those of "
                f"this member, {','.join(applicant.peer_urls)}"
            )
    return ""


def check_quota(applicant: Applicant, space: tuple[DiskUse, ...]) -> Refuse | None:
    """Reject a quota that is too small for the data, unless it is already the largest in the cluster.

    Free pages count towards the size, because a member that replays the log instead of receiving a snapshot
    grows just as large.
    """
    size_bytes = max((usage.size_bytes for usage in space), default=0)
    needed_bytes = size_bytes * (100 + QUOTA_MARGIN_PERCENT) // 100
    is_known = any(usage.quota_bytes for usage in space)
    if not 0 <= applicant.quota_bytes < needed_bytes or (
        is_known and not has_smaller_quota(applicant, space)
    ):
        return None
    return Refuse(
        f"the quota of this member, {applicant.quota_bytes} bytes, is too small for the database of "
        f"{size_bytes} bytes, and its NOSPACE alarm would stop all writes: set --quota-backend-bytes as on "
        f"the other members, and to at least {needed_bytes}, or compact and defragment them first"
    )


def _check_peer_urls(applicant: Applicant, seen: Seen) -> Refuse | None:
    for url in map(Url.parse, applicant.peer_urls):
        flaw = find_flaw(url)
        if not flaw and seen.remote_url and means_own_machine(url):
            flaw = f"it does not lead to this machine from the member at {seen.remote_url}"
        if flaw:
            return Refuse(
                f"this member would advertise the peer URL {url}, but {flaw}: set "
                "--initial-advertise-peer-urls and --listen-peer-urls to an address that all members reach"
            )
    return None


def _is_second_voter(view: MemberList, own: MemberRecord | None) -> bool:
    """Return whether we are the unstarted voter in a cluster of two, which has no quorum until we start."""
    if own is None or own.is_learner or own.client_urls:
        return False
    return len(_other_voters(view, own)) == 1


def _add(applicant: Applicant, seen: Seen, view: MemberList) -> Step:
    return (
        _check_peer_urls(applicant, seen)
        or _wait_for_place(applicant, seen, view, None)
        or _wait_for_size(applicant, seen)
        or Add(view)
    )


def _replace(applicant: Applicant, seen: Seen, view: MemberList, old: MemberRecord) -> Step:
    voters = _other_voters(view, old)
    return (
        _check_peer_urls(applicant, seen)  # check first, so that adding cannot fail after the removal
        or _wait_for_health(seen, voters)
        or _wait_for_dials(seen, view, old, voters)
        or _wait_for_place(applicant, seen, view, old)
        or _wait_for_size(applicant, seen)
        or Remove(view, old)
    )


def _adopt(applicant: Applicant, seen: Seen, view: MemberList, own: MemberRecord) -> Step:
    voters = _other_voters(view, own)
    if own.is_learner:
        voters = [voter for voter in voters if voter.id in seen.confirmed]
    elif not _is_second_voter(view, own):
        # Ignore empty, unstarted founders, so that two that missed the bootstrap do not block each other.
        voters = [voter for voter in voters if voter.client_urls or not _is_empty(seen, voter)]
        if waiting := _wait_for_health(seen, voters):
            return waiting
    cluster = Cluster(view.cluster_id, view.members, replace(own, name=applicant.name))
    return _wait_for_dials(seen, view, own, voters) or Adopt(cluster)


def _wait_for_health(seen: Seen, voters: Iterable[MemberRecord]) -> Wait | None:
    unhealthy = [voter for voter in voters if voter.id not in seen.confirmed]
    return Wait(f"all other voters must be healthy; waiting for {_names(unhealthy)}") if unhealthy else None


def _wait_for_dials(
    seen: Seen, view: MemberList, own: MemberRecord, voters: Iterable[MemberRecord]
) -> Wait | None:
    missing = [voter for voter in voters if Dial(view.cluster_id, voter.id, own.id) not in seen.dials]
    if not missing:
        return None
    return Wait(
        f"no call from {_names(missing)} has arrived here: member {own.id:x} may be running elsewhere, or "
        f"{','.join(own.peer_urls)} does not lead to this process"
    )


def _wait_for_place(
    applicant: Applicant, seen: Seen, view: MemberList, old: MemberRecord | None
) -> Wait | None:
    """Wait until every member would accept one more learner. One that refuses it would keep another list."""
    learners = [member for member in view.members if member.is_learner and member is not old]
    limits = {peer: seen.learner_limits[peer.id] for peer in view.members if peer.id in seen.learner_limits}
    lowest = min([applicant.learners_max, *limits.values()])
    if len(learners) < lowest:
        # Replicas are often started together. Each then sees a free place, but all of them stay.
        return _wait_for_equal_limits(limits) if applicant.is_replica and old is None else None
    full = [peer for peer, limit in limits.items() if limit == lowest < applicant.learners_max]
    place = f" at {_names(full)}" if full else ""
    reached = f"--max-learners={lowest} is reached{place}; learners: {_names(learners) or 'none'}"
    raising = describe_raising(applicant, len(learners))
    if not learners:
        return Wait(f"{reached}. To continue, {raising}")
    removals = " or ".join(f"`etcdpyctl member remove {learner.id:x}`" for learner in learners)
    return Wait(
        f"{reached}. A learner that is joining frees its place soon, but a read replica or a backup learner "
        f"never does: remove it with {removals}, or {raising}"
    )


def _wait_for_equal_limits(limits: Mapping[MemberRecord, int]) -> Wait | None:
    highest = max(limits.values(), default=0)
    lower = [peer for peer, limit in limits.items() if limit < highest]
    advice = f"restart {_names(lower)} with --max-learners={highest}"
    return Wait(f"the members have different limits of learners: {advice}") if lower else None


def _wait_for_size(applicant: Applicant, seen: Seen) -> Step | None:
    """Wait until the database size is known before adding or removing a member.

    Adopting an id skips this check, because a manually added member may lack the credentials to read the
    size.
    """
    if seen.space or applicant.quota_bytes < 0:
        return None
    if seen.is_denied:
        return Refuse(seen.failure)
    return Wait(f"no member reports the size of its database: {seen.failure or 'Status fails'}")


def _other_voters(view: MemberList, own: MemberRecord | None) -> list[MemberRecord]:
    return [member for member in view.members if not member.is_learner and member is not own]


def _is_empty(seen: Seen, member: MemberRecord) -> bool:
    return member.id in seen.reports and seen.reports[member.id].stage is Stage.EMPTY


def _names(members: Iterable[MemberRecord]) -> str:
    return ", ".join(
        sorted(
            f"{member.name or format(member.id, 'x')} ({','.join(member.peer_urls)})" for member in members
        )
    )
