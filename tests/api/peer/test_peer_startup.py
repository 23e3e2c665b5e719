"""Which steps a start takes before it opens the peer port, and before it serves."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from etcdpy.api.peer import startup
from etcdpy.config.settings import Config
from etcdpy.state.cluster.bootstrap import new_cluster
from etcdpy.state.cluster.member import MemberRecord

pytestmark = pytest.mark.patches

CLUSTER = new_cluster({"a": ["http://127.0.0.1:1"], "b": ["http://127.0.0.1:2"]}, "token", "a")
STARTED = MemberRecord(1, (), "a", ("http://127.0.0.1:3",))


@pytest.fixture
def steps_of(monkeypatch):
    """Return a function that starts a stand-in for a member, and returns the steps that it has taken."""
    steps = []

    def step(name):
        def take(*arguments):
            steps.append(name)
            if name in ("defragment", "check", "apply"):  # these report their end to a callback
                arguments[-1](None)

        return take

    async def run(cluster=None, own=STARTED, is_learner=False, is_damaged=False, **settings):
        member = Mock(config=Config(**settings), is_learner=is_learner, when_caught_up=step("apply"))
        member.state.membership = Mock(get=lambda _: own, expect=step("expect"))
        member.state.damage.is_found = is_damaged
        member.state.backend.failure = None
        peers = Mock(start=AsyncMock(side_effect=step("open")))
        start = startup.Startup(Mock(member=member), peers, cluster)
        await start.defragment()
        await start.check_data()
        await start.apply_forced_log()
        await start.open_peer_port()
        await start.compare_members()

    def steps_of(**conditions):
        asyncio.run(run(**conditions))
        return " ".join(steps)

    monkeypatch.setattr(startup, "is_worthwhile", lambda *_: True)
    monkeypatch.setattr(startup, "defragment", step("defragment"))
    monkeypatch.setattr(startup, "check_before_start", step("check"))
    monkeypatch.setattr(startup, "check_member_list", AsyncMock(side_effect=step("compare")))
    return steps_of


CHECKS = {"bootstrap_defrag_threshold_megabytes": 1, "feature_gates": "InitialCorruptCheck=true"}


@pytest.mark.parametrize(
    ("conditions", "steps"),
    [
        ({}, "open"),
        ({"cluster": CLUSTER, "own": None}, "open"),
        ({"cluster": CLUSTER, "own": None, "initial_cluster_state": "existing"}, "expect open compare"),
        ({"initial_cluster_state": "existing"}, "open"),
        ({"own": None}, "open compare"),
        ({"own": MemberRecord(1, ())}, "open compare"),
        ({"is_learner": True}, "open compare"),
        (CHECKS, "defragment check open"),
        ({**CHECKS, "cluster": CLUSTER}, "defragment open"),
        ({**CHECKS, "is_damaged": True}, "open"),
        ({"force_new_cluster": True}, "apply open"),
        ({"force_new_cluster": True, "cluster": CLUSTER}, "open"),
    ],
)
def test_the_steps_depend_on_the_members_past_and_its_settings(steps_of, conditions, steps):
    assert steps_of(**conditions) == steps
