"""Rules about individual members that are down, waiting, cut off or lagging, and about learners."""

from collections.abc import Iterator
from typing import Final

from etcdpy.operations.doctor.causes import FailureCause
from etcdpy.operations.doctor.report import Finding, Severity, Unchecked
from etcdpy.operations.doctor.rules.backup import is_backup_learner, is_read_replica
from etcdpy.operations.doctor.rules.damage import is_halted
from etcdpy.operations.doctor.rules.deployments import deployment_of
from etcdpy.operations.doctor.rules.disagreement import is_leader_disputed
from etcdpy.operations.doctor.rules.identity import refused_members
from etcdpy.operations.doctor.rules.links import PEER_NETWORK, is_isolated
from etcdpy.operations.doctor.rules.quorum import MemberState, entries_behind, find_quorum, state_of
from etcdpy.operations.doctor.rules.volumes import has_full_volume, quota_bytes
from etcdpy.state.cluster.urls import BadUrl, Url
lazy from etcdpy.operations.doctor.causes import Failure
lazy from etcdpy.operations.doctor.observations import Observations, SeenMember

_ALL_CHECKS: Final = "the data, volume, flags and version"
_START: Final = "Read the end of its log, and start it with its data directory."
# Remedies for a member that neither doctor nor its peers can reach, by the cause of the connection failure.
_DOWN_REMEDIES: Final = {
    FailureCause.CLOSED_PORT: _START,
    FailureCause.WRONG_URL: _START,
    FailureCause.UNKNOWN_NAME: f"{_START} The name of a stopped container or pod does not resolve. "
    "If it runs, its log says what it waits for.",
    FailureCause.NO_ROUTE: f"Check that its machine runs and can be reached. {_START}",
    FailureCause.NO_RESPONSE: "Read its log. If it has just started and waits for a quorum, leave it "
    "running. Otherwise it is frozen or overloaded, so restart it with its data directory.",
}


