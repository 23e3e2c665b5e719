"""A list without values has the same bytes and the same checks, whether or not its keys are joined."""

from contextlib import closing

import pytest
from librt.strings import BytesWriter

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import RangeRequest, RangeResponse
from etcdpy.proto.wire.key_values import SHORT_KEY_BYTES_MAX, write_key_field
from etcdpy.proto.wire.responses import kv_fields
from etcdpy.storage.backend import BackendCorrupt, Bucket
from tests.state.mvcc.damaging import change_file, flip

KEYS = [b"k" * size for size in range(1, 200)]


def joined_chunks(store, bytes_max=1 << 20):
    with closing(store.open_range(RangeRequest(key=b"k", range_end=b"l", keys_only=True))) as reader:
        while not reader.at_end:
            yield b"".join(reader.read_fields(bytes_max)[0])


@pytest.mark.parametrize("number", [1, 127, 128, 1 << 14, 1 << 35, (1 << 63) - 1])
def test_longest_short_key_is_written_as_by_protobuf(number):
    key = b"k" * SHORT_KEY_BYTES_MAX
    out = BytesWriter()
    write_key_field(out, key, number, number, number)
    kv = KeyValue(key=key, create_revision=number, mod_revision=number, version=number)
    assert out.getvalue() == RangeResponse(kvs=[kv]).SerializeToString()


def test_keys_of_any_length_are_joined_in_limited_chunks(disk):
    disk.put_all(KEYS)
    disk.put(KEYS[3], lease=5)
    chunks = list(joined_chunks(disk.store, 1000))
    assert b"".join(chunks) == b"".join(kv_fields(disk.store.range(b"k", b"l", keys_only=True).kvs))
    assert max(map(len, chunks)) < 1000 + 2 * len(KEYS[-1])


@pytest.mark.parametrize("key", [KEYS[50], KEYS[150]], ids=["short", "long"])
@pytest.mark.parametrize("place", [7, 24, 32], ids=["mod_revision", "create_revision", "version"])
def test_damaged_entry_is_found(disk, key, place):
    disk.put_all(KEYS)
    disk.backend.put(Bucket.INDEX, key, flip(place, 2)(disk.backend.get(Bucket.INDEX, key)))
    with pytest.raises(BackendCorrupt):
        list(joined_chunks(disk.store))


def test_outdated_entry_of_a_short_list_is_found(disk):
    disk.put_all(KEYS[:3])
    outdated = disk.backend.get(Bucket.INDEX, KEYS[1])
    disk.put(KEYS[1])
    disk.compact(3)
    disk.backend.put(Bucket.INDEX, KEYS[1], outdated)
    with pytest.raises(BackendCorrupt):
        list(joined_chunks(disk.store))


def test_intact_row_in_the_wrong_place_is_found(disk):
    keys = [b"k%02d" % number for number in range(40)]
    disk.put_all(keys)
    replaced, repeated = (key + disk.backend.get(Bucket.INDEX, key) for key in (keys[20], keys[10]))
    change_file(disk, replaced, repeated)
    with pytest.raises(BackendCorrupt):
        list(joined_chunks(disk.store))
