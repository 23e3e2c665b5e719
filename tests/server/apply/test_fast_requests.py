"""The fast path for Puts, deletes and Txns decodes and executes requests like the general path."""

import random
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from etcdpy.proto.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from etcdpy.proto.wire.fast_requests import (
    COMPARES_MAX,
    fast_decode_delete,
    fast_decode_flat_txn,
    fast_decode_put,
    fast_decode_txn,
)
from etcdpy.proto.wire.kv_requests import DecodedDelete, DecodedPut, MessageTxn, convert_put
from etcdpy.server.apply.permissions import PermissionChecks
from etcdpy.server.apply.request_checks import check_put, check_txn, is_txn_read_only, is_txn_serializable
from etcdpy.server.apply.requests import convert_request
from etcdpy.server.apply.short_writes import apply_short_txn
from etcdpy.server.interfaces.errors import KeyNotFound, ServerError
from etcdpy.state.auth import NO_USER
from etcdpy.state.lease import LeaseNotFound, Lessor
from etcdpy.state.mvcc import Store
from etcdpy.storage.backend import Backend
from tests.support.applying import apply_txn, as_message, execute_put, without_empty_unions

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

pytestmark = pytest.mark.land

KEYS = st.sampled_from([b"", b"a", b"b", b"a-key-of-several-bytes", b"k" * 200])
VALUES = st.sampled_from([b"", b"1", b"2", b"v" * 300])
NUMBERS = st.sampled_from([-1, 0, 1, 2, 3, 5, 300, 2**62])
LEASES = st.sampled_from([0, 5, 6, 7, -3])


@st.composite
def puts(draw: st.DrawFn) -> PutRequest:
    request = PutRequest(key=draw(KEYS), value=draw(VALUES), lease=draw(LEASES))
    if draw(st.integers(0, 9)) == 0:
        setattr(request, draw(st.sampled_from(["prev_kv", "ignore_value", "ignore_lease"])), True)
    return request


def deletes() -> st.SearchStrategy[DeleteRangeRequest]:
    others = st.sampled_from([{}, {}, {}, {"prev_kv": True}, {"range_end": b"z"}])
    return st.builds(lambda key, fields: DeleteRangeRequest(key=key, **fields), KEYS, others)


@st.composite
def compares(draw: st.DrawFn) -> Compare:
    compare = Compare(key=draw(KEYS), result=draw(st.integers(0, 3)), target=draw(st.integers(0, 4)))
    member = draw(st.sampled_from(["version", "create_revision", "mod_revision", "lease", "value", ""]))
    if member:
        setattr(compare, member, draw(VALUES if member == "value" else NUMBERS))
    if draw(st.integers(0, 9)) == 0:
        compare.range_end = b"z"
    return compare


@st.composite
def operations(draw: st.DrawFn) -> RequestOp:
    kind = draw(st.integers(0, 5))
    if kind < 2:
        return RequestOp(request_put=draw(puts()))
    if kind < 4:
        read = RangeRequest(key=draw(KEYS))
        if draw(st.integers(0, 9)) == 0:
            read.range_end = b"z"
        return RequestOp(request_range=read)
    if kind == 4:
        return RequestOp(request_delete_range=draw(deletes()))
    return draw(st.sampled_from([RequestOp(), RequestOp(request_txn=TxnRequest())]))


@st.composite
def txns(draw: st.DrawFn) -> TxnRequest:
    sides = st.lists(operations(), max_size=2)
    return TxnRequest(
        compare=draw(st.lists(compares(), max_size=3)), success=draw(sides), failure=draw(sides)
    )


@given(puts())
def test_put_is_decoded_as_by_protobuf(request: PutRequest) -> None:
    simple = fast_decode_put(request.SerializeToString())
    special = request.prev_kv or request.ignore_value or request.ignore_lease or not request.key
    if special:
        assert simple is None
    else:
        assert simple is not None
        assert (simple.key, simple.value, simple.lease) == (request.key, request.value, request.lease)
        assert as_message(simple) == request


@given(puts() | deletes() | txns())
def test_conversion_keeps_all_fields(request) -> None:
    kind = {PutRequest: "put", DeleteRangeRequest: "delete_range", TxnRequest: "txn"}[type(request)]
    assert as_message(convert_request(kind, request)) == without_empty_unions(request)


