"""The queue of requests to the leader, on a simulated link and clock."""

from types import SimpleNamespace

import pytest

from etcdpy.api.peer.forwarded_calls import (
    BATCHES_MAX,
    DIALS_MIN,
    RENEW,
    REQUESTS_MIN,
    SLOW_S,
    ForwardedCalls,
)
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces import renewal_batches as batches
from etcdpy.server.interfaces.errors import NoLeader, Timeout

TTL_S, TIMEOUT_S = 10, 7.0


class Follower:
    """A member with its link. The test answers the requests in `sent`."""

    def __init__(self):
        self.now, self.timers, self.sent, self.results = 0.0, [], [], {}
        self.member = SimpleNamespace(leader_id=1, clock=lambda: self.now, request_timeout_s=TIMEOUT_S)
        self.calls = ForwardedCalls(self.member, self)

    def post(self, member_id, request, parse, timeout_s, done):
        sent = SimpleNamespace(to=member_id, path=request.path, data=request.data, parse=parse, done=done)
        self.sent.append(sent)
        return lambda: self.sent.remove(sent)

    def spare_connections(self, member_id):
        return 1000

    def call_later(self, delay_s, callback):
        self.timers.append((self.now + delay_s, callback))

    def wait(self, seconds=0.0):
        until = self.now + seconds
        while due := [timer for timer in self.timers if timer[0] <= until]:
            self.now, callback = timer = min(due, key=lambda one: one[0])
            self.timers.remove(timer)
            callback()
        self.now = until

    def renew(self, *lease_ids):
        for lease_id in lease_ids:
            self.calls.renew_lease(
                lease_id, lambda result, key=lease_id: self.results.__setitem__(key, result)
            )
        self.wait()

    def answer(self, sent, status, body=b""):
        self.sent.remove(sent)
        sent.done(sent.parse(status, body))
        self.wait()

    def answer_like_etcd(self, waits=lambda lease_id: False):
        for sent in list(self.sent):
            if sent.path != RENEW:
                self.answer(sent, 404, b"404 page not found")
            elif not waits(lease_id := pb.LeaseKeepAliveRequest.FromString(sent.data).ID):
                self.answer(sent, 200, pb.LeaseKeepAliveResponse(ID=lease_id, TTL=TTL_S).SerializeToString())


@pytest.fixture
def follower(monkeypatch):
    monkeypatch.setattr("etcdpy.api.peer.forwarded_calls.peer_connections_max", lambda: 4196)
    return Follower()


def test_renewals_share_a_few_requests_while_the_leader_pauses(follower):
    for lease_id in range(1, 1501):
        follower.renew(lease_id)
    assert len(follower.sent) == BATCHES_MAX
    for _ in range(BATCHES_MAX + 2):
        sent = follower.sent[0]
        follower.answer(sent, 200, batches.encode([TTL_S] * len(batches.decode(sent.data))))
    assert [(one.response.ID, one.response.TTL) for one in follower.results.values()] == [
        (lease_id, TTL_S) for lease_id in range(1, 1501)
    ]


def test_renewal_that_must_wait_leaves_its_batch(follower):
    follower.renew(1, -2)
    follower.answer(follower.sent[0], 200, batches.encode([batches.MUST_WAIT, TTL_S]))
    assert follower.results[-2].response.TTL == TTL_S
    assert [sent.path for sent in follower.sent] == [RENEW]
    follower.answer_like_etcd()
    assert follower.results[1].response.TTL == TTL_S


@pytest.mark.parametrize(("status", "body"), [(404, b"404 page not found"), (403, b""), (200, b"odd")])
def test_leader_without_batches_gets_single_renewals_until_it_changes(follower, status, body):
    follower.renew(*range(1, 101))
    follower.answer(follower.sent[0], status, body)
    assert [sent.path for sent in follower.sent] == [RENEW] * REQUESTS_MIN
    assert not follower.results
    follower.member.leader_id = 2
    follower.calls.leader_changed(2)
    follower.wait()
    follower.renew(101)
    assert {sent.to for sent in follower.sent} == {2}
    assert batches.decode(follower.sent[-1].data) == (101,)


def test_distant_etcd_leader_gets_enough_requests_at_once(follower):
    follower.renew(*range(1, 5001))
    for _ in range(10):
        follower.wait(0.05)
        follower.answer_like_etcd()
    assert len(follower.results) == 5000


def test_renewals_that_wait_at_an_etcd_leader_do_not_block_the_others(follower):
    follower.renew(*range(1, 202))
    for _ in range(4):
        follower.answer_like_etcd(waits=lambda lease_id: lease_id <= 200)
        follower.wait(SLOW_S + 0.06)
    assert list(follower.results) == [201]


def test_slow_handshakes_do_not_lead_to_more_of_them(follower):
    follower.spare_connections = lambda member_id: -len(follower.sent)
    follower.renew(*range(1, 1001))
    follower.answer_like_etcd()
    follower.wait(2.0)
    assert len(follower.sent) == DIALS_MIN


@pytest.mark.parametrize(("leader_id", "error"), [(0, NoLeader), (1, Timeout)])
def test_renewal_is_repeated_until_the_request_timeout(follower, leader_id, error):
    follower.member.leader_id = leader_id
    follower.renew(1)
    while not follower.results:
        for sent in list(follower.sent):
            assert sent.path == batches.PATH
            follower.answer(sent, 503)
        follower.wait(0.1)
    assert isinstance(follower.results[1].error, error)
    assert TIMEOUT_S <= follower.now < TIMEOUT_S + 0.3
