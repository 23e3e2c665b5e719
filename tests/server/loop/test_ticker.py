"""Members that run on their own timers: followers sleep between heartbeats, and no timeout moves."""

import math

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import Message, MessageType, Role
from etcdpy.server.loop.ticker import Ticker
from tests.server.three_members import LEASE, TICK_S, ThreeMembers
from tests.simulation.network import Cut

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member

ELECTION_TICKS = 10
STEP_S = 0.001
# How long after the leader's ticks those of the first follower are due, as a fraction of the interval.
PHASES = (0.003, 0.3, 0.6, 0.97)


class Ticking:
    """A leader and two followers whose timers run, each in a phase of its own."""

    def __init__(self, phase, **settings):
        self.cluster = cluster = ThreeMembers(election_timeout_ms=1000, pre_vote=True, **settings)
        self.leader = cluster.elect()
        self.first, self.second = sorted(cluster.others(self.leader), key=lambda one: one.member.member_id)
        self.heard_at = {}
        cluster.is_held = self._note
        self.leader.run_pending(self.leader.runtime.start)
        cluster.pass_time(phase * TICK_S)
        self.started_at = cluster.clock.now
        self.first.run_pending(self.first.runtime.start)
        cluster.pass_time(0.41 * TICK_S)
        self.second.run_pending(self.second.runtime.start)
        cluster.pass_time(5 * TICK_S)

    def _note(self, message):
        if message.from_ == self.leader.member.member_id:
            self.heard_at[message.to] = self.cluster.clock.now

    def tick_after_silence(self, number):
        """Return when the first follower's nth tick after the leader's last message is due."""
        passed = math.floor((self.heard_at[self.first.member.member_id] - self.started_at) / TICK_S)
        return self.started_at + (passed + number) * TICK_S

    def time_of(self, condition, seconds_max=10):
        for _ in range(round(seconds_max / STEP_S)):
            if condition():
                return self.cluster.clock.now
            self.cluster.pass_time(STEP_S)
        return pytest.fail("the condition was never true")

    def drop_all_messages(self):
        self.cluster.is_held = lambda message: True


@pytest.fixture(params=["deferred", "by the timer"])
def either_way(request, monkeypatch):
    """Run a test also without deferral, which shows that its expected times are those of a plain timer."""
    if request.param == "by the timer":
        monkeypatch.setattr(Ticker, "defer", lambda self: None)


def count_calls(monkeypatch, owner, name):
    calls, original = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments: calls.append(arguments) or original(*arguments))
    return calls


@pytest.mark.parametrize("phase", PHASES[1:])
def test_a_follower_ticks_as_often_as_the_leader_without_its_timer(phase, monkeypatch):
    ticking = Ticking(phase)
    timers = count_calls(monkeypatch, Ticker, "_on_timer")
    ticks = count_calls(monkeypatch, ticking.first.raft_loop, "tick")
    ticking.cluster.pass_time(30 * TICK_S)
    assert {ticker for (ticker,) in timers} == {ticking.leader.runtime.ticker}
    assert len(ticks) == pytest.approx(30, abs=1)


@pytest.mark.release
@pytest.mark.usefixtures("either_way")
@pytest.mark.parametrize("phase", PHASES)
@pytest.mark.parametrize("ends_with_append", [False, True])
def test_a_campaign_starts_at_the_followers_own_tick(phase, ends_with_append):
    ticking = Ticking(phase)
    if ends_with_append:
        ticking.leader.run_pending(ticking.leader.propose, "put", pb.PutRequest(key=b"k"))
        ticking.cluster.pass_time(0.2 * TICK_S)
    ticking.drop_all_messages()
    node = ticking.first.node
    expected_at = ticking.tick_after_silence(node._core.election_timeout)
    assert ticking.time_of(lambda: node.role is not Role.FOLLOWER) == pytest.approx(expected_at, abs=STEP_S)


@pytest.mark.usefixtures("either_way")
@pytest.mark.parametrize("phase", PHASES)
def test_a_follower_refuses_pre_votes_for_one_election_timeout(phase):
    ticking = Ticking(phase)
    ticking.drop_all_messages()
    core = ticking.first.node._core
    expected_at = ticking.tick_after_silence(ELECTION_TICKS)
    assert ticking.time_of(lambda: not core._has_leader_lease()) == pytest.approx(expected_at, abs=STEP_S)


