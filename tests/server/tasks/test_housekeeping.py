"""A quiet member does little: housekeeping, version polls, probes and link heartbeats."""

from itertools import pairwise

import pytest

from etcdpy.api.peer.remote_member import READ_TIMEOUT_S
from etcdpy.api.peer.streams import APP_STREAM, MESSAGE_STREAM
from etcdpy.config.settings import Config
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.platform import DEFAULT_LIMITS
from etcdpy.server.tasks import tasks
from tests.server.three_members import TICK_S, ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member


@pytest.fixture
def cluster():
    """Members that have been idle since their election."""
    cluster = ThreeMembers(quota_backend_bytes=0)
    cluster.elect()
    for process in cluster.processes:
        process.runtime.background._pace.interval_s = tasks.HOUSEKEEPING_S  # the simulator shortens it
    cluster.run_for(15)
    return cluster


def times_of(cluster, monkeypatch, owner, name):
    """Return a list that receives the time of each call of a method."""
    times, original = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *given: times.append(cluster.clock.now) or original(*given))
    return times


def test_housekeeping_runs_once_a_second_until_much_is_written(cluster, monkeypatch):
    leader = cluster.leader()
    runs = times_of(cluster, monkeypatch, leader.runtime.background.space, "tick")
    cluster.propose(leader, "put", pb.PutRequest(key=b"k"))
    cluster.run_for(5)
    assert 4 <= len(runs) <= 6
    cluster.propose(leader, "put", pb.PutRequest(key=b"k", value=bytes(tasks.QUIET_BYTES_MAX)))
    runs.clear()
    cluster.run_for(1)
    assert len(runs) >= 9


@pytest.mark.parametrize(
    ("settings", "expected_s"),
    [({}, 1.0), ({"corrupt_check_time_s": 0.5}, 0.1), ({"downgrade_check_time_s": 0}, 1.0)],
)
def test_short_periods_in_the_settings_shorten_the_interval(settings, expected_s):
    assert tasks._housekeeping_interval_s(Config(**settings), DEFAULT_LIMITS) == pytest.approx(expected_s)


def test_polls_and_probes_pause_until_a_connection_breaks(cluster, monkeypatch):
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    polls = times_of(cluster, monkeypatch, leader.peers.calls, "fetch_versions")
    trips = leader.peers.transport.metrics.peer(follower.member.member_id).round_trips_s
    measured = trips.count
    assert measured >= 2  # what doctor needs
    cluster.run_for(35)
    assert (len(polls), trips.count - measured) == (0, 1)
    cluster.disconnect(leader, follower)
    cluster.run_for(2 * TICK_S)
    cluster.reconnect()
    cluster.run_for(10)
    assert polls
    assert trips.count - measured >= 3


def test_only_silent_streams_get_link_heartbeats_and_none_is_dropped(cluster, monkeypatch):
    leader = cluster.leader()
    follower_id = cluster.others(leader)[0].member.member_id
    writers = leader.peers.transport.find(follower_id).writers
    busy, silent = (
        times_of(cluster, monkeypatch, writers[kind], "write_heartbeat")
        for kind in (MESSAGE_STREAM, APP_STREAM)
    )
    cluster.run_for(3 * READ_TIMEOUT_S)
    assert not busy
    assert len(silent) >= 8
    assert max(later - earlier for earlier, later in pairwise(silent)) == pytest.approx(READ_TIMEOUT_S / 3)
    assert leader.peers.transport.metrics.peer(follower_id).disconnects == 0


def test_light_writes_are_compared_every_two_seconds(cluster, monkeypatch):
    comparison = cluster.leader().runtime.background.comparison
    questions = []
    monkeypatch.setattr(comparison, "_poll", lambda *_, **__: questions.append(cluster.clock.now))
    for _ in range(24):
        cluster.propose(cluster.leader(), "put", pb.PutRequest(key=b"k"))
        cluster.run_for(0.3)
    pauses = [later - earlier for earlier, later in pairwise(questions) if later > earlier][1:]
    assert len(pauses) >= 2
    assert pauses == pytest.approx([2.1] * len(pauses), abs=0.15)
