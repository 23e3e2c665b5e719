"""Range requests with all their options, read in steps while the store changes, compared with the model."""

import random
from contextlib import closing
from itertools import zip_longest
from operator import attrgetter
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.proto.wire.key_values import key_of
from etcdpy.proto.wire.responses import kv_fields
from etcdpy.state.mvcc import Store
from tests.support.model import StoreModel
from tests.support.tiers import sized

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from tests.state.mvcc.conftest import Disk

pytestmark = pytest.mark.land

KEYS = [b"%02d" % number for number in range(40)]
VALUES = [b"", b"\0", b"\0\0", b"\0\1", b"a", b"a\0", b"\xff"]
# In the order of `RangeRequest.SortTarget`.
SORT_FIELDS = ["key", "version", "create_revision", "mod_revision", "value"]
FILTERS = ["min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"]


@pytest.mark.parametrize("seed", range(sized(8, 100)))
def test_ranges_equal_the_model(disk: Disk, seed: int) -> None:
    rng, model = random.Random(seed), StoreModel()
    store = Store(disk.backend, segment_keys_max=4, rows_max=[3, 7, 16, 1024][seed % 4])
    write(rng, store, model, 35)
    for _ in range(25):
        for _ in zip_longest(read_pages(rng, store, model), read_pages(rng, store, model)):
            draw = rng.random()
            if draw < 0.15:
                write(rng, store, model, rng.choice([1, 1, 2, 9]))
            elif draw < 0.17 and store.revision > store.compact_revision:
                store.compact(store.revision)
            elif draw < 0.175:
                disk.backend.flush_sync()
            store.compactor.step(20)
    assert not store.compactor.is_held
    assert Store(disk.backend).counts.total == len(model.range())


def write(rng: random.Random, store: Store, model: StoreModel, count: int) -> None:
    txn = store.begin()
    for key in rng.sample(KEYS, count):
        if rng.random() < 0.25:
            txn.delete_key(key)
            model.delete(key)
        else:
            put = key, rng.choice(VALUES), rng.choice([0, 5])
            txn.put(*put)
            model.put(*put)
    txn.end()
    model.commit()


def random_request(rng: random.Random, store: Store, model: StoreModel) -> RangeRequest:
    request = RangeRequest(
        key=rng.choice(KEYS[:15]),
        range_end=rng.choice([b"", b"\0", *rng.sample(KEYS[10:], 3)]),
        revision=rng.choice([0, max(store.revision - rng.randrange(4), store.compact_revision, 1)]),
        limit=rng.choice([-1, 0, 1, 2, 7, 12]),
        keys_only=rng.random() < 0.4,
        count_only=rng.random() < 0.15,
    )
    if rng.random() < 0.5:
        request.sort_target, request.sort_order = rng.randrange(5), rng.randrange(3)
    for name in rng.sample(FILTERS, rng.choice([0, 0, 0, 1, 1, 2])):
        setattr(request, name, getattr(rng.choice(model.range()), name[4:]))
    return request


def expected_response(model: StoreModel, request: RangeRequest) -> tuple[list[bytes], int, bool]:
    kvs = model.range(request.key, request.range_end, request.revision or None)
    count, limit = len(kvs), request.limit if request.limit > 0 else len(KEYS)
    if request.count_only:
        return [], count, False
    bounds = {name: bound for name in FILTERS if (bound := getattr(request, name))}
    for name, bound in bounds.items():
        sign = 1 if name.startswith("min") else -1
        kvs = [kv for kv in kvs if sign * getattr(kv, name[4:]) >= sign * bound]
    field = SORT_FIELDS[request.sort_target]
    kvs.sort(key=attrgetter(field), reverse=request.sort_order == RangeRequest.DESCEND)
    if request.keys_only:
        kvs = [kv._replace(value=b"", lease=kv.lease if field == "value" else 0) for kv in kvs]
    return [kv.encode() for kv in kvs[:limit]], count, len(kvs) > limit


def read_pages(rng: random.Random, store: Store, model: StoreModel) -> Iterator[None]:
    """Read a random range, and then what follows one of its keys. That count may have been cached."""
    request = random_request(rng, store, model)
    kvs = yield from read(rng, store, model, request)
    if kvs and request.revision >= max(store.compact_revision, 1):
        request.key = key_of(rng.choice([kvs[0], kvs[-1]])) + b"\0"
        yield from read(rng, store, model, request)


def read(
    rng: random.Random, store: Store, model: StoreModel, request: RangeRequest
) -> Generator[None, None, list[bytes]]:
    expected = expected_response(model, request)
    keys_max, bytes_max = rng.choice([0, 0, 1, 5]), rng.choice([30, 1000])
    with closing(store.open_range(request)) as reader:
        assert reader.names_revision == bool(request.revision)
        for _ in range(rng.randint(1, 2)):
            kvs: list[bytes] = []
            while not reader.at_end:
                yield
                chunk = reader.read(keys_max, bytes_max)
                kvs += chunk
                assert len(chunk) <= (keys_max or store.rows_max)
                assert sum(map(len, chunk[:-1])) < bytes_max
                assert reader.rows_in_memory <= (keys_max or store.rows_max) + 2 * store.rows_max
                if reader.at_end:
                    assert chunk or not kvs
                elif chunk and sum(map(len, chunk)) < bytes_max and request.keys_only:
                    assert len(chunk) == (keys_max or store.rows_max)
            assert (kvs, reader.count, reader.has_more) == expected, request
            reader.rewind(keeps_order=rng.random() < 0.5)
        yield from read_fields(reader, bytes_max, kvs)
    return kvs


def read_fields(reader, bytes_max, expected):
    """Read again, in the form that a large response uses."""
    parts, count = [], 0
    while not reader.at_end:
        yield
        fields, keys = reader.read_fields(bytes_max)
        parts += fields
        count += keys
    assert (b"".join(parts), count) == (b"".join(kv_fields(expected)), len(expected))
