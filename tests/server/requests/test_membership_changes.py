"""Checks before a membership change with `--strict-reconfig-check`."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.base.errors import Unhealthy
from etcdpy.server.requests.membership_changes import CONNECTED_S, Reconfiguration

NOW = 100.0


class Cluster:
    """Voters of which the first handles the requests. `since` are the start times of its connections."""

    def __init__(self, voters: int, *since: float | None, strict: bool = True) -> None:
        members = [SimpleNamespace(id=number, name="n") for number in range(1, voters + 1)]
        membership = SimpleNamespace(voters=members, can_add_voter=lambda: True)
        self.proposed = 0
        member: Any = SimpleNamespace(
            member_id=1,
            clock=lambda: NOW,
            config=SimpleNamespace(strict_reconfig_check=strict),
            state=SimpleNamespace(membership=membership),
            propose_conf_change=self._propose,
        )
        connections: Any = SimpleNamespace(active_since=dict(enumerate(since, 2)).get)
        self.reconfiguration = Reconfiguration(member, connections, lambda: 0)

    def _propose(self, *_: object) -> None:
        self.proposed += 1

    def refuses_to_add(self, *, is_learner: bool) -> bool:
        errors: list[Exception | None] = []
        request = pb.MemberAddRequest(peerURLs=["http://127.0.0.1:1"], isLearner=is_learner)
        self.reconfiguration.change(request, lambda result: errors.append(result.error))
        assert len(errors) + self.proposed == 1
        assert all(isinstance(error, Unhealthy) for error in errors)
        return bool(errors)


@pytest.mark.parametrize("is_learner", [False, True])
def test_no_member_is_added_if_the_quorum_could_be_lost(is_learner: bool) -> None:
    long_ago, just_now = 1.0, NOW - CONNECTED_S / 2
    assert Cluster(3, long_ago, None).refuses_to_add(is_learner=is_learner)
    assert Cluster(3, long_ago, just_now).refuses_to_add(is_learner=is_learner)
    assert not Cluster(3, long_ago, long_ago).refuses_to_add(is_learner=is_learner)
    assert not Cluster(3, long_ago, None, strict=False).refuses_to_add(is_learner=is_learner)
    assert not Cluster(5, long_ago, long_ago, long_ago, None).refuses_to_add(is_learner=is_learner)
    assert Cluster(2, None).refuses_to_add(is_learner=is_learner)
    assert not Cluster(1).refuses_to_add(is_learner=is_learner)
