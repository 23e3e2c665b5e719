"""After any one bit of the index has flipped in the file, each answer is right or an error."""

import random
import re
from functools import partial

import pytest

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.proto.usage_pb2 import UsageRequest
from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.key_index import DEPTH_BYTES, TOMBSTONE_BYTES, decode_live_entry, split_link
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.state.mvcc.scrub import CrossCheck
from etcdpy.state.mvcc.usage_scan import UsageScan
from etcdpy.state.usage.sums import UsageSums
from etcdpy.storage.backend import READ_ERRORS, BackendCorrupt, Bucket
from etcdpy.storage.backend.batch import Batch
from etcdpy.storage.backend.long_keys import CHUNK, rows_of
from tests.state.mvcc.damaging import flipped
from tests.support.tiers import sized

pytestmark = pytest.mark.land

# Many of these names, and of their revisions, differ in one bit.
SHORT = [b"k%d" % number for number in range(8)] + [b"k10", b"m"]
LONG = [b"k1".ljust(CHUNK, b"-") + tail for tail in (b"0", b"1", b"1" * CHUNK + b"0", b"3" * CHUNK + b"0")]
LONG.append(b"k3".ljust(CHUNK, b"-") + b"0")
ABSENT = [b"j0", b"k", b"k11", b"k8", b"z"]
COMPACTED = 5
LISTS = [
    {},
    {"keys_only": True},
    {"count_only": True},
    {"limit": 2},
    {"sort_target": "VERSION", "min_create_revision": 3},
]


def fill(disk, keys):
    """Write keys that are updated, leased, deleted and created again, alone and in one transaction."""
    disk.put_all(keys[:4] + keys[10:])
    disk.put(b"k6")
    disk.delete(b"k6")
    for key in (b"k4", b"k5", b"k7", b"k7", b"k7", b"k7", b"k6", b"k7", b"k7"):
        disk.put(key, b"%d" % disk.store.revision)
    disk.delete(b"k5")
    disk.put(b"k5")
    disk.delete(b"k5")
    disk.delete(b"k2", b"k4")
    disk.put(b"k2", lease=7)
    disk.put_all([b"k10", b"m", b"k0", *keys[11:12]])
    disk.delete(b"k4")
    disk.compact(COMPACTED)


def remove_checksums(disk):
    """Give the index and the links the form that they have in releases up to 0.10.0."""

    def older(entry):
        if len(entry) == TOMBSTONE_BYTES:
            return entry
        _, version, _, depth = decode_live_entry(entry)
        return entry[:-DEPTH_BYTES] + (b"" if depth == version else depth.to_bytes(DEPTH_BYTES))

    for bucket in (Bucket.INDEX, Bucket.LINKS):
        for key, row in list(disk.backend.items(bucket)):
            entry, jump = split_link(row)
            disk.backend.put(bucket, key, older(entry) + jump)


def listed(store, **fields):
    reader = store.open_range(RangeRequest(**fields))
    return reader.read_all(), reader.count


def watched(store, key, start):
    events = [event for event in store.events_between(start, store.revision, key) if event.key == key]
    return [(event.type, event.kv, event.mod_revision, store.previous(event)) for event in events]


def written(store, write, is_checked_first=False):
    """Return what a write returns, and its events. Nothing of it stays."""
    fresh = Store(store.backend)
    fresh.checks_compares = not is_checked_first
    txn = fresh.begin()
    try:
        return write(fresh, txn), [(event.key, event.kv, event.lease) for event in txn.end()]
    finally:
        store.backend._open = Batch()


def put_alone(key, store, txn):
    """Put as a single member does, which must not meet damage once its check has passed."""
    if not store.can_write(key):
        raise BackendCorrupt("refused")
    try:
        txn.put(key, b"new")
    except BackendCorrupt as error:
        raise AssertionError("a single member would halt") from error


def measured(store, prefix):
    sums = UsageSums(UsageRequest(prefix=prefix, separator=b"/", depth=1, prefixes_max=99, keys_max=99))
    scan = UsageScan(prefix, sums)
    while scan.step(store):
        pass
    return sums.finish()


def reports(keys, revision):
    """Return the questions of `usage`, of the console's history and of HashKV."""
    asked = [partial(measured, prefix=prefix) for prefix in (b"", b"k1", b"k3", b"k5", b"m")]
    for before in (9, 15, revision + 1):
        asked += [partial(Store.versions, key=key, before=before, limit=99) for key in keys + ABSENT]
    return asked + [partial(Store.hash_kv, revision=past) for past in range(COMPACTED + 1, revision + 1)]


