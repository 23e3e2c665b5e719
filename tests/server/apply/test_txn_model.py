"""Random Txns are checked and applied as by a model that handles one key at a time.

There are few keys, so that their ranges overlap, touch and nest. Some ranges are empty or have no end.
"""

import operator
import random
from collections import Counter
from unittest.mock import Mock

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.kv_requests import MessageTxn, convert_compare
from etcdpy.server.apply.compares import RangeCompares
from etcdpy.server.apply.permissions import PermissionChecks
from etcdpy.server.apply.quota import KEY_OVERHEAD_BYTES, estimate_size
from etcdpy.server.apply.request_checks import KeyIntervals, check_txn
from etcdpy.server.apply.steps import run_to_end
from etcdpy.server.interfaces.errors import DuplicateKey, KeyNotFound
from etcdpy.state.auth import NO_USER
from etcdpy.state.lease import LeaseNotFound
from etcdpy.state.mvcc import Compacted, FutureRevision
from tests.api.rpc.txn_operations import delete, get, nested, put
from tests.server.apply.stepped_state import State
from tests.support.model import StoreModel, is_in_range

pytestmark = pytest.mark.land

KEYS = [b"%d" % number for number in range(10)]
ENDS = [*KEYS, b"z", b"\0", b"\0"]
LEASES, MISSING_LEASE = (0, 1, 2), 3
# By the numbers of `Compare.target` and `Compare.result`.
FIELDS = ("version", "create_revision", "mod_revision", "value", "lease")
RELATIONS = (operator.eq, operator.gt, operator.lt, operator.ne)


@pytest.fixture
def state(tmp_path):
    state = State(tmp_path / "db", 3)
    for lease in LEASES[1:]:
        state.lessor.grant(lease, 60)
    yield state
    state.backend.abandon()


def any_compare(rng, ends):
    target, number = rng.randrange(5), rng.randrange(4)
    operand = {FIELDS[target]: b"%d" % number if FIELDS[target] == "value" else number}
    key, end = rng.choice(KEYS), rng.choice(ends)
    return pb.Compare(key=key, range_end=end, target=target, result=rng.randrange(4), **operand)


def any_operation(rng, revisions, levels):
    key, end, kind = rng.choice(KEYS), rng.choice(ENDS + [b""] * 6), rng.random()
    if kind < 0.3:
        fields = {"value": b"%d" % rng.randrange(3), "lease": rng.choice((*LEASES * 9, MISSING_LEASE))}
        if rng.random() < 0.2:
            fields["ignore_" + (name := rng.choice(("value", "lease")))] = True
            del fields[name]
        return put(key, prev_kv=rng.random() < 0.5, **fields)
    if kind < 0.42:
        return delete(key, end, prev_kv=rng.random() < 0.5)
    if kind < 0.75 or not levels:
        return get(key, range_end=end, limit=rng.choice((0, 0, 1, 4)), revision=rng.choice(revisions))
    return pb.RequestOp(request_txn=any_txn(rng, revisions, levels - 1))


def any_txn(rng, revisions=(0,), levels=2):
    success, failure = (
        [any_operation(rng, revisions, levels) for _ in range(rng.randrange(4))] for _ in "ab"
    )
    compares = [any_compare(rng, ENDS + [b""] * 6) for _ in range(rng.randrange(3))]
    return pb.TxnRequest(compare=compares, success=success, failure=failure)


def of_kind(kind, *branches):
    return [getattr(one, kind) for branch in branches for one in branch if one.HasField(kind)]


def holds(model, compare):
    name = FIELDS[compare.target]
    found = [getattr(kv, name) for kv in model.range(compare.key, compare.range_end)]
    if name == "value" and not found:
        return False
    return all(RELATIONS[compare.result](one, getattr(compare, name)) for one in found or [0])


def select(model, txn, response):
    """Yield each operation of the selected branches, with the place for its response."""
    response.succeeded = all(holds(model, compare) for compare in txn.compare)
    for operation in txn.success if response.succeeded else txn.failure:
        kind = operation.WhichOneof("request")
        request, answer = getattr(operation, kind), response.responses.add()
        answer = getattr(answer, kind.replace("request", "response"))
        answer.header.SetInParent()
        yield from select(model, request, answer) if kind == "request_txn" else [(request, answer)]