def check_members(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report each member that is down, waiting, cut off or lagging, or that cannot be examined."""
    refused = refused_members(seen)
    for member in seen.members:
        state = state_of(member, seen)
        contact = member.contact
        if member.id in refused or state is MemberState.STRAY or is_halted(member):
            continue  # the rules in `identity`, `damage` or `writes` report this member
        if _may_need_snapshot(member, state, seen) and is_leader_disputed(seen):
            yield _without_snapshot(member)
        elif state is MemberState.WAITING:
            yield _waiting(member, seen)
        elif contact is None:
            if not member.is_learner:
                yield _unstarted(member, seen)
        elif contact.failure is not None:
            without_connection = _down if state is MemberState.DOWN else _unreachable
            yield without_connection(member, contact.url, contact.failure, seen)
        elif state is MemberState.CUT_OFF:
            text = "responds to clients, but has no contact with the leader."
            remedy = f"Check {PEER_NETWORK}. Its log has the errors. Do not force a new cluster."
            yield _warning(member, "cut-off-member", text, remedy)
        elif state is MemberState.LAGS:
            behind = entries_behind(member, seen) or seen.committed_before - contact.applied_before
            remedy = "Wait if it has just started. Otherwise check its disk, CPU and network."
            yield _warning(member, "lagging-member", f"is {behind:,} entries behind.", remedy)
        elif state is MemberState.UNREACHABLE:
            remedy = "Pass its URL in --endpoints, and a user with the role root."
            yield _warning(member, "not-examined", f"was not examined: {contact.refusal}.", remedy)
        if contact is not None and contact.failure is None and contact.status is None:
            yield Unchecked("alarms, size, history and version", contact.refusal, member.label)


def check_join_logins(seen: Observations) -> Iterator[Finding]:
    """Report the members that could not replace themselves after the loss of their data."""
    deployment = deployment_of(seen)
    remedy = "Give it the current password, in ETCD_ROOT_PASSWORD or for --join, and restart it."
    for member in seen.members:
        if member.metrics is not None and member.metrics.is_join_login_refused:
            text = "lacks the current password, so it could not join again after losing its data."
            steps = remedy if deployment is None else deployment.how_to_set_password
            yield _warning(member, "join-login-refused", text, steps)


def _may_need_snapshot(member: SeenMember, state: MemberState, seen: Observations) -> bool:
    """Return whether a member is connected to its peers, but lags or does not serve clients yet."""
    if state is MemberState.LAGS:
        return True
    failure = member.contact.failure if member.contact else None
    is_closed = failure is not None and failure.cause in (
        FailureCause.CLOSED_PORT,
        FailureCause.NO_RESPONSE,
        FailureCause.NOT_ETCD,
    )
    is_starting = state is MemberState.WAITING or (state is MemberState.UNREACHABLE and is_closed)
    return is_starting and not is_isolated(member, seen)


def _without_snapshot(member: SeenMember) -> Finding:
    text = (
        "runs, but has not caught up. It probably needs a snapshot, which the leader withholds while its own "
        "data is in dispute."
    )
    remedy = (
        "Wait a minute if it has just started. Otherwise it cannot break the tie, because a snapshot would "
        "only copy one side. Stop it and keep its data, resolve different-data, and then start it again."
    )
    return _warning(member, "withheld-snapshot", text, remedy)


def _waiting(member: SeenMember, seen: Observations) -> Finding:
    if member.peer_answer is not None and member.peer_answer.is_empty:
        text = "runs without data, and waits to join."
        remedy = (
            "Do not start it again: its log says what it waits for. If its volume is only not mounted, stop "
            "it now and mount that, because joining removes the old member for good."
        )
    elif find_quorum(seen).is_confirmed is False:
        text = "runs, and serves clients only when it has joined and there is a quorum."
        remedy = "Leave it running, and bring the other members back. Its log says what it waits for."
    else:
        text = "runs, but serves no clients: it is starting, waits to join, or does not reach the leader."
        remedy = f"Leave it running: its log says what it waits for. If that lasts, check {PEER_NETWORK}."
    failure = member.contact.failure if member.contact else None
    cause = failure.cause if failure else ""
    return Finding(Severity.WARNING, "waiting-member", f"{member.label} {text}", remedy, (member.id,), cause)


def _unstarted(member: SeenMember, seen: Observations) -> Finding:
    # Without one of these flags, the member would bootstrap a cluster of its own.
    start = "Start it with that peer URL, and with --join or --initial-cluster-state=existing."
    if find_quorum(seen).is_confirmed:
        remedy = f"{start} If it is not needed, remove it for good: etcdpyctl member remove {member.id:x}"
    else:
        remedy = f"{start} Without a quorum it cannot be removed."
    text = f"was added at {','.join(member.peer_urls)} but has never started. It counts as a failed voter."
    return _warning(member, "unstarted-member", text, remedy)


def _down(member: SeenMember, url: str, failure: Failure, seen: Observations) -> Finding:
    # Without a quorum, the members that respond may be the ones that are cut off.
    is_certain = any(other.metrics for other in seen.members) and (
        find_quorum(seen).is_confirmed or failure.cause is FailureCause.CLOSED_PORT
    )
    doubt = "" if is_certain else ", or cannot be reached from here"
    text = f"{member.label} ({member.id:x}) is down{doubt}. {url}: {failure.text}."
    remedy = _DOWN_REMEDIES.get(failure.cause, f"No member is connected to it. {failure.remedy}")
    if not member.is_learner:
        remedy += " Stop no other member meanwhile."
    # A learner may be there to run the backup, and `--join` would promote it. So advise that only for voters.
    if find_quorum(seen).is_confirmed and not member.is_learner:
        remedy += (
            " Only if its data is lost, not just unmounted, start it with an empty directory and --join."
        )
    return Finding(Severity.WARNING, "dead-member", text, remedy, (member.id,), failure.cause)


def _unreachable(member: SeenMember, url: str, failure: Failure, seen: Observations) -> Finding | Unchecked:
    if failure.cause is FailureCause.UNKNOWN_NAME and _is_peer_host(url, member):
        reason = "only the members resolve the name, as in a network of containers; add the published address"
        return Unchecked(_ALL_CHECKS, f"{reason} to --endpoints", member.label)
    remedy = failure.remedy
    if failure.cause in (FailureCause.CLOSED_PORT, FailureCause.NO_ROUTE):
        remedy = "Wait if it has just started. Otherwise check its --advertise-client-urls and the firewall."
    remedy += " If it has another address from here, add that to --endpoints."
    text = f"{member.label} runs, but {url} fails: {failure.text}."
    return Finding(Severity.WARNING, "unreachable-member", text, remedy, (member.id,), failure.cause)


def _is_peer_host(url: str, member: SeenMember) -> bool:
    """Return whether a client URL has the same host as a peer URL, so that the peers can resolve it."""
    try:
        return Url.parse(url).host in {Url.parse(peer_url).host for peer_url in member.peer_urls}
    except BadUrl:
        return False


def describe_replicas(seen: Observations) -> Iterator[str]:
    """Yield notes on the read replicas, and on the limit of learners if they have reached it."""
    replicas = [member for member in seen.members if is_read_replica(member)]
    for member in replicas:
        yield f"{member.label} is a read replica. It serves clients, and does not count towards the quorum."
    limits = {member.metrics.flags.get("max-learners") for member in replicas if member.metrics}
    if str(learners := sum(member.is_learner for member in seen.members)) in limits:
        yield (
            f"--max-learners={learners} is reached, so no member can join or replace itself with --join. "
            "Raise it on all members."
        )


def check_learners(seen: Observations) -> Iterator[Finding]:
    """Report learners, which should be promoted. Read replicas and backup learners are exempt."""
    limits = {member.metrics.flags.get("max-learners", "1") for member in seen.members if member.metrics}
    for member in seen.members:
        if not member.is_learner or is_read_replica(member) or is_backup_learner(member, seen):
            continue
        if limits - {"1"} and member.contact is not None and member.status is None:
            continue  # probably a replica that is down or cut off, which catches up by itself
        state = state_of(member, seen)
        if not find_quorum(seen).is_confirmed:
            text = "is a learner."
            remedy = "Without a quorum it can be neither promoted nor removed."
        elif state is MemberState.WORKS and _can_vote(member, seen):
            text = "is a learner that has caught up, but does not vote."
            remedy = f"Promote it: etcdpyctl member promote {member.id:x}"
        else:
            what = {MemberState.UNSTARTED: "has never started", MemberState.UNREACHABLE: "was not examined"}
            text = f"is a learner that {what.get(state, 'has a problem')}."
            remedy = f"If it is no read replica, and not needed: etcdpyctl member remove {member.id:x}"
            # A learner whose status is unknown may be a read replica, which should not be promoted.
            if member.status is not None:
                remedy = f"Promote it only when it works and has caught up. {remedy}"
        yield _warning(member, "learner", text, remedy)


def _can_vote(learner: SeenMember, seen: Observations) -> bool:
    """Return whether a learner is connected and has enough space for the data."""
    size = max(member.status.dbSize for member in seen.members if member.status)
    return not (is_isolated(learner, seen) or has_full_volume(learner) or 0 < quota_bytes(learner) <= size)


def _warning(member: SeenMember, code: str, text: str, remedy: str) -> Finding:
    return Finding(Severity.WARNING, code, f"{member.label} {text}", remedy, (member.id,))
