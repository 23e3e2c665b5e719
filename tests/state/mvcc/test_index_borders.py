"""A flipped bit in the index gives an error, or hides no key."""

import random
import re

import pytest

from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.state.mvcc.key_index import BAD_ENTRY
from etcdpy.storage.backend import BackendCorrupt, Bucket
from etcdpy.storage.backend.long_keys import CHUNK
from tests.state.mvcc.damaging import flipped

pytestmark = pytest.mark.land

KEYS = [b"lock/%03d/owner" % number for number in range(300)]
DELETED = KEYS[::7]


@pytest.fixture
def locks(disk):
    disk.put_all(KEYS)
    for key in DELETED:
        disk.delete(key)
    disk.backend.flush_sync()
    return disk


def listed(store, **fields):
    reader = store.open_range(RangeRequest(**fields))
    return reader.read_all(), reader.count


def reads_of(store, key):
    """Return functions that read a key in each way."""
    prefix = {"key": key[:9], "range_end": key[:8] + b"0"}
    return [
        lambda: store.get(key),
        lambda: store.current(key),
        lambda: listed(store, key=key),
        lambda: listed(store, key=key, revision=2),
        lambda: listed(store, **prefix)[0],
        lambda: key in DELETED or listed(store, **prefix, count_only=True)[1] > 0,
        lambda: listed(store, **prefix, sort_target="CREATE", limit=1)[0],
        lambda: listed(store, key=key, range_end=b"m", limit=1)[0],
        lambda: store.short_range(*prefix.values()),
        lambda: len(list(store.index_rows(*prefix.values()))) > 0,
    ]


def count_errors(reads, expected):
    errors = 0
    for read, result in zip(reads, expected, strict=True):
        try:
            assert read() == result
        except BackendCorrupt:
            errors += 1
    return errors


def test_no_flipped_bit_in_the_name_of_a_row_hides_a_key(locks):
    rng = random.Random(1)
    expected = {key: [read() for read in reads_of(locks.store, key)] for key in KEYS}
    whole = {"key": b"l", "range_end": b"m"}
    expected_list = listed(locks.store, **whole)
    # A record has its key after a tag and a length. All other places are in leaves and branches of the index.
    names = list(re.finditer(rb"(?<!\n\x0e)lock/(\d{3})/owner", locks.path.read_bytes()))
    branches = [name for name in names if not name.string.startswith(bytes(7), name.end())]
    assert branches
    errors = 0
    for name in rng.sample(names, 60) + branches * 10:
        number = int(name[1])
        with flipped(locks, name.start() + rng.choice([0, 5, 6, 7, 7, 13]), 1 << rng.randrange(7)) as store:
            for key in KEYS[max(number - 2, 0) : number + 3] + rng.sample(KEYS, 5):
                errors += count_errors(reads_of(store, key), expected[key])
            count_errors([lambda: listed(store, **whole)], [expected_list])
    assert errors > 60


@pytest.mark.parametrize("mask", [1, 2, 4, 8, 16])
def test_a_flipped_bit_in_the_length_of_a_name_hides_no_key(locks, mask):
    row = KEYS[1] + locks.backend.get(Bucket.INDEX, KEYS[1])
    # In LMDB's node, the key follows its length of two bytes, least significant first.
    with flipped(locks, locks.path.read_bytes().index(row) - 2, mask) as store, pytest.raises(BackendCorrupt):
        store.get(KEYS[1])


def test_a_row_that_is_renamed_into_a_range_adds_no_other_key_to_it(locks):
    # In a large page, the search for the range's end begins in the middle. A small one is not searched.
    row = KEYS[32] + locks.backend.get(Bucket.INDEX, KEYS[32])
    with flipped(locks, locks.path.read_bytes().index(row) + 6, 2) as store:
        assert [key for key, _ in store.index_rows(KEYS[0], KEYS[20])] == KEYS[:20]
        with pytest.raises(BackendCorrupt):
            listed(store, key=KEYS[0], range_end=KEYS[20], limit=64, keys_only=True)


def test_a_long_key_is_not_hidden(disk):
    key = b"k" * CHUNK + b"tail"
    disk.put(key)
    row = b"tail" + disk.backend.get(Bucket.INDEX, key)
    disk.backend.flush_sync()
    assert disk.store.get(key + b"2") is None
    with flipped(disk, disk.path.read_bytes().index(row), 1) as store, pytest.raises(BackendCorrupt):
        store.get(key)


@pytest.mark.parametrize("method", ["delete_key", "delete_range"])
def test_a_delete_does_not_miss_a_key_in_silence(locks, method):
    row = KEYS[1] + locks.backend.get(Bucket.INDEX, KEYS[1])
    with flipped(locks, locks.path.read_bytes().index(row) + 13, 1) as store:
        assert not store.can_write(KEYS[1])
        with pytest.raises(BackendCorrupt):
            getattr(store.begin(), method)(KEYS[1])


def test_a_compare_of_a_member_with_peers_does_not_miss_a_key(locks):
    row = KEYS[1] + locks.backend.get(Bucket.INDEX, KEYS[1])
    with flipped(locks, locks.path.read_bytes().index(row) + 13, 1) as store:
        store.checks_compares = True
        with pytest.raises(BackendCorrupt):
            store.begin().current(KEYS[1])


@pytest.mark.parametrize("is_recreated", [False, True])
def test_a_flipped_revision_does_not_bring_back_an_old_value(disk, is_recreated):
    disk.put(b"key", b"old")
    if is_recreated:
        disk.delete(b"key")
        for _ in range(2):
            disk.put(b"other")
    disk.put(b"key", b"new")
    mask = disk.store.revision ^ 2  # turns the new revision into the old one
    row = b"key" + disk.backend.get(Bucket.INDEX, b"key")
    disk.backend.flush_sync()
    with flipped(disk, disk.path.read_bytes().index(row) + len(b"key") + 7, mask) as store:
        for read in (lambda: store.get(b"key"), lambda: listed(store, key=b"a", range_end=b"z")):
            with pytest.raises(BackendCorrupt, match=BAD_ENTRY):
                read()


def test_the_neighbours_of_a_miss_may_be_compacted_or_unflushed(locks):
    locks.store.compact(locks.store.revision)
    locks.put(b"lock/000/new")
    while locks.store.compactor.step(3):
        locks.backend.flush_sync()
        assert [locks.store.get(key) for key in (b"a", *DELETED, b"lock/000/next", b"z")] == [None] * 46
