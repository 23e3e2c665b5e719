"""The decision of a member without data: named cases, and the rules of safety over all combinations."""

import itertools
from collections import Counter
from dataclasses import replace

import pytest

from etcdpy.operations.join.decision import (
    Add,
    Adopt,
    Applicant,
    Dial,
    DiskUse,
    Found,
    MemberList,
    Refuse,
    Remove,
    Seen,
    Wait,
    decide,
)
from etcdpy.state.cluster import MemberRecord
from etcdpy.state.cluster.bootstrap import Cluster
from etcdpy.state.cluster.founding import FoundingReport, Stage

CLUSTER = 0xC1


def member(number, **changes):
    started = MemberRecord(number, (f"http://m{number}:2380",), f"m{number}", (f"http://m{number}:2379",))
    return replace(started, **changes)


def unstarted(number, **changes):
    return member(number, **{"name": "", "client_urls": (), **changes})


def report(stage, number, cluster_id=CLUSTER):
    return FoundingReport(stage, cluster_id, number)


def dials(*callers):
    return frozenset(Dial(CLUSTER, caller, 1) for caller in callers)


def running(*members, healthy=(2, 3), **changes):
    """Return what member 1 sees of a cluster whose healthy members look for it."""
    view = MemberList(CLUSTER, members)
    return replace(
        Seen(views=(view,), confirmed=dict.fromkeys(healthy, view), dials=dials(*healthy)), **changes
    )


def founders(second, third, **changes):
    return Seen(reports={number: one for number, one in ((2, second), (3, third)) if one}, **changes)


M1, M2, M3 = member(1), member(2), member(3)
JOINER = Applicant("m1", M1.peer_urls)
FOUNDER = replace(JOINER, founding=Cluster(CLUSTER, (M1, M2, M3), M1))
EMPTY_2, EMPTY_3 = report(Stage.EMPTY, 2), report(Stage.EMPTY, 3)
LEARNER = member(9, is_learner=True)
OTHER_LIST = MemberList(CLUSTER, (M2, M3))