@pytest.mark.usefixtures("either_way")
@pytest.mark.parametrize("phase", PHASES)
def test_a_dead_leader_is_replaced_within_three_heartbeat_intervals(phase):
    ticking = Ticking(phase)
    leader_id, followers = ticking.leader.member.member_id, (ticking.first, ticking.second)
    pairs = [(leader_id, one.member.member_id) for one in followers]
    ticking.leader.world.network.cut([*pairs, *(pair[::-1] for pair in pairs)], Cut.REFUSE)
    early = ticking.first.node._core.early
    reported_at = ticking.time_of(lambda: early.guard_ticks)
    assert 2 * TICK_S <= reported_at - ticking.heard_at[ticking.first.member.member_id] <= 3.02 * TICK_S
    assert ticking.time_of(lambda: any(one.member.is_leader for one in followers)) < reported_at + TICK_S


def test_a_leader_without_a_quorum_steps_down_within_two_election_timeouts():
    ticking = Ticking(0.3)
    ticking.drop_all_messages()
    began = ticking.cluster.clock.now
    ticks = (ticking.time_of(lambda: not ticking.leader.member.is_leader) - began) / TICK_S
    assert ELECTION_TICKS - 1 <= ticks <= 2 * ELECTION_TICKS


@pytest.mark.parametrize("phase", PHASES)
def test_a_paused_follower_does_not_make_up_for_its_ticks(phase, monkeypatch):
    ticking = Ticking(phase)
    ticks = count_calls(monkeypatch, ticking.first.raft_loop, "tick")
    ticking.first.machine.cpu.paused_until = ticking.cluster.clock.now + 3
    ticking.cluster.pass_time(3 + 0.4 * TICK_S)
    assert len(ticks) == 1
    assert ticking.first.member.leader_id == ticking.leader.member.member_id
    assert ticking.first.member.metrics.loop_delays_s.sum == pytest.approx(3, abs=1.1 * TICK_S)


def test_a_new_leader_sends_heartbeats_at_its_own_ticks():
    ticking = Ticking(0.6)
    first, leader = ticking.first, ticking.leader
    first_id, term = first.member.member_id, leader.node.term
    ticking.time_of(lambda: ticking.cluster.clock.now - ticking.heard_at[first_id] <= STEP_S)
    expected_at = ticking.tick_after_silence(1)
    ticking.cluster.deliver(Message(MessageType.TIMEOUT_NOW, first_id, leader.member.member_id, term))
    ticking.time_of(lambda: first.member.is_leader)
    rounds = first.node.sent_round
    assert ticking.time_of(lambda: first.node.sent_round > rounds) == pytest.approx(expected_at, abs=STEP_S)


def test_a_lease_expires_on_time_between_two_housekeepings():
    ticking = Ticking(0.3)
    leader = ticking.leader
    leader.runtime.background._pace.interval_s = 3600
    leader.run_pending(leader.propose, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=5))
    lessor = leader.member.state.lessor
    granted_at = ticking.time_of(lambda: len(lessor))
    assert 5 <= ticking.time_of(lambda: not len(lessor)) - granted_at <= 5 + 3 * TICK_S


def test_a_request_at_a_follower_times_out_on_time():
    ticking = Ticking(0.3)
    first, results = ticking.first, []
    ticking.cluster.is_held = lambda message: message.type is MessageType.PROP
    due_at = ticking.cluster.clock.now + first.member.request_timeout_s
    first.run_pending(first.propose, "put", pb.PutRequest(key=b"k"), results.append)
    assert due_at <= ticking.time_of(lambda: results) <= due_at + 1.1 * TICK_S


def test_the_peer_port_needs_no_wake_up_of_its_own(monkeypatch):
    ticking = Ticking(0.3)
    periodic = ticking.first.peers.transport.periodic
    early, runs = (count_calls(monkeypatch, periodic, name) for name in ("run_early", "_set_timer"))
    ticking.cluster.pass_time(10)
    assert len(early) == len(runs) >= 11
