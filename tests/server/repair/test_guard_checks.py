"""The checks of `DamageGuard` on a mock of the member."""

from itertools import pairwise
from unittest.mock import Mock

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.kv_requests import MessageTxn
from etcdpy.server.interfaces.damage import Damage, PhaseTrigger
from etcdpy.server.interfaces.errors import Damaged, DataLoss, Outvoted
from etcdpy.server.repair.damage_guard import DamageGuard
from etcdpy.state.mvcc.errors import Finding

pytestmark = pytest.mark.land


@pytest.fixture
def member():
    return Mock(is_stopped=False, state=Mock(damage=Damage()))


def test_an_outvoted_member_is_called_damaged_only_after_a_finding(member):
    member.state.damage.set_opponents([2, 3], True)
    assert type(DamageGuard(member).refusal) is Outvoted
    member.state.damage.add(Finding("damage"))
    assert type(DamageGuard(member).refusal) is Damaged


def test_a_damaged_index_entry_blocks_its_key_but_a_damaged_record_does_not(member):
    member.state.damage.add(Finding("record", b"a", is_record=True))
    member.state.damage.add(Finding("index entry", b"b"))
    member.state.damage.move(PhaseTrigger.NO_HEALTHY_PEER)
    DamageGuard(member).check_keys([(b"a", b"b", 0), (b"c", b"\0", 0)])
    with pytest.raises(DataLoss, match="'b'"):
        DamageGuard(member).check_keys([(b"b", b"\0", 0)])


def test_a_large_write_is_checked_in_steps_and_gets_one_result(member):
    steps = []
    results = []
    member.scheduler.add = steps.append
    member.state.store.configure_mock(rows_max=10, check_values=lambda *_: [10, 10, 1])
    DamageGuard(member).check_write([(b"a", b"z")], [], results.append)
    for _ in range(2):
        assert (len(steps), results) == (1, [])
        steps.pop()()
    assert (steps, results) == ([], [None])


@pytest.mark.parametrize("bad_key", [None, b"1999"])
@pytest.mark.parametrize("kind", ["request_put", "request_range"])
def test_the_keys_of_a_large_txn_are_looked_up_in_steps(member, kind, bad_key):
    steps, results, looked_up = [], [], []

    def is_bad(key):
        looked_up.append(key)
        return key == bad_key

    member.scheduler.add = steps.append
    member.state.store.configure_mock(
        rows_max=100,
        has_bad_entry=is_bad,
        can_write=lambda key, may_block: not is_bad(key),
        check_values=lambda *_: [],
    )
    request = pb.TxnRequest(success=[{kind: {"key": b"%d" % number}} for number in range(2000)])
    DamageGuard(member).check_request(MessageTxn(request), lambda: True, results.append)
    counts = [0, len(looked_up)]
    while steps:
        steps.pop()()
        counts.append(len(looked_up))
    assert len(set(looked_up)) == 2000
    assert max(after - before for before, after in pairwise(counts)) <= 100
    assert [type(result) for result in results] == [DataLoss if bad_key else type(None)]
    assert member.note_damage.called == bool(bad_key)
