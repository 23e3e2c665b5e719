"""The plan and the runner of `switchover`, on a model of a cluster with a simulated clock."""

import itertools
import random
from contextlib import suppress
from unittest.mock import Mock

import pytest

from etcdpy.client import rpcs
from etcdpy.client.errors import AuthFailed, EtcdError, Unavailable
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.tools.switchover import cluster, runner
from etcdpy.tools.switchover.plan import Goal, Member, Refusal, plan_switchover

SYNC_S = 60
WAIT_S = 65
FIRST = ["m1", "m2", "m3"]
SECOND = ["m4", "m5", "m6"]


class Killed(Exception):
    """Ends the command."""


class Model:
    """A cluster that checks each change, and a clock. A joining member takes a free place after a while."""

    def __init__(self, voters, learners, *, limit=4, joining=(), plain=(), down=()):
        self.now = 0.0
        self.limit = limit
        self.plain = plain
        self.down = set(down)
        self.ids = itertools.count(1)
        self.listed = {name: next(self.ids) for name in (*voters, *learners)}
        self.voters = set(voters)
        self.leader = voters[0]
        self.joining = dict.fromkeys(joining, 3.0)
        self.history = [(-SYNC_S, set(voters))]
        self.changes = []
        self.on_call = lambda: None

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += 10 * seconds  # fewer rounds keep the test quick

    def learners(self):
        return self.listed.keys() - self.voters

    def look(self):
        self.on_call()
        for name, at in list(self.joining.items()):
            if at <= self.now and len(self.learners()) < self.limit:
                self.listed[name] = next(self.ids)
                del self.joining[name]
        return [
            Member(
                member_id,
                name,
                is_learner=name not in self.voters,
                is_leader=name == self.leader,
                problem="is down" if name in self.down else "",
                obstacle="it runs etcd" if name in self.plain and name not in self.down else "",
                learners_max=self.limit,
            )
            for name, member_id in sorted(self.listed.items())
        ]

    def change(self, step):
        self.on_call()
        name = step.member.name
        if step.action == "promote":
            assert name in self.learners() - self.down
            self.voters.add(name)
        elif step.action == "move-leader":
            assert name in self.voters - self.down
            self.leader = name
        else:
            assert name != self.leader
            assert (step.action == "remove") == (name in self.plain or name in self.down)
            self.voters.remove(name)
            del self.listed[name]
            if step.action == "demote":
                self.joining[name] = self.now + 8
        self.changes.append((step.action, name))
        self.history.append((self.now, set(self.voters)))
        assert 2 * len(self.voters - self.down) > len(self.voters), "the quorum is lost"
        self.on_call()  # the response may be lost too

    def strands_clients(self):
        """Return whether a client that read the voters within the last minute has ever known none of them."""
        return any(
            not known & voters
            for (_, known), (until, _) in itertools.pairwise(self.history)
            for at, voters in self.history
            if until <= at < until + SYNC_S
        )

    def switch(self, names, *, removes_unreachable=False, before_run=lambda: None):
        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(runner, "time", self)
            run = runner.Switchover(self, Goal(names, removes_unreachable), WAIT_S, 60, lambda _: None)
            run.prepare()
            before_run()
            run.run()


def failing(rng, error, share):
    def fail():
        if rng.random() < share:
            raise error

    return fail


def test_any_names_are_reached_from_any_interrupted_switchover():
    interrupted = 0
    for seed in range(300):
        rng = random.Random(seed)
        everyone = rng.sample(FIRST + SECOND, rng.randint(2, 6))
        voters = everyone[: rng.randint(1, len(everyone) - 1)]
        others = everyone[len(voters) :]
        absent = others[: rng.randint(0, len(others))]
        model = Model(voters, others[len(absent) :], limit=5, joining=absent)
        names = rng.sample(everyone, rng.randint(1, len(everyone)))
        for _ in range(rng.randint(1, 3)):
            model.on_call = failing(rng, Killed(), 0.1)
            try:
                model.switch(names)
            except Killed:
                interrupted += 1
            names = rng.choice([names, voters])
        model.on_call = failing(rng, Unavailable("lost"), 0.05)
        model.switch(names)
        assert model.voters == set(names), seed
        assert model.leader in names, seed
        assert {*model.listed, *model.joining} == set(everyone), seed
        assert not model.strands_clients(), seed
    assert interrupted > 100


