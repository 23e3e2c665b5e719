"""Tests of the v2 store: rows, dumps, expiration and watchers. Other tests compare it with a real server."""

import random
from typing import TYPE_CHECKING

import pytest

from etcdpy.api.v2.store import V2Action, V2Error, V2Event, V2Store, dump
from etcdpy.api.v2.store.dump import import_dump
from etcdpy.api.v2.store.events import (
    SECOND_NS,
    MalformedEvent,
    format_time,
    parse_event,
    parse_time,
    seconds_left,
)
from etcdpy.api.v2.store.rows import CorruptRows
from etcdpy.state.cluster.v2_format import ClusterState, MalformedStore, load_store

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.land

NOW_NS = 1_800_000_000 * SECOND_NS


class MemoryRows:
    """A bucket in memory."""

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}

    def put(self, bucket, key: bytes, value: bytes) -> None:
        self.rows[key] = value

    def delete(self, bucket, key: bytes) -> None:
        del self.rows[key]

    def items(self, bucket) -> Iterator[tuple[bytes, bytes]]:
        return iter(sorted(self.rows.items()))


def open_store(rows: MemoryRows | None = None) -> V2Store:
    return V2Store(rows or MemoryRows(), lambda: NOW_NS)


def apply_random_operation(store: V2Store, rng: random.Random) -> None:
    """Apply a random operation, which may be rejected."""
    key = "/1/" + "/".join(rng.choice("abc_") for _ in range(rng.randrange(1, 4)))
    expire_ns = rng.choice((0, 0, NOW_NS + rng.randrange(5) * SECOND_NS))
    try:
        match rng.randrange(7):
            case 0 | 1:
                store.set(key, rng.choice("xyz"), is_dir=rng.random() < 0.2, expire_ns=expire_ns)
            case 2:
                store.create(key, "new", unique=True, expire_ns=expire_ns)
            case 3:
                store.compare_and_swap(key, "x", 0, "y", expire_ns=expire_ns)
            case 4:
                store.delete(key, recursive=rng.random() < 0.5)
            case 5:
                store.delete_expired(NOW_NS + SECOND_NS)
            case _:
                store.record_membership_change(V2Action.SET, "/0/version", "3.6.0")
    except V2Error:
        pass


def full_state(store: V2Store) -> list[object]:
    """Return everything that responses of a store depend on."""
    return [
        store.index,
        [event.fields() for event in store.history],
        store.get("/1", recursive=True, is_sorted=True).fields(),
        store.has_ttl,
    ]


@pytest.mark.release
@pytest.mark.parametrize("seed", range(20))
def test_store_is_restored_from_rows_and_dumps(seed: int) -> None:
    rng = random.Random(seed)
    rows = MemoryRows()
    store = open_store(rows)
    for _ in range(rng.randrange(1, 1500)):
        apply_random_operation(store, rng)
    assert full_state(open_store(rows)) == full_state(store)
    imported = MemoryRows()
    data = dump(ClusterState(), store)
    import_dump(data, imported)
    again = open_store(imported)
    assert full_state(again) == full_state(store)
    # Both stores behave in the same way afterwards.
    for _ in range(100):
        changes = random.Random(rng.random())
        state = changes.getstate()
        apply_random_operation(store, changes)
        changes.setstate(state)
        apply_random_operation(again, changes)
    assert full_state(again) == full_state(store)


def test_dump_without_history_is_imported() -> None:
    """etcd 3.6 writes dumps that contain only the membership."""
    rows = MemoryRows()
    import_dump(b'{"Root":{"Path":"/","Children":{"1":{"Path":"/1","Children":{}}}},"CurrentIndex":7}', rows)
    store = open_store(rows)
    assert store.index == 7
    assert store.set("/1/a", "x").index == 8


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"[]",
        b'{"CurrentIndex":"x"}',
        b'{"CurrentIndex":1,"Root":{"Children":{"1":{"Path":"/1","Children":[]}}}}',
        b'{"CurrentIndex":1,"Root":{"Children":{"1":{"Path":"/1","Children":{"a":{"Path":"/0/a"}}}}}}',
        b'{"CurrentIndex":1,"Root":{"Children":{"1":{"Path":"/1","Children":{"a":{"Path":"a"}}}}}}',
        b'{"CurrentIndex":1,"Root":{"Children":{"1":{"Path":"/1","Children":{"a":{"Path":"/1/a","Value":1}}}}}}',
        b'{"CurrentIndex":1,"WatcherHub":{"EventHistory":{"Queue":{"Events":[7],"Front":0}}}}',
    ],
)
def test_malformed_dump_is_rejected(data: bytes) -> None:
    with pytest.raises(MalformedStore):
        import_dump(data, MemoryRows())


