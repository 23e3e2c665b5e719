"""Txns with large ranges, which are read in steps after the Txn has been applied."""

import asyncio
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from etcdpy.api.rpc.services.read_only_txn import CountedReads
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.wire.kv_requests import MessageTxn, convert_compare
from etcdpy.server.apply.compares import RangeCompares
from etcdpy.server.apply.request_checks import check_txn
from etcdpy.server.apply.txn import read_txn
from etcdpy.server.interfaces.errors import KeyNotFound, ServerError
from etcdpy.state.lease import Lessor
from etcdpy.state.mvcc import Compacted, FutureRevision, Store
from etcdpy.storage.backend import Backend
from tests.api.rpc.fakes import FakeMember, ModelStore, read_range
from tests.api.rpc.harness import run_async, serving_member
from tests.api.rpc.txn_operations import NullBackend, delete, get, nested, put
from tests.support.applying import apply_txn
from tests.support.tiers import examples

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.land

TXN = "/etcdserverpb.KV/Txn"
KEYS = st.integers(0, 30).map(lambda number: b"k%02d" % number)
ENDS = KEYS | st.sampled_from([b"", b"\0", b"z"])
VALUES = [b"", b"\0", b"\0\0", b"\0\xff", b"1", b"10", b"2"]
REVISIONS = st.sampled_from([0, 0, 0, -1, 2, 5, 20])


@st.composite
def ranges(draw: st.DrawFn) -> pb.RangeRequest:
    request = pb.RangeRequest(
        key=draw(KEYS), range_end=draw(ENDS), revision=draw(REVISIONS), limit=draw(st.integers(-1, 9))
    )
    request.sort_order = draw(st.sampled_from([0, 0, 1, 2]))
    request.sort_target = draw(st.sampled_from([0, 0, 1, 2, 3, 4]))
    request.keys_only = draw(st.booleans())
    if draw(st.integers(0, 5)) == 0:
        request.count_only = True
    if draw(st.integers(0, 5)) == 0:
        request.min_mod_revision, request.max_create_revision = 4, 30
    return request


@st.composite
def compares(draw: st.DrawFn) -> pb.Compare:
    compare = pb.Compare(key=draw(KEYS), range_end=draw(ENDS), result=draw(st.integers(0, 3)))
    member = draw(st.sampled_from(["version", "create_revision", "mod_revision", "lease", "value"]))
    compare.target = draw(st.integers(0, 4))
    setattr(compare, member, draw(st.sampled_from([b"", b"2", b"5"]) if member == "value" else REVISIONS))
    return compare


operations = st.deferred(
    lambda: st.one_of(
        ranges().map(lambda request: pb.RequestOp(request_range=request)),
        ranges().map(lambda request: pb.RequestOp(request_range=request)),
        st.builds(put, KEYS, st.sampled_from([b"1", b"3", b"v" * 200])),
        st.builds(delete, KEYS, ENDS, prev_kv=st.booleans()),
        txns.map(lambda request: pb.RequestOp(request_txn=request)),
    )
)
txns = st.builds(
    lambda compare, success, failure: pb.TxnRequest(compare=compare, success=success, failure=failure),
    st.lists(compares(), max_size=3),
    st.lists(operations, max_size=5),
    st.lists(operations, max_size=2),
)


