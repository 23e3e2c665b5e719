"""An import in bulk writes the same rows as one that goes record by record, with little memory."""

import contextlib
import os
import random
import tempfile
import tracemalloc
from pathlib import Path

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.state.mvcc import CorruptStore
from etcdpy.state.mvcc.key_counts import KeyCounts
from etcdpy.state.mvcc.key_index import (
    TOMBSTONE_BYTES,
    decode_live_entry,
    depth_of,
    encode_entry,
    link,
    move_attachment,
    sum_of_key,
)
from etcdpy.state.mvcc.record_import import import_records
from etcdpy.state.mvcc.records import REVISION_BYTES, TOMBSTONE_MARK, encode_revision, is_tombstone
from etcdpy.storage.backend import Backend, Bucket
from etcdpy.storage.backend.row_sorter import RowSorter
from tests.support.tiers import examples

pytestmark = pytest.mark.land

KEYS = [
    b"a",
    b"a\0",
    b"a\0\0",
    b"a\0\1",
    b"a\1",
    b"\0",
    b"\xff",
    *(b"k" * size for size in (127, 128, 473, 480, 481, 1500)),
]
LEASES = {7, -7, 1 << 62}
SEGMENT_KEYS_MAX = 4


def import_record(backend: Backend, revision: bytes, data: bytes, leases: set[int]) -> None:
    """Write the rows of one record with the functions that transactions use."""
    backend.put(Bucket.KEY, revision, data)
    if not data:
        return  # the record by which a restore raises the revision
    record = KeyValue.FromString(data)
    key = record.key
    before = backend.get(Bucket.INDEX, key)
    lease_before, depth = 0, record.version
    if before is not None:
        depth = depth_of(backend, before) + 1
        link(backend, revision[:REVISION_BYTES], before, depth)
        if len(before) != TOMBSTONE_BYTES:
            lease_before = decode_live_entry(before)[2]
    if is_tombstone(revision):
        lease, entry = 0, revision[:REVISION_BYTES] + TOMBSTONE_MARK
    else:
        lease = record.lease
        entry = encode_entry(
            sum_of_key(record.key), revision, record.create_revision, record.version, lease, depth
        )
    backend.put(Bucket.INDEX, key, entry)
    attached_before = lease_before if lease_before in leases else 0
    attached = lease if lease in leases else 0
    if attached != attached_before:
        move_attachment(backend, key, attached_before, attached)


def random_records(rng, count):
    """Return the records of a store in which compactions have removed the first ones of some keys."""
    keys = rng.sample(KEYS, rng.randint(1, len(KEYS)))
    live = {key: (1, rng.choice([1, 2, 7, 127, 1 << 20])) for key in keys if rng.random() < 0.5}
    delete_share = rng.choice([0, 0.05, 0.4])
    main, sub = rng.choice([1, 120, 1 << 56]), 0
    for _ in range(count):
        main, sub = (main, sub + 1) if rng.random() < 0.2 else (main + 1, 0)
        key, revision = rng.choice(keys), encode_revision(main, sub)
        if rng.random() < 0.02:
            yield revision, b""
        elif key in live and rng.random() < delete_share:
            del live[key]
            yield revision + TOMBSTONE_MARK, KeyValue(key=key).SerializeToString()
        else:
            created, version = live.get(key, (main, 0))
            live[key] = created, version + 1
            record = KeyValue(key=key, create_revision=created, mod_revision=main, version=version + 1)
            record.value = b"v" * rng.choice([0, 1, 200])
            record.lease = rng.choice([0, 0, 0, 9, *sorted(LEASES)])
            yield revision, record.SerializeToString()


@contextlib.contextmanager
def new_backend():
    with tempfile.TemporaryDirectory() as directory:
        backend = Backend.open(Path(directory) / "db", sync=False, map_bytes=1 << 28)
        try:
            yield backend
        finally:
            backend.abandon()


def all_rows(backend):
    backend.flush_sync()  # which writes the checksums
    return {bucket: list(backend.items(bucket)) for bucket in Bucket}


def rows_of_single_imports(records):
    with new_backend() as backend:
        for revision, data in records:
            import_record(backend, revision, data, LEASES)
        KeyCounts(backend, SEGMENT_KEYS_MAX)
        return all_rows(backend)