CASES = {
    "all founders are empty": (founders(EMPTY_2, EMPTY_3), Found, ""),
    "one has founded already": (founders(report(Stage.FOUNDED, 2), EMPTY_3, dials=dials(2)), Found, ""),
    "a founder is silent": (founders(EMPTY_2, None), Wait, "no answer from m3 (http://m3:2380)"),
    "a survivor": (founders(EMPTY_2, report(Stage.USED, 3)), Wait, "m3:2380) belongs to an earlier"),
    "another token": (founders(EMPTY_2, report(Stage.EMPTY, 3, 7)), Wait, "--initial-cluster-token"),
    "two URLs of one process": (founders(EMPTY_2, EMPTY_2), Wait, "has another --name"),
    "our URL is taken": (founders(EMPTY_2, EMPTY_3, occupied_url="u"), Wait, "answers at u"),
    "a silent URL of --join": (founders(EMPTY_2, EMPTY_3, foreign_urls=("u",)), Wait, "--join has u"),
    "a later member has called": (
        founders(EMPTY_2, EMPTY_3, earlier_call=Dial(CLUSTER, 4, 1)),
        Wait,
        "4 of the earlier",
    ),
    "it has called another founder": (
        founders(EMPTY_2, replace(EMPTY_3, was_called=True)),
        Wait,
        "called m3",
    ),
    "it may still call": (founders(EMPTY_2, EMPTY_3, has_listened=False), Wait, "may still call"),
    "wrong credentials": (Seen(failure="refused", is_denied=True), Refuse, "refused"),
    "two clusters": (
        Seen(views=(OTHER_LIST,), confirmed={3: OTHER_LIST, 2: MemberList(7, (M2,))}),
        Refuse,
        "different clusters: 7 and c1",
    ),
    "two lists": (Seen(views=(OTHER_LIST, MemberList(7, (M2,)))), Wait, "different clusters: 7 and c1"),
    "refused by the peers": (Seen(views=(OTHER_LIST,), answering={2}), Wait, "--peer-cert-allowed-cn"),
    "a change under way": (
        running(M1, M2, M3, confirmed={2: OTHER_LIST, 3: MemberList(CLUSTER, (M1, M2, M3))}),
        Wait,
        "different lists",
    ),
    "a stale list is ignored": (running(M2, M3, views=(MemberList(CLUSTER, (M1, M2, M3)),)), Add, ""),
    "no quorum": (running(M1, M2, M3, healthy=()), Wait, "has no quorum"),
    "a new member": (running(M2, M3), Add, ""),
    "the learner's place is taken": (running(M2, M3, LEARNER), Wait, "learners: m9"),
    "only the name": (running(member(4, name="m1"), M2, M3), Refuse, 'name "m1", but the peer URL'),
    "only the URL": (running(member(1, name="x"), M2, M3), Refuse, 'but the name "x", not "m1"'),
    "a part of the URLs": (running(unstarted(1, peer_urls=(*M1.peer_urls, "u")), M2, M3), Refuse, "in part"),
    "a lost voter": (running(M1, M2, M3), Remove, ""),
    "a lost learner": (running(member(1, is_learner=True), M2, M3), Remove, ""),
    "it still answers": (running(M1, M2, M3, occupied_url="u"), Wait, "a running member is not replaced"),
    "a voter still reaches it": (running(M1, M2, M3, dials=dials(2)), Wait, "no call from m3"),
    "a voter is down": (running(M1, M2, M3, member(4)), Wait, "healthy; waiting for m4"),
    "no removal without a place": (running(M1, M2, M3, LEARNER), Wait, "learners: m9"),
    "an added learner": (running(unstarted(1, is_learner=True), M2, M3, member(4)), Adopt, ""),
    "an added voter": (running(unstarted(1), M2, M3), Adopt, ""),
    "an added voter may have voted": (running(unstarted(1), M2, M3, member(4)), Wait, "waiting for m4"),
    "an added voter runs elsewhere": (running(unstarted(1), M2, M3, dials=dials()), Wait, "no call from m2"),
    "the second voter": (running(unstarted(1), M2, healthy=(), dials=dials(2)), Adopt, ""),
    "a lost second voter": (running(M1, M2, healthy=(), dials=dials(2)), Wait, "has no quorum"),
    "a late founder": (running(member(1, client_urls=()), M2, M3), Adopt, ""),
    "two late founders": (
        running(
            *(unstarted(1), M2, M3, member(4), unstarted(5)),
            healthy=(2, 3, 4),
            reports={5: report(Stage.EMPTY, 5)},
        ),
        Adopt,
        "",
    ),
}


@pytest.mark.parametrize(("seen", "kind", "text"), CASES.values(), ids=CASES)
def test_case(seen, kind, text):
    step = decide(FOUNDER, seen)
    assert type(step) is kind, step
    assert text in getattr(step, "reason", "")
    alone = decide(JOINER, seen)
    if seen.views or seen.is_denied:
        assert alone == step
    else:
        assert "no member answers at the URLs of --join" in alone.reason


@pytest.mark.parametrize(
    ("members", "change"),
    [((M2, M3), Add), ((M1, M2, M3), Remove), ((unstarted(1, is_learner=True), M2, M3), Adopt)],
)
@pytest.mark.parametrize(
    ("quota", "space", "fits"),
    [
        (1100, [DiskUse(1000, 5000)], True),
        (1099, [DiskUse(1000, 5000)], False),
        (900, [DiskUse(10, 5000), DiskUse(1000, 5000)], False),
        (900, [DiskUse(1000, -1)], False),
        (900, [DiskUse(1000)], False),  # etcd 3.5 reports no quota
        (900, [DiskUse(1000, 900), DiskUse(1000, 5000)], False),
        (900, [DiskUse(1000, 900), DiskUse(1000)], True),  # a full cluster can still be repaired
        (-1, [DiskUse(1000, 5000)], True),
    ],
)
def test_quota_must_hold_the_data(members, change, quota, space, fits):
    step = decide(replace(JOINER, quota_bytes=quota), running(*members, space=tuple(space)))
    assert type(step) is (change if fits else Refuse)
    assert fits or "at least 1100" in step.reason


