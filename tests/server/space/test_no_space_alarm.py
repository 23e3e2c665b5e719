"""A member without space stops all writes of the cluster, also those proposed by other members."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply.alarms import NOSPACE
from etcdpy.server.interfaces.errors import NoSpace
from tests.server.three_members import ThreeMembers

if TYPE_CHECKING:
    from etcdpy.server.interfaces.proposals import Result

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member


@pytest.mark.parametrize("full_role", ["leader", "follower"])
def test_a_full_member_raises_the_alarm_when_it_applies(full_role: str) -> None:
    cluster = ThreeMembers()
    leader = cluster.elect()
    full = next(one for one in cluster.processes if (one is leader) == (full_role == "leader"))
    full.member.state.quota.limit_bytes = 1

    def put(key: bytes) -> Result:
        results: list[Result] = []
        leader.member.propose("put", pb.PutRequest(key=key).SerializeToString(), results.append)
        leader.run_pending()
        cluster.run_until(lambda: bool(results))
        return results[0]

    first = put(b"first")
    assert isinstance(first.error, NoSpace if full is leader else type(None))
    states = [process.member.state for process in cluster.processes]
    cluster.run_until(lambda: all(state.alarms.is_active(NOSPACE) for state in states))
    assert [alarm.memberID for alarm in states[0].alarms.list()] == [full.member.member_id]
    assert isinstance(put(b"second").error, NoSpace)
    for (
        state
    ) in states:  # the first put has been applied on all members, although the full one has returned an error
        assert state.store.get(b"first") is not None
        assert state.store.get(b"second") is None