def questions(keys, revision):
    """Return functions that each take a store, and return an answer."""
    asked = []
    bounds = [(b"a", b"z"), (b"k1", b"k2"), (b"k2", b"k6"), (b"k3", b"k4"), (b"k4", b"k5"), (b"k6", b"m")]
    bounds += [(key, key + b"\0") for key in keys[10:]]
    for start, end in bounds:
        asked += [partial(listed, key=start, range_end=end, **fields) for fields in LISTS]
        asked.append(lambda store, start=start, end=end: store.read_short_range(start, end))
        asked.append(
            partial(written, write=lambda _, txn, start=start, end=end: txn.delete_range(start, end))
        )
    for past in range(COMPACTED, revision):
        asked += [partial(listed, key=b"a", range_end=b"z", revision=past, **fields) for fields in LISTS[:4]]
        asked += [partial(listed, key=key, revision=past) for key in keys]
    for key in keys + ABSENT:
        asked += [partial(Store.get, key=key), partial(Store.current, key=key)]
        asked += [partial(listed, key=key, **fields) for fields in LISTS[:3]]
        asked += [partial(watched, key=key, start=start) for start in (COMPACTED + 1, 15)]
        asked += [
            partial(written, write=lambda _, txn, key=key: txn.put(key, b"new")),
            partial(written, write=partial(put_alone, key), is_checked_first=True),
            partial(written, write=lambda _, txn, key=key: (txn.current(key), txn.put(key, b"new"))),
            partial(written, write=lambda _, txn, key=key: txn.delete_key(key)),
        ]
    return asked


def places_of(disk, bucket):
    """Return the offsets of the names and values of a bucket's rows, and of their lengths' low bytes."""
    data = disk.path.read_bytes()
    rows = set()
    for key, value in disk.backend.items(bucket):
        names = [name for _, name in rows_of(bucket, key)] if len(key) > CHUNK else [key]
        rows |= {(names[0], value), *((mark, b"") for mark in names[1:])}
    places = []
    for name, value in sorted(rows):
        # LMDB's node has the length of the value, flags, the length of the name, the name and the value.
        node = len(value).to_bytes(4, "little") + bytes(2) + len(name).to_bytes(2, "little") + name + value
        (start,) = [match.start() for match in re.finditer(re.escape(node), data)]
        filling = range(8 + 20, 8 + len(name) - 3)  # the middle of a long name
        places += [start + at for at in (0, 6, *range(8, len(node))) if at not in filling]
    return places


def wrong_answers(disk, asked, flips):
    """Return the wrong answers after each flip, and the number of errors."""
    expected = [ask(disk.store) for ask in asked]
    wrong = []
    errors = 0
    for place, bit in flips:
        with flipped(disk, place, 1 << bit) as store:
            for ask, answer in zip(asked, expected, strict=True):
                try:
                    if ask(store) != answer:
                        wrong.append((place, bit, ask))
                except READ_ERRORS as error:
                    disk.backend.explain(error)
                    errors += 1
    return wrong, errors


def test_a_wrong_length_of_a_deleted_key_hides_it_from_no_old_list(disk):
    """LMDB then takes other bytes of the page for the key's tombstone."""
    fill(disk, SHORT)
    disk.backend.flush_sync()
    data = disk.path.read_bytes()
    rows = [key + entry for key, entry in disk.backend.items(Bucket.INDEX) if len(entry) == TOMBSTONE_BYTES]
    flips = [(data.index(b"\2\0" + row), bit) for row in rows for bit in range(8)]
    wrong, errors = wrong_answers(disk, [partial(listed, key=b"a", range_end=b"z", revision=6)], flips)
    assert (wrong, errors > 0) == ([], True)


@pytest.mark.release
@pytest.mark.parametrize("bucket", [Bucket.INDEX, Bucket.LINKS])
@pytest.mark.parametrize("kind", ["short keys", "long keys", "earlier release"])
def test_no_flipped_bit_gives_a_wrong_answer(disk, kind, bucket):
    keys = SHORT + LONG if kind == "long keys" else SHORT
    fill(disk, keys)
    if kind == "earlier release":
        remove_checksums(disk)
    disk.backend.flush_sync()
    assert not any(CrossCheck(disk.backend, disk.backend.explain, 100).steps())
    flips = [(place, bit) for place in places_of(disk, bucket) for bit in range(8)]
    flips = random.Random(1).sample(flips, sized(12, len(flips)))
    wrong, errors = wrong_answers(
        disk, [*questions(keys, disk.store.revision), *reports(keys, disk.store.revision)], flips
    )
    assert not wrong
    assert errors > 0