def test_cluster_is_not_changed_while_its_size_is_unknown():
    applicant = replace(JOINER, quota_bytes=1000)
    for members in ((M2, M3), (M1, M2, M3)):
        assert "no member reports the size" in decide(applicant, running(*members)).reason
        assert decide(applicant, running(*members, is_denied=True, failure="denied")) == Refuse("denied")
    assert type(decide(applicant, running(unstarted(1), M2, M3, is_denied=True))) is Adopt


@pytest.mark.parametrize(
    "host",
    [
        "localhost",
        "LocalHost.",
        "a.localhost",
        "127.0.1.1",
        "127.1",
        "[::1]",
        "[::ffff:127.0.0.1]",
        "0.0.0.0",
    ],
)
def test_local_peer_url_is_refused_if_a_member_is_elsewhere(host):
    applicant = replace(JOINER, peer_urls=(*M1.peer_urls, f"http://{host}:2380"))
    assert type(decide(applicant, running(M2, M3))) is Add
    step = decide(applicant, running(M2, M3, remote_url="http://m2:2380"))
    assert type(step) is Refuse
    assert f"http://{host}:2380, but it does not lead to this machine" in step.reason
    assert type(decide(JOINER, running(M2, M3, remote_url="http://m2:2380"))) is Add


def test_member_is_not_removed_if_its_successor_would_be_refused():
    old = member(1, peer_urls=("http://localhost:2380",))
    applicant = replace(JOINER, peer_urls=old.peer_urls)
    assert type(decide(applicant, running(old, M2, M3))) is Remove
    assert type(decide(applicant, running(old, M2, M3, remote_url="http://m2:2380"))) is Refuse


@pytest.mark.parametrize(
    "address", ["m1..svc:2380", ".svc:2380", f"{'a' * 64}:2380", "m1:0", "m1:", "m1:65536"]
)
def test_peer_url_that_nobody_can_use_is_refused(address):
    assert type(decide(replace(JOINER, peer_urls=(f"http://{address}",)), running(M2, M3))) is Refuse


def test_founding_needs_all_evidence():
    def answers(number):
        reports = [report(stage, number, cluster_id) for stage in Stage for cluster_id in (CLUSTER, 7)]
        return [None, report(Stage.EMPTY, 8), replace(report(Stage.EMPTY, number), was_called=True), *reports]

    callers = (None, Dial(CLUSTER, 4, 1))
    founded = 0
    for applicant, second, third, calls, has_listened, foreign, occupied, views in itertools.product(
        (JOINER, FOUNDER),
        answers(2),
        answers(3),
        callers,
        (False, True),
        ((), ("u",)),
        ("", "u"),
        ((), (OTHER_LIST,)),
    ):
        seen = founders(second, third, earlier_call=calls, has_listened=has_listened, foreign_urls=foreign)
        step = decide(applicant, replace(seen, occupied_url=occupied, views=views))
        may_found = (
            applicant is FOUNDER
            and second in (EMPTY_2, report(Stage.FOUNDED, 2))
            and third in (EMPTY_3, report(Stage.FOUNDED, 3))
            and calls is None
            and has_listened
            and not (foreign or occupied or views)
        )
        assert type(step) is (Found if may_found else Wait), (seen, step)
        founded += may_found
    assert founded == 4


OWN_ENTRIES = {
    "absent": (),
    "voter": (M1,),
    "learner": (member(1, is_learner=True),),
    "unstarted voter": (unstarted(1),),
    "unstarted learner": (unstarted(1, is_learner=True),),
    "name": (member(8, name="m1"),),
    "url": (member(1, name="x"),),
}
# The state of another voter. With "calls" it has dialled us.
VOTERS = ("healthy calls", "healthy", "isolated calls", "silent", "empty", "unstarted empty", "unstarted")