@pytest.mark.parametrize(
    "rows",
    [
        {b"meta": b"x"},
        {b"meta": b"{}"},
        {b"n" + bytes(7) + b"\x01": b"[1]"},
        {b"n" + bytes(7) + b"\x01": b'["/1/a/b",1,1,0,"x"]'},
        {
            b"n" + bytes(7) + b"\x01": b'["/1/a",1,1,0,"x"]',
            b"n" + bytes(7) + b"\x02": b'["/1/a/b",1,1,0,"x"]',
        },
        {b"e" + bytes(8): b'{"action":"eat","node":{}}'},
    ],
)
def test_malformed_rows_are_rejected(rows: dict[bytes, bytes]) -> None:
    memory = MemoryRows()
    memory.rows = rows
    with pytest.raises(CorruptRows):
        open_store(memory)


@pytest.mark.release
def test_deeply_nested_directories_are_dumped() -> None:
    store = open_store()
    store.set("/1" + "/d" * 5000, "x")
    data = dump(ClusterState(), store)
    assert data.count(b'"d":') == 5000
    store.delete("/1/d", recursive=True)
    assert load_store(dump(ClusterState(), store)) == ClusterState()


@pytest.mark.release
def test_expired_keys_are_deleted_in_the_order_of_expiration() -> None:
    store = open_store()
    for name, seconds in (("c", 3), ("a", 1), ("d", 9), ("b", 1)):
        store.set(f"/1/{name}", "x", expire_ns=NOW_NS + seconds * SECOND_NS)
    store.set("/1/a", "kept")
    for _ in range(5000):
        store.update("/1/d", "", expire_ns=NOW_NS + 9 * SECOND_NS, refresh=True)
    expired: list[V2Event] = store.delete_expired(NOW_NS + 5 * SECOND_NS)
    assert [event.node.key for event in expired] == ["/1/b", "/1/c"]
    assert store.has_ttl
    assert [event.node.key for event in store.delete_expired(NOW_NS + 10 * SECOND_NS)] == ["/1/d"]
    assert not store.has_ttl


def test_unread_stream_ends_after_a_hundred_events() -> None:
    store = open_store()
    watcher = store.watch("/1", recursive=True, stream=True)
    for _ in range(101):
        store.set("/1/a", "x")
    assert watcher.is_removed
    assert len(watcher.events) == 100
    assert store.watchers.count == 0


def test_watchers_are_kept_when_the_store_is_replaced() -> None:
    store = open_store()
    watcher = store.watch("/1/a", recursive=False, stream=False)
    replacement = V2Store(MemoryRows(), lambda: NOW_NS, store.watchers)
    replacement.set("/1/a", "x")
    assert [event.node.value for event in watcher.events] == ["x"]


@pytest.mark.parametrize(
    ("time_ns", "text"),
    [
        (0, "1970-01-01T00:00:00Z"),
        (NOW_NS + 1, "2027-01-15T08:00:00.000000001Z"),
        (NOW_NS + 120_000_000, "2027-01-15T08:00:00.12Z"),
        (-(2**63), "1677-09-21T00:12:43.145224192Z"),
    ],
)
def test_times_are_formatted_and_parsed(time_ns: int, text: str) -> None:
    assert format_time(time_ns) == text
    assert parse_time(text) == time_ns


def test_remaining_seconds_are_rounded_up() -> None:
    assert [seconds_left(left, 0) for left in (1, SECOND_NS, SECOND_NS + 1, 0, -1, -SECOND_NS - 1)] == [
        1, 1, 2, 0, 0, -1,
    ]  # fmt: skip


@pytest.mark.parametrize(
    "fields",
    [
        None,
        {"action": "get"},
        {"action": "get", "node": {"modifiedIndex": True}},
        {"action": "get", "node": {"value": 7}},
        {"action": "get", "node": {"expiration": "yesterday"}},
    ],
)
def test_malformed_event_is_rejected(fields: object) -> None:
    with pytest.raises(MalformedEvent):
        parse_event(fields)