@pytest.mark.parametrize("bucket", [Bucket.INDEX, Bucket.LINKS])
@pytest.mark.parametrize("is_compacting", [False, True])
def test_no_flipped_revision_gives_a_wrong_report(disk, bucket, is_compacting):
    fill(disk, SHORT)
    if is_compacting:
        disk.store.compact(12)  # the hash must leave out records that are still stored
    disk.backend.flush_sync()
    data = disk.path.read_bytes()
    places = [data.index(name + row) + len(name) + 7 for name, row in disk.backend.items(bucket)]
    asked = reports(SHORT, disk.store.revision)
    asked = [ask for ask in asked if ask.keywords.get("revision", 13) > 12]
    wrong, errors = wrong_answers(disk, asked, [(place, bit) for place in places for bit in range(4)])
    assert not wrong
    assert errors > 0


def test_a_lowered_tombstone_hides_no_past_value(disk):
    fill(disk, SHORT)
    disk.backend.flush_sync()
    row = b"k5" + disk.backend.get(Bucket.INDEX, b"k5")
    deleted_at = row[2 + 7]
    assert listed(disk.store, key=b"k5", revision=deleted_at - 1)[1] == 1
    with flipped(disk, disk.path.read_bytes().index(row) + 2 + 7, deleted_at & -deleted_at) as store:
        for read in (
            partial(listed, key=b"k5", revision=deleted_at - 1),
            partial(listed, key=b"a", range_end=b"z", revision=deleted_at - 1, count_only=True),
            partial(watched, key=b"k5", start=deleted_at - 1),
        ):
            with pytest.raises(BackendCorrupt):
                read(store)


def test_a_link_with_the_name_of_the_next_hides_no_event(disk):
    fill(disk, SHORT)
    disk.backend.flush_sync()
    deletion = encode_revision(14)  # k5 is created again at revision 15
    place = disk.path.read_bytes().index(deletion + disk.backend.get(Bucket.LINKS, deletion)) + 7
    asked = [partial(watched, key=b"k5", start=6), partial(listed, key=b"k5", revision=14)]
    assert wrong_answers(disk, asked, [(place, 0)]) == ([], 2)


def test_a_renamed_row_in_a_long_list_is_noticed(disk):
    keys = [b"lock/%04d/owner" % number for number in range(2000)]
    disk.put_all(keys)
    disk.backend.flush_sync()
    row = keys[1000] + disk.backend.get(Bucket.INDEX, keys[1000])
    with flipped(disk, disk.path.read_bytes().index(row) + len(keys[1000]) - 1, 1) as store:
        with pytest.raises(BackendCorrupt):
            store.range(b"l", b"m", keys_only=True)
        assert store.range(b"l", b"m", count_only=True).count == len(keys)
        # The filter of this store has had all keys.
        assert not disk.store.can_write(keys[1000])
        assert disk.store.can_write(b"new")


def test_a_wrong_record_does_not_bring_back_a_deleted_neighbour(disk):
    keys = [b"%04d" % number for number in range(2000)]
    disk.put_all(keys)
    disk.delete(keys[1001])
    disk.backend.flush_sync()
    row = keys[1000] + disk.backend.get(Bucket.INDEX, keys[1000])
    place = disk.path.read_bytes().index(row) + 4 + 16  # the last byte of the sub-revision
    with flipped(disk, place, 1) as store, pytest.raises(BackendCorrupt):
        store.range(b"0", b"9")


def test_the_scrubber_adds_checksums_and_fills_the_filter(disk):
    fill(disk, SHORT)
    written_rows = list(disk.backend.items(Bucket.INDEX))
    remove_checksums(disk)
    known = disk.reopen().known_keys
    assert not any(CrossCheck(disk.backend, disk.backend.explain, 3, may_write=lambda: False).steps())
    assert list(disk.backend.items(Bucket.INDEX)) != written_rows
    assert not known.is_complete
    check = CrossCheck(disk.backend, disk.backend.explain, 3, known_keys=known, may_write=lambda: True)
    assert not any(check.steps(begins_with_index=True))
    assert list(disk.backend.items(Bucket.INDEX)) == written_rows
    assert known.is_complete
    assert not any(map(known.lacks, SHORT))


@pytest.mark.release
def test_a_depth_that_wraps_is_no_damage(disk):
    last = (1 << 16) + 8
    for _ in range(last):
        disk.put(b"k")
    store = disk.reopen()
    for version in (1, *range(last - 16, last + 1)):
        [data] = store.range(b"k", b"l", revision=version + 1, keys_only=True).kvs
        assert KeyValue.FromString(data).version == version
    revisions = [event.mod_revision for event in store.events_between(last - 16, store.revision, b"k")]
    assert revisions == list(range(last - 16, store.revision + 1))
