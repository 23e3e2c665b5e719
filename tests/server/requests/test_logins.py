"""Whose passwords are checked, and in which order."""

from unittest.mock import Mock

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.raft_internal_pb2 import InternalAuthenticateRequest
from etcdpy.server.requests.logins import Logins


def test_connections_take_turns_and_callers_that_have_gone_cost_nothing():
    reads, running = [], []
    member = Mock(is_stopped=False, clock=lambda: 0.0, confirm_read=reads.append)
    member.state.auth.tokens.new_token_prefix.return_value = "word"
    logins = Logins(member, Mock(run=lambda job, done: running.append(done)), 1)
    callers = {}
    for name in ("a1", "a2", "a3", "a4", "b1", "c1", "d1"):  # the letter is the connection
        callers[name] = Mock(peer="10.0.0.1:1", transport=name[0], closed=False, on_cancel=None)
        logins.authenticate(pb.AuthenticateRequest(name=name), Mock(), callers[name])
    assert not running, "the password may have been changed through another member"

    callers["b1"].closed = True
    for confirmed in reads:
        confirmed(None)
    callers["a1"].closed = callers["c1"].closed = True
    callers["c1"].on_cancel()
    for _ in range(5):
        assert len(running) == 1
        running.pop()(True, None)
    assert not running
    proposed = [InternalAuthenticateRequest.FromString(call.args[1]) for call in member.propose.mock_calls]
    assert [login.name for login in proposed] == ["a2", "d1", "a3", "a4"]
