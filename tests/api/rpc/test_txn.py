"""Applying puts, deletes and transactions to the store."""

from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    PutResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from etcdpy.proto.wire.kv_requests import MessageTxn
from etcdpy.server.apply.txn import read_txn
from etcdpy.server.interfaces.errors import KeyNotFound
from etcdpy.state.lease import LeaseNotFound, Lessor
from etcdpy.state.mvcc import Compacted, FutureRevision, Store
from etcdpy.storage.backend import Backend
from tests.api.rpc.fakes import ModelStore
from tests.api.rpc.txn_operations import NullBackend, delete, get, nested, put
from tests.support.applying import apply_delete_range, apply_txn, execute_put

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


class Executor:
    """Applies requests to a store, with a lessor that has leases 5 and 6."""

    def __init__(self, store: Any) -> None:
        self.store = store
        self.lessor = Lessor(NullBackend(), 2)
        self.lessor.grant(5, 60)
        self.lessor.grant(6, 60)

    def put(self, key: bytes, value: bytes = b"", **fields: Any) -> PutResponse:
        txn = self.store.begin()
        try:
            return execute_put(txn, self.lessor, PutRequest(key=key, value=value, **fields))
        finally:
            txn.end()

    def delete(self, key: bytes, range_end: bytes = b"", **fields: Any) -> DeleteRangeResponse:
        request = DeleteRangeRequest(key=key, range_end=range_end, **fields)
        txn = self.store.begin()
        try:
            return apply_delete_range(txn, self.lessor, request)
        finally:
            txn.end()

    def txn(self, *success: RequestOp, compare: Any = (), failure: Any = ()) -> TxnResponse:
        request = TxnRequest(compare=compare, success=success, failure=failure)
        txn = self.store.begin()
        try:
            return apply_txn(txn, self.lessor, request)
        finally:
            txn.end()

    def get(self, key: bytes) -> Any:
        kv = self.store.get(key)
        return None if kv is None else KeyValue.FromString(kv)


@pytest.fixture(params=[pytest.param("model", marks=pytest.mark.patches), "store"])
def executor(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Executor]:
    """Run the test with a simple model of the store, and with the store itself."""
    if request.param == "model":
        yield Executor(ModelStore())
        return
    backend = Backend.open(tmp_path / "db")
    yield Executor(Store(backend))
    backend.close()


class TestPut:
    def test_put_sets_versions_and_revisions(self, executor: Executor) -> None:
        executor.put(b"a", b"1")
        executor.put(b"a", b"2")
        kv = executor.get(b"a")
        assert (kv.create_revision, kv.mod_revision, kv.version, kv.value) == (2, 3, 2, b"2")

    def test_previous_value_is_returned_if_requested(self, executor: Executor) -> None:
        assert not executor.put(b"a", b"1", prev_kv=True).HasField("prev_kv")
        assert executor.put(b"a", b"2", prev_kv=True).prev_kv.value == b"1"
        assert not executor.put(b"a", b"3").HasField("prev_kv")

    def test_ignore_value_changes_only_the_lease(self, executor: Executor) -> None:
        executor.put(b"a", b"1")
        executor.put(b"a", ignore_value=True, lease=5)
        kv = executor.get(b"a")
        assert (kv.value, kv.lease, executor.lessor.lease_by_key.get(b"a", 0)) == (b"1", 5, 5)

    def test_ignore_lease_keeps_the_lease(self, executor: Executor) -> None:
        executor.put(b"a", b"1", lease=5)
        response = executor.put(b"a", b"2", ignore_lease=True, prev_kv=True)
        kv = executor.get(b"a")
        assert (kv.value, kv.lease, executor.lessor.keys(5)) == (b"2", 5, [b"a"])
        assert response.prev_kv.value == b"1"

    @pytest.mark.parametrize("other_leases", [True, False])
    def test_ignore_lease_requires_that_the_lease_exists(
        self, executor: Executor, other_leases: bool
    ) -> None:
        executor.put(b"a", b"1", lease=5)
        executor.lessor.revoke(5)  # without deleting the key
        if not other_leases:
            executor.lessor.revoke(6)
        with pytest.raises(LeaseNotFound):
            executor.put(b"a", b"2", ignore_lease=True)
        with pytest.raises(LeaseNotFound):
            executor.txn(put(b"b"), put(b"a", b"2", ignore_lease=True))
        assert (executor.get(b"a").value, executor.store.revision) == (b"1", 2)

    @pytest.mark.parametrize("option", ["ignore_value", "ignore_lease"])
    def test_ignore_options_require_an_existing_key(self, executor: Executor, option: str) -> None:
        with pytest.raises(KeyNotFound):
            executor.put(b"a", **{option: True})
        assert executor.store.revision == 1

    def test_unknown_lease_is_reported_first(self, executor: Executor) -> None:
        with pytest.raises(LeaseNotFound):
            executor.put(b"a", lease=7, ignore_value=True)
        assert executor.store.revision == 1

    def test_key_is_attached_to_one_lease_at_a_time(self, executor: Executor) -> None:
        executor.put(b"a", lease=5)
        executor.put(b"a", lease=6)
        assert (executor.lessor.keys(5), executor.lessor.keys(6)) == ([], [b"a"])
        executor.put(b"a")
        assert (executor.lessor.keys(6), executor.lessor.lease_by_key.get(b"a", 0)) == ([], 0)