@pytest.mark.parametrize("limit", [1, 2, 3, 4])
@pytest.mark.parametrize("plain", [(), ["m1"], ["m1", "m2"], FIRST])
@pytest.mark.parametrize("down", [(), ["m3"]])
def test_a_switchover_fits_into_the_places_of_learners_or_changes_nothing(limit, plain, down):
    model = Model(FIRST, SECOND[:limit], limit=limit, joining=SECOND[limit:], plain=plain, down=down)
    returning = set(FIRST) - {*plain, *down}
    if len(returning) > limit:
        with pytest.raises(Refusal, match=f"--max-learners={len(returning)}"):
            model.switch(SECOND, removes_unreachable=True)
        assert not model.changes
    else:
        model.switch(SECOND, removes_unreachable=True)
        assert (model.voters, model.learners()) == (set(SECOND), returning)


def actions(model, names):
    return [f"{action} {member.name}" for action, member in plan_switchover(model.look(), Goal(names))]


def test_one_old_voter_goes_before_the_wait_unless_it_is_the_last():
    assert actions(Model(FIRST, SECOND), SECOND)[:8] == [
        *("promote m4", "promote m5", "promote m6", "move-leader m4"),
        *("demote m1", "await-clients m2", "demote m2", "demote m3"),
    ]
    assert actions(Model([*SECOND, "m2", "m3"], ["m1"]), SECOND)[0] == "await-clients m2"
    assert actions(Model(["m1"], ["m2"]), ["m2"])[2:] == ["await-clients m1", "demote m1", "await-replica m1"]


def test_a_failover_is_completed_without_a_wait_for_clients():
    model = Model(["m4"], [*FIRST, "m5"], joining=["m6"])
    model.switch(SECOND)
    assert model.changes == [("promote", "m5"), ("promote", "m6")]
    assert model.now < WAIT_S


@pytest.mark.parametrize(
    ("down", "names", "text"),
    [
        ((), ["m4", "m5", "m66"], r"m66 is not in the member list \(m1, m2,"),
        (["m5"], SECOND, "m5 is down$"),
        (["m2"], SECOND, "m2 is down; --remove-unreachable"),
    ],
)
def test_a_refusal_changes_nothing(down, names, text):
    model = Model(FIRST, SECOND, down=down)
    with pytest.raises((Refusal, EtcdError), match=text):
        model.switch(names)
    assert not model.changes


def test_learners_that_have_no_name_yet_are_not_taken_for_replicas_that_stay():
    unstarted = [
        Member(number, f"{number:x}", problem="has not started", is_joining=True) for number in (8, 9)
    ]
    steps = plan_switchover([*Model(FIRST, []).look(), *unstarted], Goal(SECOND))
    assert [step.action for step in steps[:3]] == ["await"] * 3


def test_members_with_one_name_are_refused():
    with pytest.raises(Refusal, match="same name"):
        plan_switchover([Member(1, "m1", is_learner=False, is_leader=True), Member(2, "m1")], Goal(["m1"]))


def test_a_voter_that_fails_after_the_confirmation_is_not_removed_for_good():
    model = Model(FIRST, SECOND)
    with pytest.raises(Refusal, match="m2 is down"):
        model.switch(SECOND, removes_unreachable=True, before_run=lambda: model.down.add("m2"))
    assert "m2" in model.voters


def test_the_wait_for_clients_starts_again_after_a_cut_link():
    model = Model(["m1"], ["m2"])

    def cut():
        if 20 <= model.now < 60:
            raise Unavailable("no leader")

    model.on_call = cut
    model.switch(["m2"])
    assert model.history[-1][0] >= 60 + WAIT_S


def test_an_old_voter_that_does_not_return_is_named():
    model = Model(FIRST, SECOND)
    model.on_call = lambda: model.joining.pop("m2", None)
    with pytest.raises(EtcdError, match=r"^m2 has not joined$"):
        model.switch(SECOND)
    assert (model.voters, model.learners()) == (set(SECOND), {"m1", "m3"})


def test_a_wrong_password_is_not_retried():
    model = Model(FIRST, SECOND)
    model.on_call = failing(random.Random(0), AuthFailed("wrong"), 1)
    with suppress(AuthFailed):
        model.switch(SECOND)
    assert (model.now, model.changes) == (0, [])


def test_a_voter_that_catches_up_is_not_taken_for_unreachable():
    applied = itertools.count()

    def try_call(rpc, _request, **_options):
        if rpc is rpcs.MEMBER_LIST:
            return pb.MemberListResponse(members=[pb.Member(ID=1, name="m1", clientURLs=["http://m1"])])
        return pb.StatusResponse(header={"member_id": 1}, raftIndex=1000, raftAppliedIndex=next(applied))

    client = Mock(try_call=try_call, settings=Mock(dial_timeout=1))
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(cluster, "time", Mock(monotonic=iter([0, 0, 2]).__next__))
        with pytest.raises(Unavailable, match="m1 is behind"):
            cluster.Cluster(client, SECOND).look()
