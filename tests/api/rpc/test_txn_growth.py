"""The work for a Txn grows in proportion to its operations and compares, and that of one step does not."""

import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.api.rpc.port.http2_call import Http2Call
from etcdpy.api.rpc.services.long_read import LongRead
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.kv_requests import MessageTxn, convert_compare
from etcdpy.server.apply.compares import RangeCompares
from etcdpy.server.apply.steps import run_to_end
from etcdpy.server.apply.txn import plan_steps
from tests.api.rpc.fakes import FakeMember
from tests.api.rpc.harness import run_async, serving_member

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from etcdpy.state.mvcc import Store

pytestmark = [pytest.mark.land, pytest.mark.patches]

TXN = "/etcdserverpb.KV/Txn"
SIZES = (100, 800)
# Eight times the size may take this many times the work.
GROWTH_MAX = 10
COUNTED_MODULES = ("large_response.py", "long_read.py", "range_reader.py", "compares.py", "txn.py")


class Calls:
    """Counts the calls of functions, and the steps of generators, in `COUNTED_MODULES`."""

    def __init__(self) -> None:
        self.count = 0

    def __call__(self, frame: Any, event: str, argument: object) -> None:
        self.count += event == "call" and frame.f_code.co_filename.endswith(COUNTED_MODULES)


@contextmanager
def counted_calls() -> Iterator[Calls]:
    calls = Calls()
    before = sys.getprofile()
    sys.setprofile(calls)
    try:
        yield calls
    finally:
        sys.setprofile(before)


def key(number: int) -> bytes:
    return b"k%05d" % number


def filled_member(keys: int, value: bytes = b"v", rows_max: int = 32) -> FakeMember:
    member = FakeMember()
    member.config.max_txn_ops = 10_000
    member.state.store.rows_max = rows_max
    txn = member.state.store.begin()
    for number in range(keys):
        txn.put(key(number), value)
    member.publish(txn.end())
    return member


def get(number: int, **fields: Any) -> pb.RequestOp:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key(number), **fields))


def short_range(number: int, **fields: Any) -> pb.RequestOp:
    return get(number, range_end=key(number + 1), **fields)


def nested_write(number: int) -> pb.RequestOp:
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"other%d" % number))
    return pb.RequestOp(request_txn=pb.TxnRequest(success=[put, short_range(number)]))


def keys_of(response: pb.TxnResponse) -> list[bytes]:
    keys = []
    for operation in response.responses:
        keys += keys_of(operation.response_txn) + [kv.key for kv in operation.response_range.kvs]
    return keys


@pytest.mark.release
@pytest.mark.parametrize("is_chunked", [False, True], ids=["one piece", "chunks"])
@pytest.mark.parametrize(
    "operation",
    [get, short_range, nested_write, lambda number: short_range(number, sort_order="DESCEND")],
    ids=["gets", "ranges", "nested writes", "sorted"],
)
@run_async
async def test_ranges_take_linear_work(
    monkeypatch: pytest.MonkeyPatch, operation: Callable[[int], pb.RequestOp], is_chunked: bool
) -> None:
    monkeypatch.setattr("etcdpy.server.apply.txn.RESPONSE_BYTES_MAX", 1)
    if is_chunked:
        monkeypatch.setattr("etcdpy.api.rpc.services.large_response.TXN_RESPONSE_BYTES_MAX", 1)
    work = []
    for size in SIZES:
        request = pb.TxnRequest(success=map(operation, range(size)))
        async with serving_member(filled_member(size)) as client:
            with counted_calls() as calls:
                response = await client.send(TXN, request, pb.TxnResponse)
        assert keys_of(response) == list(map(key, range(size)))
        work.append(calls.count)
    assert 0 < work[1] < GROWTH_MAX * work[0]


