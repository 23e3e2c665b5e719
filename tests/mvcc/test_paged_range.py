"""Ranges that are read in chunks while the store changes."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, precondition, rule

from etcdpy.mvcc import Compacted, FutureRevision
from tests.mvcc.conftest import Disk
from tests.support.groups import examples

if TYPE_CHECKING:
    from etcdpy.mvcc.paged_range import PagedRange

ALL = b"\0"
KEYS = st.integers(0, 40).map(lambda number: b"%02d" % number)


def read_all(pages: PagedRange) -> list[bytes]:
    kvs: list[bytes] = []
    while not pages.at_end:
        kvs += pages.read()
    return kvs


class Reading:
    """A read in progress and its expected result."""

    def __init__(self, disk: Disk, revision: int, limit: int, keys_only: bool) -> None:
        store = disk.store
        self.pages = store.paged_range(b"1", ALL, revision, limit=limit, keys_only=keys_only, chunk_bytes=100)
        self.expected = store.range(b"1", ALL, revision=revision, keys_only=keys_only)
        self.limit = limit
        self.found: list[bytes] = []


class PagedRangeMachine(RuleBasedStateMachine):
    """Several reads at different revisions, with writes, flushes and compactions between their chunks."""

    def __init__(self) -> None:
        super().__init__()
        self.directory = TemporaryDirectory()
        self.disk = Disk(Path(self.directory.name) / "db")
        self.readings: list[Reading] = []

    def teardown(self) -> None:
        self.disk.backend.abandon()
        self.directory.cleanup()

    @rule(keys=st.lists(KEYS, min_size=1, max_size=10, unique=True), size=st.integers(0, 60))
    def put(self, keys: list[bytes], size: int) -> None:
        for key in keys:
            self.disk.put(key, b"v" * size)

    @rule(start=KEYS, end=KEYS)
    def delete(self, start: bytes, end: bytes) -> None:
        self.disk.delete(start, end)

    @rule()
    def flush(self) -> None:
        self.disk.backend.flush_sync()

    @rule()
    def compact(self) -> None:
        if self.disk.store.revision > max(1, self.disk.store.compact_revision):
            self.disk.store.compact(self.disk.store.revision)

    @rule()
    def compact_step(self) -> None:
        self.disk.store.compactor.step(3)

    @rule(back=st.integers(0, 20), limit=st.sampled_from([0, 0, 1, 7]), keys_only=st.booleans())
    def begin(self, back: int, limit: int, keys_only: bool) -> None:
        store = self.disk.store
        revision = max(store.revision - back, store.compact_revision, 1)
        self.readings.append(Reading(self.disk, revision, limit, keys_only))

    @precondition(lambda self: self.readings)
    @rule(which=st.integers(0, 100))
    def read(self, which: int) -> None:
        reading = self.readings[which % len(self.readings)]
        reading.found += reading.pages.read()
        if reading.pages.at_end:
            self.finish(reading)

    def finish(self, reading: Reading) -> None:
        pages, expected = reading.pages, reading.expected
        wanted = expected.kvs[: reading.limit] if reading.limit else expected.kvs
        assert reading.found == wanted
        assert (pages.count, pages.has_more) == (expected.count, len(wanted) < expected.count)
        pages.rewind()
        assert read_all(pages) == wanted
        pages.close()
        self.readings.remove(reading)


TestPagedRange = PagedRangeMachine.TestCase
TestPagedRange.settings = settings(
    derandomize=True, max_examples=examples(60), stateful_step_count=60, deadline=None
)


def test_page_without_live_keys_gives_an_empty_chunk(disk: Disk) -> None:
    for number in range(600):
        disk.put(b"a%03d" % number)
    for number in range(20):
        disk.put(b"b%03d" % number)
    disk.delete(b"a", b"b")
    disk.backend.flush_sync()
    pages = disk.store.paged_range(b"a", b"c", 0, chunk_bytes=1 << 20)
    assert pages.read() == []
    assert len(read_all(pages)) == pages.count == 20


@pytest.mark.parametrize("keys_only", [False, True])
def test_chunks_grow_to_the_requested_size(disk: Disk, keys_only: bool) -> None:
    for number in range(500):
        disk.put(b"%03d" % number, b"v" * 100)
    pages = disk.store.paged_range(ALL, ALL, 0, keys_only=keys_only, chunk_bytes=1 << 20)
    assert [len(pages.read()) for _ in range(6)] == [10, 20, 40, 80, 160, 190]
    assert pages.at_end


def test_no_database_reader_is_open_between_chunks(disk: Disk) -> None:
    for number in range(300):
        disk.put(b"%03d" % number)
    disk.backend.flush_sync()
    readers = disk.backend.open_readers
    readings = [disk.store.paged_range(ALL, ALL, 0, chunk_bytes=100) for _ in range(500)]
    for pages in readings:
        pages.read()
    assert disk.backend.open_readers == readers
    for _ in range(10):
        disk.put(b"x")
        disk.backend.flush_sync()
    assert all(len(read_all(pages)) == 290 for pages in readings)


def test_read_with_a_broken_hold_fails_as_compacted(disk: Disk) -> None:
    for number in range(50):
        disk.put(b"%03d" % number)
    pages = disk.store.paged_range(ALL, ALL, 0, chunk_bytes=100)
    later = disk.store.paged_range(ALL, ALL, 0, chunk_bytes=100)
    pages.read()
    disk.put(b"000")
    disk.store.compact(disk.store.revision)
    current = disk.store.paged_range(ALL, ALL, 0, chunk_bytes=100)
    disk.store.compactor.break_holds()
    for given_up in (pages, later):
        with pytest.raises(Compacted):
            given_up.read()
    while disk.store.compactor.step():
        pass
    assert len(read_all(current)) == 50


def test_invalid_revision_is_refused_and_delays_no_compaction(disk: Disk) -> None:
    disk.put(b"a")
    disk.put(b"a")
    disk.compact(3)
    for revision, error in ((2, Compacted), (4, FutureRevision)):
        with pytest.raises(error):
            disk.store.paged_range(ALL, ALL, revision, chunk_bytes=100)
    disk.put(b"a")
    disk.store.compact(4)
    assert not disk.store.compactor.is_held