def first_error(model, requests):
    deleted = set()
    for request in requests:
        if isinstance(request, pb.DeleteRangeRequest):
            deleted.update(model.range(request.key, request.range_end))
        elif isinstance(request, pb.RangeRequest):
            if request.revision > model.revision:
                return FutureRevision
            if 0 < request.revision < model.compact_revision:
                return Compacted
        elif request.lease == MISSING_LEASE:
            return LeaseNotFound
        elif (request.ignore_value or request.ignore_lease) and model.get(request.key) in {None, *deleted}:
            return KeyNotFound
    return None


def execute(model, request, answer):
    if isinstance(request, pb.PutRequest):
        old = model.get(request.key)
        value = old.value if request.ignore_value else request.value
        model.put(request.key, value, old.lease if request.ignore_lease else request.lease)
        if old and request.prev_kv:
            answer.prev_kv.MergeFromString(old.encode())
    elif isinstance(request, pb.DeleteRangeRequest):
        found = model.range(request.key, request.range_end)
        model.delete(request.key, request.range_end)
        answer.MergeFrom(
            pb.DeleteRangeResponse(
                deleted=len(found), prev_kvs=[kv._asdict() for kv in found if request.prev_kv]
            )
        )
    else:
        found = model.range(request.key, request.range_end, request.revision or None)
        kvs = [kv._asdict() for kv in found[: request.limit or None]]
        answer.MergeFrom(pb.RangeResponse(kvs=kvs, count=len(found), more=len(kvs) < len(found)))
    answer.header.revision = model.revision + bool(model.uncommitted)


def apply_to_both(state, model, txn):
    """Compare the responses and the states. Return the type of the error, if there is one."""
    response = pb.TxnResponse()
    selected = list(select(model, txn, response))
    if error := first_error(model, [request for request, _ in selected]):
        with pytest.raises(error):
            state.apply(txn)
    else:
        for request, answer in selected:
            execute(model, request, answer)
        model.commit()
        assert pb.TxnResponse.FromString(state.apply(txn)) == response, txn
    assert state.store.revision == model.revision, txn
    assert state.store.range(b"\0", b"\0").kvs == [kv.encode() for kv in model.range()], txn
    assert state.lessor.lease_by_key == {kv.key: kv.lease for kv in model.range() if kv.lease}, txn
    return error


def written_keys(branch):
    """Return the keys that a branch puts and deletes, or raise DuplicateKey by the rules of etcd."""
    puts, deleted = set(), set()
    for one in of_kind("request_delete_range", branch):
        if one.range_end != b"\0":
            deleted |= {key for key in KEYS if is_in_range(key, one.key, one.range_end)}
    groups = [
        (written_keys(txn.success), written_keys(txn.failure)) for txn in of_kind("request_txn", branch)
    ]
    groups = [(first[0] | second[0], first[1] | second[1]) for first, second in groups]
    for new_puts, new_deleted in groups + [({one.key}, set()) for one in of_kind("request_put", branch)]:
        if new_puts & (puts | deleted):
            raise DuplicateKey
        puts |= new_puts
        deleted |= new_deleted
    return puts, deleted


def test_txns_have_the_results_of_the_model(state):
    rng, model, outcomes = random.Random(1), StoreModel(), Counter()
    for number in range(500):
        if number % 10 == 0:
            apply_to_both(state, model, pb.TxnRequest(success=map(put, rng.sample(KEYS, 8))))
        if number % 50 == 0:
            model.compact_revision = model.revision
            state.store.compact(model.revision)
            assert not state.store.compactor.is_held
            while state.store.compactor.step():
                pass
        limits = (max(model.compact_revision - 1, 0), model.compact_revision, model.revision + 1)
        txn = any_txn(rng, (*limits, model.revision, *[0] * 20))
        try:
            written_keys(txn.success)
            written_keys(txn.failure)
        except DuplicateKey:
            with pytest.raises(DuplicateKey):
                check_txn(txn, 128)
            outcomes[DuplicateKey] += 1
        else:
            check_txn(txn, 128)
            outcomes[apply_to_both(state, model, txn)] += 1
    assert outcomes.keys() == {None, DuplicateKey, KeyNotFound, LeaseNotFound, Compacted, FutureRevision}


@pytest.mark.parametrize("starts", [(b"2", b"6"), (b"6", b"2")])
def test_a_put_cannot_keep_the_value_of_a_key_that_any_earlier_delete_covers(state, starts):
    model = StoreModel()
    for key in KEYS:
        apply_to_both(state, model, pb.TxnRequest(success=map(put, KEYS)))
        operations = [delete(starts[0], b"\0"), nested(delete(starts[1], b"\0")), put(key, ignore_value=True)]
        error = apply_to_both(state, model, pb.TxnRequest(success=operations))
        assert error is (KeyNotFound if key >= b"2" else None)


