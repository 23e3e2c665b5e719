"""A write in steps has the same result as one at once, and nothing of it is seen or stored before its end."""

import random

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.kv_requests import MessageTxn
from etcdpy.server.apply.stepped_write import STAGED_ROWS_MAX
from etcdpy.server.apply.txn import RESPONSE_BYTES_MAX, read_txn
from etcdpy.server.interfaces.errors import UnreadableResponse
from etcdpy.state.lease import LeaseNotFound
from etcdpy.storage.backend import READ_ERRORS, Bucket
from tests.api.rpc.txn_operations import delete, get, nested, put
from tests.server.apply.stepped_state import KEYS, State

pytestmark = pytest.mark.land

ROWS_MAX = 4
LEASES = (7, -1)


@pytest.fixture
def open_state(tmp_path):
    opened = []

    def open_one(name, rows_max):
        opened.append(State(tmp_path / name, rows_max))
        return opened[-1]

    yield open_one
    for state in opened:
        state.backend.abandon()


def puts(keys, lease=0):
    return [pb.RequestOp(request_put={"key": key, "value": b"v", "lease": lease}) for key in keys]


def random_request(rng):
    start, end = sorted(rng.sample(KEYS, 2))
    delete = pb.DeleteRangeRequest(key=start, range_end=rng.choice((end, b"\0")), prev_kv=rng.random() < 0.5)
    read = pb.RequestOp(request_range={"key": b"\0", "range_end": b"\0"})
    exist = pb.Compare(key=start, range_end=end, result=pb.Compare.GREATER, version=0)
    write = puts(rng.sample(KEYS, rng.choice((1, 30))), rng.choice((0, *LEASES)))
    return rng.choice(
        (
            delete,
            pb.LeaseRevokeRequest(ID=rng.choice(LEASES)),
            pb.TxnRequest(success=[*write, read]),
            pb.TxnRequest(success=write),
            pb.TxnRequest(
                compare=[exist], success=[pb.RequestOp(request_delete_range=delete), read], failure=write
            ),
        )
    )


def test_steps_are_invisible_and_have_the_same_result(open_state, seed):
    rng, stepped, whole = random.Random(seed), open_state("stepped", ROWS_MAX), open_state("whole", 10**6)
    seen = []

    def look():
        if rng.random() < 0.2:
            stepped.backend.flush_sync()
            seen.append(stepped.contents() == whole.contents())

    for _ in range(60):
        request = random_request(rng)
        for state in (stepped, whole):
            for lease in LEASES:
                if state.lessor.lookup(lease) is None:
                    state.lessor.grant(lease, 60)
        assert stepped.apply(request, look) == whole.apply(request), request
        assert stepped.contents() == whole.contents()
        assert stepped.lessor.lease_by_key == whole.lessor.lease_by_key
        assert stepped.hub.revision == whole.store.revision
    assert len(seen) > 50
    assert all(seen)


@pytest.mark.parametrize("end", ["close", "abandon"])
@pytest.mark.parametrize("steps", [3, 8])
def test_a_stop_between_two_steps_stores_nothing_of_the_entry(open_state, end, steps):
    state = open_state("db", ROWS_MAX)
    state.lessor.grant(7, 60)
    state.apply(pb.TxnRequest(success=puts(KEYS, 7)))
    state.backend.flush_sync()
    before = state.contents()
    write = state.begin(pb.LeaseRevokeRequest(ID=7))
    for _ in range(steps):
        assert write.resume(ROWS_MAX) is None
        state.backend.flush_sync()
    getattr(state.backend, end)()
    again = open_state("db", ROWS_MAX)
    assert again.contents() == before
    assert again.lessor.lookup(7) is not None


def test_deleted_keys_count_as_work(open_state):
    state = open_state("db", ROWS_MAX)
    state.apply(pb.TxnRequest(success=puts(KEYS)))
    everything = pb.DeleteRangeRequest(key=b"\0", range_end=b"\0")
    state.apply(everything)
    pauses = []
    assert state.apply(everything, lambda: pauses.append(1)) == b""
    assert len(pauses) >= len(KEYS) // ROWS_MAX


