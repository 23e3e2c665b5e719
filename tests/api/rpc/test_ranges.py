"""Limits, filters and sort orders of a Range."""

from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.state.mvcc import Compacted, FutureRevision, Store
from etcdpy.storage.backend import Backend
from tests.api.rpc.fakes import ModelStore, RangeContent, read_range

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


@pytest.fixture(params=["model", "store"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Any]:
    """A store with the keys a to e.

    Their mod revisions are 2 to 6, but 7 for b. Their values are 5 to 1, but 9 for b.
    """
    if request.param == "model":
        store: Any = ModelStore()
        write_example(store)
        yield store
        return
    backend = Backend.open(tmp_path / "db")
    store = Store(backend)
    write_example(store)
    yield store
    backend.close()


def write_example(store: Any) -> None:
    for key, value in [(b"a", b"5"), (b"b", b"4"), (b"c", b"3"), (b"d", b"2"), (b"e", b"1"), (b"b", b"9")]:
        txn = store.begin()
        txn.put(key, value, 11)
        txn.end()


def read(store: ModelStore, **fields: Any) -> RangeContent:
    return read_range(store, RangeRequest(**({"key": b"a", "range_end": b"\0"} | fields)))


def keys(response: RangeContent) -> bytes:
    return b"".join(KeyValue.FromString(kv).key for kv in response.kvs)


def test_keys_are_in_key_order_by_default(store: ModelStore) -> None:
    response = read(store)
    assert (keys(response), response.count, response.more, response.revision) == (b"abcde", 5, False, 7)


@pytest.mark.parametrize(
    ("limit", "expected", "more"), [(2, b"ab", True), (5, b"abcde", False), (-1, b"abcde", False)]
)
def test_limit_sets_more_and_count_includes_all_keys(
    store: ModelStore, limit: int, expected: bytes, more: bool
) -> None:
    response = read(store, limit=limit)
    assert (keys(response), response.count, response.more) == (expected, 5, more)


def test_count_only_returns_no_keys(store: ModelStore) -> None:
    response = read(store, limit=1, count_only=True)
    assert (response.kvs, response.count, response.more) == ([], 5, False)


def test_historical_read_returns_the_current_revision(store: ModelStore) -> None:
    response = read(store, revision=3)
    assert (keys(response), response.count, response.revision) == (b"ab", 2, 7)


def test_future_and_compacted_revisions_are_rejected(store: ModelStore) -> None:
    store.compact(4)
    with pytest.raises(FutureRevision):
        read(store, revision=8)
    with pytest.raises(Compacted):
        read(store, revision=3)
    assert keys(read(store, revision=4)) == b"abc"
    assert keys(read(store, revision=-3)) == b"abcde"


@pytest.mark.parametrize(
    ("bounds", "expected"),
    [
        ({"min_mod_revision": 5}, b"bde"),
        ({"max_mod_revision": 5}, b"acd"),
        ({"min_create_revision": 3, "max_create_revision": 4}, b"bc"),
        ({"min_mod_revision": 7, "max_create_revision": 3}, b"b"),
    ],
)
def test_filters_are_inclusive_and_do_not_change_the_count(
    store: ModelStore, bounds: dict[str, int], expected: bytes
) -> None:
    response = read(store, **bounds)
    assert (keys(response), response.count, response.more) == (expected, 5, False)


def test_filters_are_applied_before_the_limit(store: ModelStore) -> None:
    response = read(store, min_mod_revision=5, limit=2)
    assert (keys(response), response.more) == (b"bd", True)


@pytest.mark.parametrize(
    ("target", "order", "expected"),
    [
        ("KEY", "ASCEND", b"abcde"),
        ("KEY", "DESCEND", b"edcba"),
        ("MOD", "ASCEND", b"acdeb"),
        ("MOD", "DESCEND", b"bedca"),
        ("CREATE", "DESCEND", b"edcba"),
        ("VALUE", "ASCEND", b"edcab"),
        ("VERSION", "DESCEND", b"bacde"),
    ],
)
def test_keys_are_sorted_by_target_and_order(
    store: ModelStore, target: str, order: str, expected: bytes
) -> None:
    assert keys(read(store, sort_target=target, sort_order=order)) == expected


def test_limit_is_applied_after_sorting(store: ModelStore) -> None:
    response = read(store, sort_target="MOD", sort_order="DESCEND", limit=2)
    assert (keys(response), response.more) == (b"be", True)


@pytest.mark.parametrize("target", ["KEY", "VALUE", "MOD"])
def test_keys_only_returns_no_values_and_leases(store: ModelStore, target: str) -> None:
    response = read(store, keys_only=True, sort_target=target, sort_order="DESCEND")
    found = [KeyValue.FromString(kv) for kv in response.kvs]
    assert len(found) == 5
    assert all(not kv.value and kv.mod_revision and kv.version for kv in found)
    # When sorting by value, etcd 3.7 reads whole key-values, and the lease stays in the response.
    assert {kv.lease for kv in found} == {11 if target == "VALUE" else 0}
    assert keys(response) == {"KEY": b"edcba", "VALUE": b"bacde", "MOD": b"bedca"}[target]
