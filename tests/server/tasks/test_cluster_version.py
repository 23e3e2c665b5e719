"""The cluster version: when it is logged, and when a leader announces it."""

from types import SimpleNamespace
from typing import Any

import pytest

from etcdpy.server.tasks.cluster_version import CHECK_INTERVAL_S, VersionMonitor
from etcdpy.state.cluster.version import Version

pytestmark = pytest.mark.land


class OneMember:
    """A member alone in its cluster, as `VersionMonitor` uses it."""

    def __init__(self, version: str | None) -> None:
        self.is_leader = False
        self.member_id = 1
        self.config = SimpleNamespace(downgrade_check_time_s=5)
        self.log = SimpleNamespace(info=self._log)
        self.lines: list[tuple[str, dict[str, str]]] = []
        self.announced: list[str] = []
        self.membership: Any = SimpleNamespace(downgrade_target=None, members=[], may_include_3_5=True)
        self.state = SimpleNamespace(membership=self.membership)
        self.set_version(version)

    def set_version(self, version: str | None) -> None:
        self.membership.cluster_version = None if version is None else Version.parse(version)

    def propose_as_leader(self, kind: str, request: Any, done: Any) -> None:
        assert kind == "cluster_version_set"
        self.announced.append(request.ver)
        self.set_version(request.ver)
        done(SimpleNamespace(error=None))

    def _log(self, message: str, **fields: str) -> None:
        self.lines.append((message, fields))


class NoPeers:
    """The versions of the other members, if there are none."""

    def fetch_versions(self, done: Any) -> None:
        done({})

    def active_since(self, member_id: int) -> float | None:
        return None


def monitor_of(member: Any) -> VersionMonitor:
    return VersionMonitor(member, NoPeers(), NoPeers())


def test_each_new_cluster_version_is_logged_as_in_etcd() -> None:
    member = OneMember(None)
    monitor = monitor_of(member)
    for version in (None, "3.5.0", "3.5.0", "3.6.0"):
        member.set_version(version)
        monitor.tick(0.0)
    assert member.lines == [
        ("enabled capabilities for version", {"cluster-version": "3.5"}),
        ("enabled capabilities for version", {"cluster-version": "3.6"}),
    ]


@pytest.mark.parametrize(("may_include_3_5", "expected"), [(True, ["3.7.0", "3.7.0"]), (False, [])])
def test_each_new_leader_announces_the_version_while_members_of_3_5_are_possible(
    may_include_3_5: bool, expected: list[str]
) -> None:
    member = OneMember("3.7.0")
    member.membership.may_include_3_5 = may_include_3_5
    monitor = monitor_of(member)
    now = 0.0
    for is_leader in (True, True, False, True, True):
        member.is_leader = is_leader
        now += CHECK_INTERVAL_S
        monitor.tick(now)
    assert member.announced == expected
