"""When a forwarded proposal reaches Raft."""

from types import SimpleNamespace

import pytest

from etcdpy.raft.messages import Entry, Message, MessageType
from etcdpy.server.apply.requests import encode_request
from etcdpy.server.loop.forwarded_proposals import HELD_BYTES_MAX, ForwardedProposals
from etcdpy.state.cluster.version import Version
from tests.server.three_members import ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the compiled buffer accepts only a real node


@pytest.mark.parametrize("obstacle", ["is_blocked", "is_slowed"])
def test_a_proposal_waits_only_while_there_is_an_obstacle(obstacle):
    stepped = []
    node = SimpleNamespace(takes_proposals=True, step=stepped.append)
    forwarded = ForwardedProposals(node, lambda: 0.0, 1.0)
    first, second, third = (SimpleNamespace(entries=[], number=number) for number in range(3))
    forwarded.step(first)
    setattr(forwarded, obstacle, True)
    forwarded.step(second)
    forwarded.release()
    assert stepped == [first]
    setattr(forwarded, obstacle, False)
    forwarded.step(third)
    forwarded.release()
    assert stepped == [first, second, third]


def test_the_limit_counts_only_the_proposals_that_still_wait():
    stepped, now = [], 0.0
    node = SimpleNamespace(step=stepped.append)
    forwarded = ForwardedProposals(node, lambda: now, 1.0)
    large = SimpleNamespace(entries=[SimpleNamespace(data=range(HELD_BYTES_MAX))])
    for waited_s, count in [(0.5, 1), (1.5, 1), (0.5, 2)]:
        node.takes_proposals = False
        forwarded.step(large)
        forwarded.step(large)
        now += waited_s
        node.takes_proposals = True
        forwarded.release()
        assert len(stepped) == count


@pytest.mark.parametrize("is_forwarded", [False, True])
@pytest.mark.parametrize(("version", "entries"), [(Version(3, 5), 3), (Version(3, 6), 1)])
def test_a_login_is_repeated_while_the_cluster_may_include_etcd_3_5(is_forwarded, version, entries):
    leader = ThreeMembers().elect()
    leader.member.state.membership.cluster_version = version
    last_index = leader.node.last_index
    if is_forwarded:
        login = Entry(0, 0, data=encode_request("authenticate", b"", 77))
        leader.raft_loop.step(Message(MessageType.PROP, leader.node.id, 2, entries=[login]))
    else:
        leader.member.propose("authenticate", b"", lambda result: None)
        leader.member.inbox.propose_requests()
    assert leader.node.last_index == last_index + entries
