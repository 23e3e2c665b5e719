"""A store that was imported from another one's records equals it."""

import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.proto.wire.key_values import encode_deleted, encode_key_value
from etcdpy.state.mvcc import CorruptStore, Store
from etcdpy.state.mvcc.record_import import import_records
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.storage.backend import Backend, Bucket
from tests.support.store_rows import comparable

pytestmark = pytest.mark.land

KEYS = [b"a", b"b", b"c" * 600, b"d"]
LEASES = {7, 8}

operations = st.one_of(
    st.tuples(st.just("put"), st.sampled_from(KEYS), st.sampled_from([0, 7, 8, 9])),
    st.tuples(st.just("delete"), st.sampled_from(KEYS), st.just(0)),
    st.tuples(st.just("compact"), st.just(b""), st.integers(0, 3)),
)


def do(store: Store, kind: str, key: bytes, number: int) -> None:
    if kind == "compact":
        revision = store.revision - number
        if revision > max(store.compact_revision, 0):
            store.compact(revision)
            while store.compactor.step():
                pass
        return
    txn = store.begin()
    if kind == "put":
        txn.put(key, b"v%d" % store.revision, number)
    else:
        txn.delete_range(key)
    txn.end()


@settings(max_examples=40, deadline=None, derandomize=True)
@given(st.lists(operations, max_size=30), st.lists(operations, max_size=10))
def test_imported_store_equals_its_origin_also_after_more_writes(
    before: list[tuple[str, bytes, int]], after: list[tuple[str, bytes, int]]
) -> None:
    with tempfile.TemporaryDirectory() as directory:
        origin = Store(Backend.open(Path(directory) / "origin"))
        for operation in before:
            do(origin, *operation)
        backend = Backend.open(Path(directory) / "copy")
        for key, value in origin.backend.items(Bucket.META):
            backend.put(Bucket.META, key, value)
        count = import_records(backend, list(origin.backend.items(Bucket.KEY)), LEASES)
        copy = Store(backend)
        assert count == len(list(copy.backend.items(Bucket.KEY)))
        assert (copy.revision, copy.compact_revision) == (origin.revision, origin.compact_revision)
        assert comparable(copy.backend) == comparable(origin.backend)
        known = {(lease, key) for lease, key in origin.attached_leases() if lease in LEASES}
        assert set(copy.attached_leases()) == known
        for operation in after:
            do(origin, *operation)
            do(copy, *operation)
        assert comparable(copy.backend) == comparable(origin.backend)
        assert copy.hash_kv() == origin.hash_kv()
        origin.backend.close()
        backend.close()


def test_empty_record_of_a_restore_raises_the_revision(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "db")
    assert import_records(backend, [(encode_revision(1000), b"")], set()) == 1
    store = Store(backend)
    assert store.revision == 1000
    assert store.range(b"\0", b"\0").count == 0
    backend.close()


@pytest.mark.parametrize(
    ("revision", "data"),
    [(b"short", b"\x0a\x01k"), (encode_revision(2), b"\xff\xff"), (encode_revision(2), b"\x10\x01")],
)
def test_malformed_record_is_refused(tmp_path: Path, revision: bytes, data: bytes) -> None:
    backend = Backend.open(tmp_path / "db")
    with pytest.raises(CorruptStore):
        import_records(backend, [(revision, data)], set())
    backend.abandon()


def test_key_of_a_missing_lease_is_attached_when_it_is_written_again(tmp_path: Path) -> None:
    origin = Store(Backend.open(tmp_path / "origin"))
    do(origin, "put", b"a", 9)
    backend = Backend.open(tmp_path / "copy")
    import_records(backend, list(origin.backend.items(Bucket.KEY)), LEASES)
    copy = Store(backend)
    assert not list(copy.attached_leases())
    do(copy, "put", b"a", 9)
    assert list(copy.attached_leases()) == [(9, b"a")]
    origin.backend.close()
    backend.close()


@pytest.mark.parametrize(
    "records",
    [
        [
            (encode_revision(2) + b"t", encode_deleted(b"a")),
            (encode_revision(3) + b"t", encode_deleted(b"a")),
        ],
        [(encode_revision(1 << 33), encode_key_value(b"a", 2, 1 << 33, (1 << 32) - 3, b"old"))],
    ],
    ids=["two tombstones in a row", "four billion versions"],
)
def test_key_with_an_unusual_history_is_created_again_and_keeps_its_past(disk, records):
    import_records(disk.backend, records, set())
    store = disk.reopen()
    written = {}
    for _ in range(10):
        for _ in range(3):
            (event,) = disk.put(b"a")
            written[store.revision] = event.kv
        disk.delete(b"a")
        written[store.revision] = None
    assert {revision: store.get_at(b"a", revision) for revision in written} == written
    events = store.events_between(min(written), max(written), b"a")
    assert [event.mod_revision for event in events] == list(written)