class TestDelete:
    def test_range_is_deleted_in_one_revision(self, executor: Executor) -> None:
        for key in (b"a", b"b", b"c"):
            executor.put(key, b"v" + key)
        response = executor.delete(b"a", b"c", prev_kv=True)
        assert response.deleted == 2
        assert [kv.value for kv in response.prev_kvs] == [b"va", b"vb"]
        assert executor.store.revision == 5

    def test_deleting_nothing_creates_no_revision(self, executor: Executor) -> None:
        executor.put(b"a")
        assert executor.delete(b"x", b"z").deleted == 0
        assert executor.delete(b"b", b"a").deleted == 0
        assert executor.store.revision == 2

    @pytest.mark.parametrize(("key", "range_end"), [(b"a", b""), (b"a", b"c"), (b"a", b"\0")])
    def test_deleted_keys_lose_their_leases(self, executor: Executor, key: bytes, range_end: bytes) -> None:
        executor.put(b"a", lease=5)
        executor.put(b"z", lease=6)
        executor.delete(key, range_end)
        assert executor.lessor.keys(5) == []
        assert executor.lessor.keys(6) == ([] if range_end == b"\0" else [b"z"])


class TestCompare:
    @pytest.mark.parametrize(
        ("fields", "holds"),
        [
            ({"target": "VERSION", "version": 2}, True),
            ({"target": "VERSION", "version": 1, "result": "GREATER"}, True),
            ({"target": "CREATE", "create_revision": 2}, True),
            ({"target": "MOD", "mod_revision": 3}, True),
            ({"target": "MOD", "mod_revision": 3, "result": "LESS"}, False),
            ({"target": "MOD", "mod_revision": 4, "result": "LESS"}, True),
            ({"target": "LEASE", "lease": 5}, True),
            ({"target": "VALUE", "value": b"m"}, True),
            ({"target": "VALUE", "value": b"n", "result": "LESS"}, True),
            ({"target": "VALUE", "value": b"ma", "result": "GREATER"}, False),
            ({"target": "VALUE", "value": b"x", "result": "NOT_EQUAL"}, True),
            # A field that belongs to another target is ignored.
            ({"target": "VERSION", "value": b"m"}, False),
            ({"target": "VERSION", "value": b"m", "result": "GREATER"}, True),
        ],
    )
    def test_compare_holds_for_the_current_state_of_a_key(
        self, executor: Executor, fields: dict[str, Any], holds: bool
    ) -> None:
        executor.put(b"k", b"l", lease=5)
        executor.put(b"k", b"m", lease=5)
        assert executor.txn(compare=[Compare(key=b"k", **fields)]).succeeded is holds

    @pytest.mark.parametrize(
        ("fields", "holds"),
        [
            ({"target": "VALUE", "value": b""}, False),
            ({"target": "VALUE", "value": b"x", "result": "NOT_EQUAL"}, False),
            ({"target": "VERSION", "version": 0}, True),
            ({"target": "CREATE", "create_revision": 1, "result": "LESS"}, True),
            ({"target": "MOD", "mod_revision": 1}, False),
            ({"target": "LEASE"}, True),
        ],
    )
    def test_missing_keys_compare_as_zero_and_have_no_value(
        self, executor: Executor, fields: dict[str, Any], holds: bool
    ) -> None:
        assert executor.txn(compare=[Compare(key=b"k", **fields)]).succeeded is holds
        assert executor.txn(compare=[Compare(key=b"k", range_end=b"l", **fields)]).succeeded is holds

    def test_compare_of_a_range_must_hold_for_every_key(self, executor: Executor) -> None:
        executor.put(b"a")
        executor.put(b"b")
        first = Compare(key=b"a", range_end=b"c", target=Compare.VERSION, version=1)
        assert executor.txn(compare=[first]).succeeded
        executor.put(b"b")
        assert not executor.txn(compare=[first]).succeeded

    def test_compare_with_unknown_result_or_target(self, executor: Executor) -> None:
        compare = Compare(key=b"a")
        compare.result = 9  # type: ignore[assignment]
        assert executor.txn(compare=[compare]).succeeded
        compare = Compare(key=b"a")
        compare.target = 9  # type: ignore[assignment]
        assert executor.txn(compare=[compare]).succeeded
        compare.result = Compare.GREATER
        assert not executor.txn(compare=[compare]).succeeded