def test_a_missing_previous_value_fails_the_response_after_the_whole_delete(open_state):
    state = open_state("db", ROWS_MAX)
    state.apply(pb.TxnRequest(success=puts(KEYS)))
    state.backend.delete(Bucket.KEY, state.backend.last(Bucket.KEY)[0])
    with pytest.raises(UnreadableResponse, match="was applied, but the record at revision 2"):
        state.apply(pb.DeleteRangeRequest(key=b"\0", range_end=b"\0", prev_kv=True))
    assert (state.store.revision, state.store.counts.total) == (3, 0)


def test_a_refused_request_leaves_no_open_transaction(open_state):
    state = open_state("db", ROWS_MAX)
    with pytest.raises(LeaseNotFound):
        state.apply(pb.TxnRequest(success=puts(KEYS[:-1]) + puts(KEYS[-1:], 9)))
    assert (state.store.open_txn, state.store.revision) == (None, 1)


@pytest.mark.parametrize(
    ("operations", "is_staged"),
    [
        ([delete(KEYS[0], KEYS[12])], False),
        ([delete(KEYS[0], KEYS[12], prev_kv=True)], True),
        ([delete(KEYS[0], KEYS[12]), nested(delete(KEYS[28], b"\0"))], True),
        ([delete(KEYS[0], KEYS[12]), nested(*puts(KEYS[28:]))], True),
    ],
)
def test_all_operations_together_decide_whether_a_txn_is_staged(open_state, operations, is_staged):
    state = open_state("db", 20)
    state.apply(pb.TxnRequest(success=puts(KEYS)))
    write = state.begin(pb.TxnRequest(success=operations))
    write.resume(1000)
    assert write.needs_flush == is_staged


def test_a_long_delete_takes_short_steps_and_returns_each_previous_value_once(open_state):
    state, keys = open_state("db", 2 * STAGED_ROWS_MAX), [b"%04d" % number for number in range(1100)]
    state.apply(pb.TxnRequest(success=puts(keys)))
    pauses = []
    everything = pb.DeleteRangeRequest(key=b"\0", range_end=b"\0", prev_kv=True)
    response = pb.DeleteRangeResponse.FromString(state.apply(everything, lambda: pauses.append(1)))
    assert [kv.key for kv in response.prev_kvs] == keys
    assert len(pauses) > len(keys) // STAGED_ROWS_MAX


@pytest.mark.parametrize(("value_bytes", "rows_max"), [(0, ROWS_MAX), (RESPONSE_BYTES_MAX // 2, 100)])
def test_the_ranges_of_a_txn_share_the_rows_and_bytes_of_one_step(open_state, value_bytes, rows_max):
    state = open_state("db", rows_max)
    state.apply(pb.TxnRequest(success=[put(b"a", bytes(value_bytes))]))
    response = read_txn(state.store, MessageTxn(pb.TxnRequest(success=[get(b"a", range_end=b"b")] * 10)))
    assert len(response.ranges) >= 10 - ROWS_MAX


@pytest.mark.parametrize("writes", [False, True])
def test_a_txn_whose_response_fails_does_not_hold_up_compactions(open_state, writes):
    state = open_state("db", ROWS_MAX)
    state.apply(pb.TxnRequest(success=puts(KEYS)))
    state.backend.delete(Bucket.KEY, state.backend.last(Bucket.KEY)[0])
    long_read = get(KEYS[0], range_end=KEYS[30])
    for reads in ([long_read, get(KEYS[-1])], [get(KEYS[-1], range_end=b"z"), long_read]):
        if writes:
            with pytest.raises(UnreadableResponse):
                state.apply(pb.TxnRequest(success=[*reads, put(b"new")]))
        else:
            with pytest.raises(READ_ERRORS):
                read_txn(state.store, MessageTxn(pb.TxnRequest(success=reads)))
    state.apply(pb.TxnRequest(success=[put(b"later")]))
    state.store.compact(state.store.revision)
    assert not state.store.compactor.is_held