@pytest.fixture
def small_responses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Read in steps of four rows, and collect no more than forty keys of a response."""
    monkeypatch.setattr("etcdpy.state.mvcc.range_reader.STEP_ROWS_MAX", 4)
    monkeypatch.setattr("etcdpy.api.rpc.services.large_response.RESPONSE_KEYS_MAX", 40)


@pytest.fixture
def stores(tmp_path: Path) -> Iterator[tuple[Store, ModelStore]]:
    """The store, and a simple model of it that reads everything at once."""
    backend = Backend.open(tmp_path / "db", sync=False)
    yield Store(backend, segment_keys_max=4), ModelStore()
    backend.close()


def execute(store: Any, request: pb.TxnRequest) -> Any:
    """Apply a Txn and return its response or the type of its error. Large ranges have not been read yet."""
    txn = store.begin()
    try:
        return apply_txn(txn, Lessor(NullBackend(), 2), request)
    except (KeyNotFound, Compacted, FutureRevision) as error:
        return type(error)
    finally:
        txn.end()


def decode(response: Any) -> Any:
    return response if isinstance(response, type) else pb.TxnResponse.FromString(response.SerializeToString())


@pytest.mark.patches
@pytest.mark.usefixtures("small_responses")
@settings(
    max_examples=examples(60), deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(st.lists(txns, min_size=5, max_size=20))
def test_later_writes_are_not_in_the_response(
    stores: tuple[Store, ModelStore], requests: list[pb.TxnRequest]
) -> None:
    found, expected = [], []
    for request in requests:
        try:
            check_txn(request, 128)
        except ServerError:
            continue
        for store, responses in zip(stores, (found, expected), strict=True):
            responses.append(execute(store, request))
    # The ranges are read now, after all Txns have been applied.
    assert list(map(decode, found)) == list(map(decode, expected))
    assert not stores[0].compactor.is_held


@pytest.mark.patches
@pytest.mark.usefixtures("small_responses")
@settings(
    max_examples=examples(200), deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(request=ranges())
def test_range_read_in_steps_equals_the_model(
    stores: tuple[Store, ModelStore], request: pb.RangeRequest
) -> None:
    store = stores[0]
    if store.revision == 1:
        for number in range(60):
            key, value = (
                b"k%02d" % (number * 7 % 30),
                VALUES[number % 7],
            )
            for one in stores:
                execute(one, pb.TxnRequest(success=[delete(key) if number % 11 == 0 else put(key, value)]))
    expected = read_range(stores[1], request)
    pages = store.open_range(request)
    for keeps_order in (True, False, True):
        kvs: list[bytes] = []
        while not pages.at_end:
            kvs += pages.read()
        assert (kvs, pages.count, pages.has_more) == (expected.kvs, expected.count, expected.more)
        pages.rewind(keeps_order)
    pages.close()


def holds_for_each_key(kvs: list[KeyValue], compare: pb.Compare) -> bool:
    """Check a compare for each key of a range. An empty range counts as one missing key."""
    name = pb.Compare.CompareTarget.Name(compare.target).lower()
    name = {"create": "create_revision", "mod": "mod_revision"}.get(name, name)
    wanted = getattr(compare, name)
    found = [getattr(kv, name) for kv in kvs]
    if not found:
        if name == "value":
            return False
        found = [0]
    if compare.result == pb.Compare.EQUAL:
        return all(value == wanted for value in found)
    if compare.result == pb.Compare.NOT_EQUAL:
        return all(value != wanted for value in found)
    return all(value > wanted if compare.result == pb.Compare.GREATER else value < wanted for value in found)


@settings(
    max_examples=examples(300), deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(requested=st.lists(compares(), min_size=1, max_size=6))
def test_range_compare_holds_if_it_holds_for_each_key(
    stores: tuple[Store, ModelStore], requested: list[pb.Compare]
) -> None:
    store = stores[0]
    if store.revision == 1:
        for number in range(60):
            execute(store, pb.TxnRequest(success=[put(b"k%02d" % (number * 7 % 25), b"%d" % (number % 7))]))
    requested = [compare for compare in requested if compare.range_end]
    range_compares = RangeCompares(map(convert_compare, requested))
    for _ in range_compares.steps(store):
        pass
    for compare in requested:
        kvs = [KeyValue.FromString(kv) for kv in store.range(compare.key, compare.range_end).kvs]
        assert range_compares.holds(convert_compare(compare)) == holds_for_each_key(kvs, compare), compare


def test_followers_do_not_read_the_ranges_of_a_txn(stores: tuple[Store, ModelStore]) -> None:
    store, _ = stores
    execute(store, pb.TxnRequest(success=[put(b"a"), put(b"b")]))
    reads = store.metrics.ranges
    request = pb.TxnRequest(
        success=[put(b"c"), *[get(b"a", range_end=b"z")] * 10, delete(b"a", prev_kv=True)]
    )
    txn = store.begin()
    apply_txn(txn, Lessor(NullBackend(), 2), request, needs_response=False)
    txn.end()
    assert store.metrics.ranges == reads
    assert store.get(b"a") is None


@pytest.mark.parametrize("compares", [1, 100])
def test_many_compares_share_one_read(stores: tuple[Store, ModelStore], compares: int) -> None:
    store, _ = stores
    for start in range(0, 2000, 100):
        execute(store, pb.TxnRequest(success=[put(b"%04d" % key) for key in range(start, start + 100)]))
    request = pb.TxnRequest(
        compare=[
            pb.Compare(
                key=b"%04d" % number, range_end=b"z", target="VERSION", version=number + 2, result="LESS"
            )
            for number in range(compares)
        ]
    )
    reads = CountedReads(store)
    assert decode(read_txn(reads, MessageTxn(request))).succeeded
    assert reads.count == 1


@pytest.mark.patches
@pytest.mark.usefixtures("small_responses", "transport")
@run_async
async def test_large_response_equals_small_one() -> None:
    member = FakeMember()
    for number in range(50):
        member.write(b"k%02d" % number, b"v" * 100 * number)
    everything = get(b"k", range_end=b"l")
    request = pb.TxnRequest(
        success=[
            get(b"k01"),
            everything,
            put(b"k01", b"new", prev_kv=True),
            nested(everything, nested(everything, get(b"k", range_end=b"l", sort_order="DESCEND"))),
            nested(),
            get(b"k", range_end=b"l", limit=30),
        ]
    )
    async with serving_member(member) as client:
        response = await client.send(TXN, request, pb.TxnResponse)
    model = ModelStore()
    for number in range(50):
        execute(model, pb.TxnRequest(success=[put(b"k%02d" % number, b"v" * 100 * number)]))
    expected = execute(model, request)
    assert response.header.revision == member.state.store.revision == model.revision
    response.ClearField("header")
    assert response == expected


@pytest.mark.patches
@pytest.mark.usefixtures("transport")
@run_async
async def test_range_compares_use_the_state_at_their_start() -> None:
    member = FakeMember()
    for number in range(3000):
        member.write(b"k%04d" % number)
    revision = member.state.store.revision
    unchanged = pb.Compare(key=b"k", range_end=b"l", target="VERSION", version=1)
    request = pb.TxnRequest(compare=[unchanged], success=[get(b"k2999")], failure=[get(b"k0000")])
    async with serving_member(member) as client:
        requested = asyncio.ensure_future(client.send(TXN, request, pb.TxnResponse))
        store = member.state.store
        with patch.object(store, "open_range", wraps=store.open_range) as open_range:
            while not open_range.called:
                await asyncio.sleep(0)
        member.write(b"k2999", b"new")
        response = await requested
        assert response.succeeded
        assert response.header.revision == revision
        assert response.responses[0].response_range.kvs[0].value == b""
        assert not (await client.send(TXN, request, pb.TxnResponse)).succeeded