def test_range_compares_that_are_evaluated_together_hold_as_they_do_alone(state):
    """Most keys are equal, so a compare often depends on a single key."""
    rng, model = random.Random(1), StoreModel()
    keys = [key for key in KEYS if key not in b"45"]
    apply_to_both(state, model, pb.TxnRequest(success=[put(key, b"1", lease=1) for key in keys]))
    for key, value, lease in [(b"7", b"3", 2), (b"1", b"0", 0), (b"9", b"2", 2)]:
        apply_to_both(state, model, pb.TxnRequest(success=[put(key, value, lease=lease)]))
        for _ in range(250):
            state.store.rows_max = rng.choice((1, 2, 3, 100))
            shared_ends = rng.sample(ENDS, 3)
            compares = [any_compare(rng, shared_ends) for _ in range(rng.choice((1, 2, 3, 5, 12)))]
            together = RangeCompares(map(convert_compare, compares))
            run_to_end(together.steps(state.store))
            expected = [holds(model, compare) for compare in compares]
            assert [together.holds(convert_compare(one)) for one in compares] == expected, compares
            assert together.has_failed != all(expected)
    state.store.compact(state.store.revision)
    assert not state.store.compactor.is_held


def test_compares_that_differ_in_one_field_have_their_own_results(state):
    model = StoreModel()
    apply_to_both(state, model, pb.TxnRequest(success=[put(key, b"1") for key in KEYS[:5]]))
    fields = [{"value": b"1", "target": "VALUE"}, {"value": b"2", "target": "VALUE"}, {"version": 1}]
    fields += [{"version": 2}, {"mod_revision": 2, "target": "MOD"}, {"version": 2, "result": "LESS"}]
    ranges = [(b"0", b"z"), (b"7", b"z"), (b"0", b"0")]
    compares = [pb.Compare(key=key, range_end=end, **one) for one in fields for key, end in ranges]
    apply_to_both(state, model, pb.TxnRequest(success=[nested(compare=[one]) for one in compares]))


def test_joined_intervals_contain_the_keys_of_each_one():
    rng = random.Random(1)
    for _ in range(300):
        joined, expected = KeyIntervals(), set()
        for _ in range(6):
            first = rng.randrange(2, 20)
            end = first + rng.choice((-2, 0, 1, 1, 2, 3, 9))
            joined.add(bytes([first]), bytes([end]))
            expected.update(range(first, end))
            assert {number for number in range(30) if bytes([number]) in joined} == expected


def needed_permissions(txn):
    branches = txn.success, txn.failure
    for read in (*txn.compare, *of_kind("request_range", *branches)):
        yield "check_read", read.key, read.range_end
    for write in of_kind("request_put", *branches) + of_kind("request_delete_range", *branches):
        keys = write.key, getattr(write, "range_end", b"")
        yield "check_write", *keys
        if write.prev_kv:
            yield "check_read", *keys
        if getattr(write, "lease", 0):
            yield "check_lease", write.lease, b""
    for inner in of_kind("request_txn", *branches):
        yield from needed_permissions(inner)


@pytest.mark.patches
def test_a_txn_needs_the_permissions_for_everything_in_it():
    rng, auth = random.Random(1), Mock()
    checks = PermissionChecks(auth, None, None)
    checks.check_lease = auth.check_lease
    for _ in range(300):
        txn = any_txn(rng)
        auth.reset_mock()
        checks.check_txn(NO_USER, MessageTxn(txn))
        asked = {(name, *arguments[1:], b"")[:3] for name, arguments, _ in auth.method_calls}
        assert asked == set(needed_permissions(txn)), txn


def larger_branch_bytes(txn):
    return max(
        sum(KEY_OVERHEAD_BYTES + len(one.key + one.value) for one in of_kind("request_put", branch))
        + sum(map(larger_branch_bytes, of_kind("request_txn", branch)))
        for branch in (txn.success, txn.failure)
    )


def test_the_quota_counts_the_larger_branch_at_each_level():
    rng = random.Random(1)
    for txn in (any_txn(rng) for _ in range(100)):
        assert estimate_size(MessageTxn(txn)) == larger_branch_bytes(txn), txn
