"""Which of the queued proposals go to Raft, and which go together."""

from unittest.mock import Mock

import pytest

from etcdpy.raft.messages import Role
from etcdpy.server.interfaces.proposals import PendingProposal, PendingProposals, ignore_result
from etcdpy.server.member import inbox as inbox_module
from etcdpy.server.member.inbox import Inbox

pytestmark = pytest.mark.patches  # the compiled inbox accepts only a real node

TERM = 5


@pytest.fixture
def node():
    return Mock(role=Role.LEADER, propose=Mock(return_value=TERM))


@pytest.fixture
def inbox(node):
    inbox = Inbox(node, PendingProposals(7), lambda: 0.0)
    for data in (b"first", b"second"):
        inbox.pending.add(PendingProposal(data, ignore_result, 0.0))
    return inbox


@pytest.mark.parametrize("term", [0, TERM - 2])
def test_a_leader_proposes_only_the_decisions_of_its_current_term(inbox, node, term):
    inbox.decisions += [(term, b"first"), (TERM, b"second")]
    assert inbox.propose_decisions(TERM) == [b"first"]
    node.propose.assert_called_once_with([b"second"])
    assert inbox.pending.of_term(TERM) == [b"second"]


def test_a_login_stays_in_one_part_with_its_copies(inbox, node, monkeypatch):
    monkeypatch.setattr(inbox_module, "PART_BYTES", 1)
    login = [b"copy", b"first", b"copy"]
    for data in login:
        inbox.add_request(data)
    inbox.propose_requests()
    node.propose.assert_called_once_with(login)