def rows_of_bulk_import(records, **limits):
    with new_backend() as backend:
        count = import_records(backend, records, LEASES, segment_keys_max=SEGMENT_KEYS_MAX, **limits)
        assert count == len(records)
        return all_rows(backend)


@settings(max_examples=examples(100), deadline=None, derandomize=True)
@given(st.integers(), st.integers(0, 300), st.sampled_from([1, 7, 150, 1000]), st.sampled_from([2, 3, 128]))
def test_bulk_import_writes_the_rows_of_single_imports(seed, count, run_rows, runs_max):
    records = list(random_records(random.Random(seed), count))
    bulk = rows_of_bulk_import(records, run_rows=run_rows, runs_max=runs_max)
    assert bulk == rows_of_single_imports(records)


def test_fast_path_reads_and_refuses_what_protobuf_does():
    usual = KeyValue(
        key=b"ab", create_revision=300, mod_revision=301, version=2, value=b"xy"
    ).SerializeToString()
    changed = [usual[:size] for size in range(1, len(usual))]
    changed += [usual + more for more in (b"\x20\x05", b"\x0a\x01z", b"\x38\x01", b"\x30")]
    changed += [
        usual[:at] + bytes([byte]) + usual[at + 1 :] for at in range(len(usual)) for byte in (0, 0x85)
    ]
    refused = 0
    for data in changed:
        records = [(encode_revision(301), data)]
        try:
            is_valid = bool(KeyValue.FromString(data).key)
        except DecodeError:
            is_valid = False
        if is_valid:
            assert rows_of_bulk_import(records) == rows_of_single_imports(records)
        else:
            refused += 1
            with pytest.raises(CorruptStore):
                rows_of_bulk_import(records)
    assert 0 < refused < len(changed)


@pytest.mark.parametrize(
    ("second", "version", "text"),
    [
        (encode_revision(4), 1, "follows"),
        (encode_revision(5) + TOMBSTONE_MARK, 1, "follows"),
        (encode_revision(6), -1, "negative"),
    ],
)
def test_impossible_records_are_refused(second, version, text):
    data = KeyValue(key=b"a", version=version).SerializeToString()
    with pytest.raises(CorruptStore, match=text):
        rows_of_bulk_import([(encode_revision(5), b""), (second, data)])


@pytest.mark.parametrize("order", ["random", "ascending", "descending", "equal"])
def test_sorter_returns_all_rows_in_order(tmp_path, order):
    rng = random.Random(1)
    numbers = {
        "random": [rng.randrange(2000) for _ in range(5000)],
        "ascending": range(5000),
        "descending": range(5000, 0, -1),
        "equal": [1] * 5000,
    }[order]
    rows = [
        b"%05d" % number + bytes(70_000 if place % 999 == 0 else 0) for place, number in enumerate(numbers)
    ]
    with RowSorter(tmp_path, 450, 3) as sorter:
        for row in rows:
            sorter.add(row)
        assert not list(tmp_path.iterdir())  # so a crash leaves nothing
        assert [row for piece in sorter.pieces() for row in piece] == sorted(rows)


@pytest.mark.release
def test_sorter_keeps_few_rows_in_memory(tmp_path):
    rng = random.Random(1)
    tracemalloc.start()
    try:
        with RowSorter(tmp_path, 200, 4) as sorter:
            for _ in range(10_000):
                sorter.add(rng.randbytes(400))
            count = sum(map(len, sorter.pieces()))
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert count == 10_000
    assert peak_bytes < count * 400 / 2


def test_progress_has_two_steps_for_each_record():
    records = [record for record in random_records(random.Random(1), 200) if record[1]]
    steps = []
    with new_backend() as backend:
        import_records(backend, records, LEASES, steps.append, run_rows=50)
    assert sum(steps) == 2 * len(records)


def test_failed_import_closes_its_temporary_files():
    records = [*random_records(random.Random(1), 50), (b"short", b"")]
    with new_backend() as backend:
        before = set(os.listdir("/dev/fd"))
        with pytest.raises(CorruptStore) as failure:
            import_records(backend, records, LEASES, run_rows=2, runs_max=2)
        assert len(os.listdir("/dev/fd")) <= len(before), failure