@given(deletes())
def test_delete_is_decoded_as_by_protobuf(request: DeleteRangeRequest) -> None:
    data = request.SerializeToString()
    simple = fast_decode_delete(data)
    if request.prev_kv or request.range_end or not request.key:
        assert simple is None
    else:
        assert as_message(simple) == request
        assert fast_decode_delete(data[:-1]) is None


@given(st.binary(max_size=40) | st.builds(lambda m: m.SerializeToString()[:-1], txns()))
def test_malformed_request_is_decoded_as_by_protobuf_or_refused(data: bytes) -> None:
    for read, message in (
        (fast_decode_put, PutRequest),
        (fast_decode_delete, DeleteRangeRequest),
        (fast_decode_txn, TxnRequest),
        (fast_decode_flat_txn, TxnRequest),
    ):
        simple: Any = read(data)  # type: ignore[operator]
        if simple is not None:
            assert as_message(simple) == without_empty_unions(message.FromString(data))


@given(txns(), st.data())
def test_txn_with_a_changed_byte_is_decoded_as_by_protobuf_or_refused(
    request: TxnRequest, data: st.DataObject
) -> None:
    encoded = bytearray(request.SerializeToString())
    if not encoded:
        return
    place = data.draw(st.integers(0, len(encoded) - 1))
    encoded[place] = data.draw(st.integers(0, 255))
    simple = fast_decode_txn(bytes(encoded))
    if simple is not None:
        assert as_message(simple) == without_empty_unions(TxnRequest.FromString(bytes(encoded)))


class Twin:
    """One of two stores with leases that must remain equal."""

    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self.store = Store(backend)
        self.lessor = Lessor(backend, 2)
        self.lessor.grant(5, 60)
        self.lessor.grant(6, 60)

    def apply(self, execute: Callable[..., Any], request: Any) -> tuple[str, bytes]:
        txn = self.store.begin()
        try:
            return "", execute(txn, self.lessor, request).SerializeToString()
        except (LeaseNotFound, KeyNotFound) as error:
            return repr(error), b""
        finally:
            txn.end()

    def state(self) -> Any:
        metrics = self.store.metrics
        counters = {name: getattr(metrics, name) for name in ("ranges", "puts", "put_bytes", "txns")}
        leases = {lease: sorted(self.lessor.keys(lease)) for lease in (5, 6)}
        return self.store.revision, self.store.hash_kv().hash, leases, counters


@pytest.fixture
def twins(tmp_path: Path) -> Any:
    made = [Twin(Backend.open(tmp_path / name, sync=False)) for name in ("fast", "general")]
    yield made
    for twin in made:
        twin.backend.close()


@settings(max_examples=30, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(puts() | txns(), min_size=5, max_size=25))
def test_fast_path_gives_the_same_results_as_the_general_path(
    twins: Any, requests: list[PutRequest | TxnRequest]
) -> None:
    fast_twin, general_twin = twins
    for request in requests:
        data = request.SerializeToString()
        try:
            if isinstance(request, PutRequest):
                check_put(request)
            else:
                check_txn(request, COMPARES_MAX)
        except ServerError:
            decode = fast_decode_put if isinstance(request, PutRequest) else fast_decode_txn
            assert decode(data) is None
            continue
        if isinstance(request, PutRequest):
            simple = fast_decode_put(data)
            expected = general_twin.apply(execute_put, request)
            found = fast_twin.apply(execute_put, simple or request)
        elif is_txn_read_only(request):
            assert fast_decode_txn(data) is None
            continue
        else:
            simple = fast_decode_txn(data)
            expected = general_twin.apply(apply_txn, request)
            found = fast_twin.apply(*((apply_txn, request) if simple is None else (apply_short_txn, simple)))
        assert found == expected, request
    assert fast_twin.state() == general_twin.state()


