"""Look-ups of older revisions by links, and the refusal of databases from before the links."""

import random
from bisect import bisect_right
from itertools import product
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.key_index import (
    decode_live_entry,
    depth_of,
    encode_entry,
    entry_at,
    has_checksum,
    sum_of_key,
)
from etcdpy.state.mvcc.records import encode_main, encode_revision, main_of
from etcdpy.storage.backend import Backend, BackendError, Bucket

if TYPE_CHECKING:
    from pathlib import Path

    from tests.state.mvcc.conftest import Disk

VERSIONS = 3000
# The sum of the numbers up to 12: the depth has twelve bits.
STEPS_MAX = 78


class CountingRows:
    """Counts the look-ups of rows."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self.gets = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._backend, name)

    def get(self, bucket: int, key: bytes) -> bytes | None:
        self.gets += 1
        return self._backend.get(bucket, key)


@pytest.mark.land
@pytest.mark.parametrize("deletes_every", [0, 1, 7])
def test_older_revision_is_found_in_few_lookups(disk: Disk, deletes_every: int) -> None:
    changes: list[int] = []
    while len(changes) < VERSIONS:
        is_delete = deletes_every and len(changes) % (deletes_every + 1) == deletes_every
        event = (disk.delete(b"k") if is_delete else disk.put(b"k"))[0]
        changes.append(event.mod_revision)
        disk.put(b"other")
    newest = disk.backend.get(Bucket.INDEX, b"k")
    assert newest is not None
    assert depth_of(disk.backend, newest) == VERSIONS
    draw = random.Random(1)
    for _ in range(300):
        at = draw.randint(2, disk.store.revision)
        rows = CountingRows(disk.backend)
        entry = entry_at(rows, newest, at)
        assert entry is not None
        assert main_of(entry) == changes[bisect_right(changes, at) - 1]
        assert rows.gets <= STEPS_MAX, f"{rows.gets} steps from {disk.store.revision} back to {at}"


def test_new_links_have_jumps_after_a_compaction(disk: Disk) -> None:
    for number in range(200):
        disk.put(b"k", b"%d" % number)
    disk.compact(disk.store.revision - 50)
    for number in range(200, 1200):
        disk.put(b"k", b"%d" % number)
    for at in range(disk.store.compact_revision, disk.store.revision + 1):
        found = disk.store.range(b"k", revision=at).kvs
        assert b"%d" % (at - 2) in found[0]
    newest = disk.backend.get(Bucket.INDEX, b"k")
    assert newest is not None
    rows = CountingRows(disk.backend)
    entry_at(rows, newest, disk.store.compact_revision + 3)
    assert rows.gets <= STEPS_MAX


def test_a_database_from_before_the_links_is_refused_and_left_unchanged(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "db", map_bytes=1 << 28)
    backend.put(Bucket.HISTORY, b"key and revision", b"entry")
    backend.flush_sync()
    with pytest.raises(BackendError, match=r"db is in a format from before the first release .* 0\.1\.0"):
        Store(backend)
    assert backend.pending_operations == 0
    backend.close()


@pytest.mark.parametrize("lease", [0, -5])
def test_an_entry_has_any_version_and_the_low_bits_of_its_depth(lease: int) -> None:
    for version, depth in product([1, 255, 256, 65_535, 65_536, 65_537], repeat=2):
        entry = encode_entry(sum_of_key(b"k"), encode_revision(9), 7, version, lease, depth, encode_main(7))
        assert decode_live_entry(entry) == (7, version, lease, depth % 65_536)
        assert has_checksum(b"k", entry)