def world(own, voters, has_learner, occupied):
    states = {number: state.split() for number, state in enumerate(voters, start=2)}
    others = [unstarted(one) if "unstarted" in state else member(one) for one, state in states.items()]
    return running(
        *OWN_ENTRIES[own],
        *others,
        *([LEARNER] if has_learner else []),
        healthy=[one for one, state in states.items() if "healthy" in state],
        dials=dials(*(one for one, state in states.items() if "calls" in state)),
        reports={one: report(Stage.EMPTY, one) for one, state in states.items() if "empty" in state},
        occupied_url=occupied,
    )


def allowed_step(own, voters, has_learner, occupied):
    """The rules of the manual, written without the decision's functions."""
    healthy = {state for state in voters if state.startswith("healthy")}
    if own in ("name", "url"):
        return Refuse if healthy else Wait
    is_allowed, kind = {
        "absent": (healthy and not has_learner, Add),
        "voter": (set(voters) == {"healthy calls"} and not has_learner, Remove),
        "learner": (set(voters) == {"healthy calls"} and not has_learner, Remove),
        "unstarted learner": (healthy == {"healthy calls"}, Adopt),
        "unstarted voter": (
            voters == ("isolated calls",) or set(voters) - {"unstarted empty"} == {"healthy calls"},
            Adopt,
        ),
    }[own]
    return kind if is_allowed and not occupied else Wait


@pytest.mark.release
def test_every_state_of_a_cluster_of_up_to_five_voters():
    clusters = [one for size in (1, 2, 3, 4) for one in itertools.combinations_with_replacement(VOTERS, size)]
    steps = Counter()
    for case in itertools.product(OWN_ENTRIES, clusters, (False, True), ("", "u")):
        step = decide(FOUNDER, world(*case))
        assert type(step) is allowed_step(*case), (case, step)
        if isinstance(step, Remove):
            assert step.member.id == 1
        if isinstance(step, Adopt):
            assert (step.cluster.id, step.cluster.local.id) == (CLUSTER, 1)
        steps[type(step)] += 1
    assert set(steps) == {Add, Adopt, Remove, Refuse, Wait}


@pytest.mark.parametrize(
    ("status", "body"), [(404, b"404 page not found"), (200, b"[]"), (200, b'{"stage":"empty"}'), (503, b"")]
)
def test_unknown_response_counts_as_a_history(status, body):
    assert FoundingReport.from_response(status, body).stage is Stage.USED


@pytest.mark.parametrize("members", [(M2, M3), (M1, M2, M3)])
def test_a_member_without_a_learners_place_names_the_ways_out(members):
    reason = decide(JOINER, running(*members, LEARNER)).reason
    assert f"`etcdpyctl member remove {LEARNER.id:x}`" in reason
    assert reason.endswith("restart this member and all others with --max-learners=2")


REPLICA = replace(JOINER, learners_max=4, is_replica=True)


@pytest.mark.parametrize(
    ("learners", "limits", "text"),
    [
        ((LEARNER,), {2: 4, 3: 1}, "--max-learners=1 is reached at m3 "),
        ((LEARNER,), {2: 4, 3: 4, 9: 1}, "--max-learners=1 is reached at m9 "),
        ((LEARNER,), {2: 1, 3: 1}, "all others with --max-learners=4 or more: one for each replica"),
        ((), {2: 4, 3: 1}, "restart m3 (http://m3:2380) with --max-learners=4"),
    ],
)
def test_no_learner_is_added_that_another_member_could_refuse(learners, limits, text):
    assert text in decide(REPLICA, running(M2, M3, *learners, learner_limits=limits)).reason
    assert type(decide(REPLICA, running(M2, M3, *learners, learner_limits=dict.fromkeys(limits, 2)))) is Add


def test_different_limits_do_not_delay_a_replacement_that_all_accept():
    assert type(decide(REPLICA, running(M1, M2, M3, learner_limits={2: 4, 3: 1}))) is Remove