def flat_txn(chance: random.Random) -> TxnRequest:
    request = TxnRequest()
    keys = [b"%d" % number for number in range(12)] + [b"k" * 200]
    for _ in range(chance.choice([0, 0, 1, 5])):
        request.compare.add(key=chance.choice(keys), result=Compare.GREATER, version=chance.randrange(3))
    put_share = chance.choice([0, 0.5, 1])
    for branch in (request.success, request.failure):
        for key in chance.choices(keys, k=chance.randrange(6)):
            if chance.random() < put_share:
                value = chance.choice([b"", b"v", bytes(2000)])
                branch.add(request_put=PutRequest(key=key, value=value, lease=chance.choice([0, 0, 5, 5, 7])))
            else:
                branch.add(request_range=RangeRequest(key=key, revision=chance.choice([0, 0, 1])))
    return request


def test_flat_txn_is_valid_and_gives_the_same_results_as_the_general_path(twins) -> None:
    fast_twin, general_twin = twins
    chance = random.Random(1)
    for _ in range(300):
        request = flat_txn(chance)
        flat = fast_decode_flat_txn(request.SerializeToString(), 4)
        try:
            check_txn(request, 4)
        except ServerError:
            assert flat is None
            continue
        if not request.success and not request.failure:
            assert flat is None  # it needs no quorum
            continue
        assert flat.writes != is_txn_read_only(request)
        assert not is_txn_serializable(request)
        assert fast_twin.apply(apply_txn, flat) == general_twin.apply(apply_txn, request)
    assert fast_twin.state() == general_twin.state()


def test_flat_txn_with_a_changed_byte_is_canonical_and_valid_or_refused() -> None:
    chance = random.Random(2)
    accepted = 0
    for _ in range(1500):
        data = bytearray(flat_txn(chance).SerializeToString() or b"x")
        data[chance.randrange(min(len(data), 60))] = chance.choice([0, 1, 0x0A, 0x12, 0x1A, 0x22, 0x31, 0x80])
        flat = fast_decode_flat_txn(bytes(data))
        if flat is not None:
            accepted += 1
            request = TxnRequest.FromString(bytes(data))
            check_txn(request, 128)
            assert request.SerializeToString() == data
            assert as_message(flat) == without_empty_unions(request)
    assert accepted > 50


@pytest.mark.patches
@given(puts() | txns())
def test_fast_path_checks_the_same_permissions_in_the_same_order(request):
    is_put = isinstance(request, PutRequest)
    simple = (fast_decode_put if is_put else fast_decode_txn)(request.SerializeToString())
    asked = []
    general = convert_put(request) if is_put else MessageTxn(request)
    for form in (general, simple or general):
        auth = Mock()
        checks = PermissionChecks(auth, Mock(), Mock())
        checks.check_lease = auth.check_lease
        (checks.check_put if is_put else checks.check_txn)(NO_USER, form)
        # Without the range_end, which is empty, and without repetitions.
        asked.append(list(dict.fromkeys((name, arguments[1]) for name, arguments, _ in auth.method_calls)))
    assert asked[0] == asked[1]


def test_guarded_update_takes_the_fast_path() -> None:
    guard = Compare(key=b"k", target=Compare.MOD, result=Compare.EQUAL, mod_revision=7)
    update = TxnRequest(
        compare=[guard],
        success=[RequestOp(request_put=PutRequest(key=b"k", value=b"v" * 5000, lease=2**62))],
        failure=[RequestOp(request_range=RangeRequest(key=b"k"))],
    )
    simple = fast_decode_txn(update.SerializeToString())
    assert simple is not None
    assert isinstance(simple.success, DecodedPut)
    assert (simple.success.lease, len(simple.success.value), simple.failure.key) == (2**62, 5000, b"k")
    assert simple.compares()[0].number == 7
    assert as_message(simple) == update


def test_guarded_delete_takes_the_fast_path() -> None:
    request = TxnRequest(
        compare=[Compare(key=b"k", target=Compare.MOD, result=Compare.EQUAL, mod_revision=7)],
        success=[RequestOp(request_delete_range=DeleteRangeRequest(key=b"k"))],
        failure=[RequestOp(request_range=RangeRequest(key=b"k"))],
    )
    simple = fast_decode_txn(request.SerializeToString())
    assert simple is not None
    assert isinstance(simple.success, DecodedDelete)
    assert as_message(simple) == request
