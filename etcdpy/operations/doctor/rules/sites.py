"""Rules about a failover to read replicas, and about an unfinished switchover. Members have no site label."""

import math
import shlex
from collections.abc import Iterator

from etcdpy.operations.doctor.report import Finding, Severity, labels_of
from etcdpy.operations.doctor.rules.backup import is_read_replica
from etcdpy.operations.doctor.rules.links import is_isolated
from etcdpy.operations.doctor.rules.quorum import MemberState, own_contacts, state_of
from etcdpy.operations.doctor.rules.remedies import RECOVER
lazy from etcdpy.operations.doctor.observations import Observations, SeenMember


def plan_failover(seen: Observations) -> Iterator[Finding]:
    """Name the replica with the newest log, and the steps. Call this only if there is no quorum."""
    replicas = [member for member in seen.members if member.is_learner and member.name]
    states = {member.id: state_of(member, seen) for member in seen.members}
    asked = [(member, member.metrics) for member in replicas if member.metrics and member.metrics.listed]
    has_leader = any(contact.has_leader for contact in seen.endpoints)
    if not asked or has_leader or MemberState.STRAY in states.values():
        return  # one may have been recovered already, and a second recovery would split the cluster
    best, metrics = max(asked, key=lambda pair: (not pair[0].integrity.is_damaged, pair[1].log_end))
    ends = "; ".join("{} in term {} at {}".format(member.name, *report.log_end) for member, report in asked)
    text = f"The best replica is {best.name}. The logs end: {ends}."
    if silent := [member for member in replicas if not (member.metrics and member.metrics.listed)]:
        text += f" Doctor could not ask {labels_of(silent)}, whose log may be newer."
        text += " A replica does not respond after a restart without a quorum."
        text += " If you have begun to recover one, go on with that one."
    paths = [f"--{flag}={path}" for flag in ("data-dir", "wal-dir") if (path := metrics.flags.get(flag))]
    recover = shlex.join(["etcdpyutl", "recover", metrics.flags.get("data-dir", "DIR"), *paths, "--in-place"])
    backup = " Add its --backup-url as a second source, which can have later writes." if best.backup else ""
    remedy = (
        "Fail over only if the voters are down or empty, and will stay so: it loses their last writes. "
        f"Stop {best.name}, and leave the other replicas running. On its host, run `{recover}`.{backup} "
        f"Start {best.name}, and writes work again.{_make_three_voters([best], replicas)}"
    )
    voters = [member for member in seen.members if not member.is_learner]
    alive = [voter for voter in voters if states[voter.id] is not MemberState.DOWN]
    if running := labels_of(voter for voter in alive if voter.metrics or not is_isolated(voter, seen)):
        remedy = f"A voter runs, and may have later writes: {running}. If a majority is lost, {RECOVER}"
    yield Finding(Severity.FAILING, "failover", text, remedy, (best.id,), endpoints=best.client_urls)


def check_moves(seen: Observations) -> Iterator[Finding]:
    """Report a failover or a switchover that has not ended."""
    voters = [member for member in seen.members if not member.is_learner]
    current = [contact.metrics for contact in own_contacts(seen) if contact.metrics and contact.is_confirmed]
    remedy = _make_three_voters(voters, list(filter(is_read_replica, seen.members))).strip()
    if remedy and len(voters) < 3 and any(metrics.is_restored for metrics in current):
        text = f"Only {labels_of(voters)} can vote since a recovery, so one failure stops all writes."
        yield Finding(Severity.WARNING, "lone-voter", text, remedy)
    elif names := max((metrics.switchover_names for metrics in current), default=()):
        text = f"A switchover has not ended. The voters are {labels_of(voters)}."
        remedy = (
            f"If it was interrupted, repeat it, probably as: etcdpyctl switchover {shlex.join(sorted(names))}"
        )
        yield Finding(Severity.WARNING, "unfinished-switchover", text, remedy)


def _make_three_voters(voters: list[SeenMember], replicas: list[SeenMember]) -> str:
    """Return the step that adds the replicas nearest to the first voter, or "" if there are too few."""
    trips = voters[0].metrics.round_trips if voters and voters[0].metrics else {}
    distances = {peer: round(times.typical_s, 2) for peer, times in trips.items() if times.count}
    nearest = sorted(replicas, key=lambda member: (not member.metrics, distances.get(member.id, math.inf)))
    names = sorted(list(dict.fromkeys(member.label for member in (*voters, *nearest)))[:3])
    step = f" Make three voters, here with the nearest replicas: etcdpyctl switchover {shlex.join(names)}"
    return step if len(names) == 3 else ""