class TestTxn:
    def test_txn_without_compares_succeeds(self, executor: Executor) -> None:
        response = executor.txn(put(b"a"), failure=[put(b"b")])
        assert response.succeeded
        assert (executor.get(b"a") is None, executor.get(b"b") is None) == (False, True)

    def test_writes_share_a_revision_and_are_visible_to_reads(self, executor: Executor) -> None:
        executor.put(b"old")
        response = executor.txn(get(b"a"), put(b"a", b"1"), get(b"a"), put(b"b"), delete(b"old"))
        assert [executor.get(key).mod_revision for key in (b"a", b"b")] == [3, 3]
        kinds = [operation.WhichOneof("response") for operation in response.responses]
        assert kinds == [
            "response_range",
            "response_put",
            "response_range",
            "response_put",
            "response_delete_range",
        ]
        before, after = response.responses[0].response_range, response.responses[2].response_range
        assert (before.count, after.count, after.kvs[0].value) == (0, 1, b"1")
        assert response.responses[4].response_delete_range.deleted == 1

    def test_inner_headers_only_have_the_current_revision(self, executor: Executor) -> None:
        executor.put(b"old")
        response = executor.txn(get(b"a"), delete(b"none"), put(b"a"), get(b"a"), nested(put(b"b")))
        read, deleted, written, reread, inner = response.responses
        assert read.response_range.header.revision == 2
        assert deleted.response_delete_range.header.revision == 2
        assert written.response_put.header.revision == 3
        assert reread.response_range.header.revision == 3
        assert written.response_put.header.cluster_id == 0
        assert inner.response_txn.HasField("header")
        assert inner.response_txn.header.revision == 0
        assert not response.HasField("header")

    def test_branch_without_changes_creates_no_revision(self, executor: Executor) -> None:
        executor.txn(put(b"a"), compare=[Compare(key=b"x", target=Compare.VERSION, version=1)])
        assert executor.store.revision == 1

    def test_previous_values_are_returned(self, executor: Executor) -> None:
        executor.put(b"a", b"1")
        response = executor.txn(put(b"a", b"2", prev_kv=True), delete(b"b", prev_kv=True))
        assert response.responses[0].response_put.prev_kv.value == b"1"
        assert list(response.responses[1].response_delete_range.prev_kvs) == []

    def test_nested_compares_use_the_state_before_the_txn(self, executor: Executor) -> None:
        missing = Compare(key=b"a", target=Compare.VERSION, version=0)
        response = executor.txn(put(b"a"), nested(put(b"then"), compare=[missing], failure=[put(b"else")]))
        assert response.responses[1].response_txn.succeeded
        assert executor.get(b"then") is not None

    def test_nested_txns_run_in_order(self, executor: Executor) -> None:
        never = Compare(key=b"x", target=Compare.VERSION, version=1)
        response = executor.txn(
            nested(nested(put(b"1"), compare=[never], failure=[put(b"2")])),
            nested(put(b"3"), compare=[never], failure=[nested(put(b"4"))]),
        )
        written = [key for key in (b"1", b"2", b"3", b"4") if executor.get(key) is not None]
        assert written == [b"2", b"4"]
        second = response.responses[1].response_txn
        assert (second.succeeded, second.responses[0].response_txn.succeeded) == (False, True)

    @pytest.mark.parametrize(
        ("operation", "error"),
        [
            (put(b"n", lease=9), LeaseNotFound),
            (put(b"n", ignore_value=True), KeyNotFound),
            (put(b"n", ignore_lease=True), KeyNotFound),
            (put(b"n", ignore_value=True, lease=9), LeaseNotFound),
            (get(b"n", revision=99), FutureRevision),
            (get(b"n", revision=2), Compacted),
            (get(b"n", revision=-2), Compacted),
            (nested(put(b"n", lease=9)), LeaseNotFound),
            # The first of two errors is reported.
            (nested(get(b"n", revision=99), put(b"n", lease=9)), FutureRevision),
            (nested(nested(put(b"n", lease=9)), get(b"n", revision=99)), LeaseNotFound),
        ],
    )
    def test_failing_operation_fails_the_whole_txn(
        self, executor: Executor, operation: RequestOp, error: type[Exception]
    ) -> None:
        for _ in range(3):
            executor.put(b"a")
        executor.store.compact(3)
        with pytest.raises(error):
            executor.txn(put(b"first"), operation)
        assert executor.get(b"first") is None
        assert executor.store.revision == 4

    def test_negative_revision_is_valid_until_the_first_compaction(self, executor: Executor) -> None:
        executor.put(b"a")
        assert executor.txn(put(b"b"), get(b"a", revision=-1)).responses[1].response_range.count == 1
        executor.store.compact(0)
        with pytest.raises(Compacted):
            executor.txn(put(b"c"), get(b"a", revision=-1))

    def test_operations_of_the_other_branch_are_not_checked(self, executor: Executor) -> None:
        response = executor.txn(put(b"a"), failure=[put(b"n", lease=9), get(b"n", revision=99)])
        assert response.succeeded

    def test_range_may_read_past_revisions_but_not_the_new_one(self, executor: Executor) -> None:
        executor.put(b"a", b"1")
        response = executor.txn(put(b"a", b"2"), get(b"a", revision=2))
        assert response.responses[1].response_range.kvs[0].value == b"1"
        with pytest.raises(FutureRevision):
            executor.txn(put(b"a", b"3"), get(b"a", revision=4))

    def test_ignore_value_after_a_delete_fails_the_whole_txn(self, executor: Executor) -> None:
        executor.put(b"b", b"1")
        with pytest.raises(KeyNotFound):
            executor.txn(put(b"a"), delete(b"b", b"\0"), put(b"b", ignore_value=True))
        assert executor.get(b"a") is None
        executor.txn(delete(b"c", b"\0"), put(b"b", ignore_value=True, lease=5))
        assert executor.get(b"b").version == 2

    def test_delete_of_all_keys_and_put_share_a_revision(self, executor: Executor) -> None:
        executor.put(b"a", b"1", lease=5)
        executor.txn(delete(b"a", b"\0"), put(b"a", b"2", lease=6))
        kv = executor.get(b"a")
        assert (kv.version, kv.create_revision, kv.value) == (1, 3, b"2")
        assert (executor.lessor.keys(5), executor.lessor.keys(6)) == ([], [b"a"])

    def test_leases_are_updated_by_all_operations(self, executor: Executor) -> None:
        executor.put(b"b", lease=5)
        executor.txn(put(b"a", lease=5), delete(b"b"))
        assert executor.lessor.keys(5) == [b"a"]


class TestReadOnly:
    def test_read_only_txn_has_the_same_response(self, executor: Executor) -> None:
        executor.put(b"a", b"1")
        request = TxnRequest(
            compare=[Compare(key=b"a", target=Compare.VALUE, value=b"2")],
            success=[get(b"x")],
            failure=[get(b"a"), get(b"a", count_only=True)],
        )
        response = read_txn(executor.store, MessageTxn(request))
        assert not response.succeeded
        first, second = (operation.response_range for operation in response.responses)
        assert (first.kvs[0].value, first.count, first.header.revision) == (b"1", 1, 2)
        assert (len(second.kvs), second.count) == (0, 1)

    def test_read_only_txn_is_checked_before_it_reads(self, executor: Executor) -> None:
        with pytest.raises(FutureRevision):
            read_txn(executor.store, MessageTxn(TxnRequest(success=[get(b"a"), get(b"a", revision=2)])))