@run_async
async def test_a_step_reads_several_short_ranges_and_reserves_the_memory_of_all(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("etcdpy.server.apply.txn.RESPONSE_BYTES_MAX", 0)
    monkeypatch.setattr("etcdpy.api.rpc.services.large_response.TXN_RESPONSE_BYTES_MAX", 1)
    reserve = LongRead._reserve_readers
    reserved = []

    def after_step(response: LongRead) -> None:
        reserve(response)
        if response._readers:
            held = sum(reader.sorted_bytes + 200 * reader.rows_in_memory for reader in response._readers)
            reserved.append((response._reader_bytes, held))

    monkeypatch.setattr(LongRead, "_reserve_readers", after_step)
    operations = [get(n) if n % 2 else short_range(n, sort_order="DESCEND") for n in range(600)]
    async with serving_member(filled_member(600, rows_max=1024)) as client:
        await client.send(TXN, pb.TxnRequest(success=operations), pb.TxnResponse)
    assert 15 < len(reserved) < 200  # two passes of about 60 ranges per step
    assert all(counted == held > 0 for counted, held in reserved)


@run_async
async def test_short_ranges_of_a_long_response_share_their_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcdpy.server.apply.txn.RESPONSE_BYTES_MAX", 0)
    monkeypatch.setattr("etcdpy.api.rpc.services.large_response.TXN_RESPONSE_BYTES_MAX", 1)
    write = Http2Call.continue_long_reply
    writes = []

    def counted_write(call: Http2Call, parts: list[bytes]) -> None:
        writes.append(parts)
        write(call, parts)

    monkeypatch.setattr(Http2Call, "continue_long_reply", counted_write)
    async with serving_member(filled_member(600, rows_max=1024)) as client:
        response = await client.send(TXN, pb.TxnRequest(success=map(get, range(600))), pb.TxnResponse)
    assert keys_of(response) == list(map(key, range(600)))
    assert 0 < len(writes) < 30


def version_compare(first: int, end: int, result: str = "GREATER", version: int = 0) -> pb.Compare:
    return pb.Compare(key=key(first), range_end=key(end), result=result, version=version)


def work_of_steps(store: Store, compares: RangeCompares) -> list[int]:
    work = []
    with counted_calls() as calls:
        for _ in compares.steps(store):
            work.append(calls.count)
            calls.count = 0
    return work


def test_compares_that_overlap_their_neighbours_take_linear_work() -> None:
    work = []
    for size in SIZES:
        member = filled_member(4 * size)
        requested = [version_compare(4 * number, 4 * number + 6) for number in range(size)]
        compares = RangeCompares(map(convert_compare, requested))
        work.append(sum(work_of_steps(member.state.store, compares)))
        assert not compares.has_failed
    assert 0 < work[1] < GROWTH_MAX * work[0]


def test_compares_of_the_same_keys_are_spread_over_steps() -> None:
    member = filled_member(100)
    requested = [convert_compare(version_compare(0, 100, "NOT_EQUAL", n)) for n in range(-1500, 1500)]
    compares = RangeCompares(requested)
    assert max(work_of_steps(member.state.store, compares)) < 1000
    assert [compare.number for compare in requested if not compares.holds(compare)] == [1]


@pytest.mark.parametrize("rows_max", [1, 2, 3, 5])
def test_a_compare_sees_its_first_and_last_key_at_any_place_in_a_page(rows_max: int) -> None:
    member = filled_member(12, rows_max=rows_max)
    member.write(key(6))
    spans = [(first, end) for first in range(12) for end in range(first + 1, 13)]
    requested = [convert_compare(version_compare(first, end, "EQUAL", 1)) for first, end in spans]
    compares = RangeCompares(requested)
    run_to_end(compares.steps(member.state.store))
    assert list(map(compares.holds, requested)) == [not first <= 6 < end for first, end in spans]


def test_puts_after_deletes_without_an_end_take_linear_work() -> None:
    work = []
    for size in SIZES:
        member = filled_member(size)
        request = pb.TxnRequest()
        for number in range(size):
            request.success.add(request_delete_range={"key": b"z%d" % number, "range_end": b"\0"})
            request.success.add(request_put={"key": key(number), "ignore_value": True})
        with counted_calls() as calls:
            run_to_end(plan_steps(member.state.store, member.state.lessor, MessageTxn(request)))
        work.append(calls.count)
    assert 0 < work[1] < GROWTH_MAX * work[0]
