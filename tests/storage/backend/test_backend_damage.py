"""A file that lacks used pages is refused before LMDB maps it. One that lacks free pages is accepted."""

import os
import random
from typing import TYPE_CHECKING

import lmdb
import pytest

from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket
from etcdpy.storage.backend.file_check import check_file

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land

PAGE_BYTES = 4096
KEYS = 2000


def write_at_random(writes: lmdb.Transaction, rng: random.Random) -> None:
    for _ in range(rng.choice([1, 5, 50, 300])):
        key = b"%d" % rng.randrange(KEYS)
        if rng.random() < 0.5:
            writes.put(key, bytes(rng.choice([10, 100, 3_000, 20_000])))
        else:
            writes.delete(key)
    if rng.random() < 0.2:
        for number in range(KEYS):
            writes.delete(b"%d" % number)


def test_missing_free_pages_at_the_end_are_accepted(tmp_path: Path) -> None:
    """Pages that one transaction allocates and frees are not written to the file."""
    short = 0
    for seed in range(8):
        rng, path = random.Random(seed), tmp_path / f"{seed}"
        with lmdb.open(str(path), subdir=False, map_size=1 << 30, sync=False) as database:
            for _ in range(60):
                with database.begin(write=True) as writes:
                    write_at_random(writes, rng)
                short += path.stat().st_size < (database.info()["last_pgno"] + 1) * PAGE_BYTES
                check_file(path)
    assert short, "no file was shorter than its last page says"


def test_every_truncated_file_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "db"
    backend = Backend.open(path, sync=False)
    for number in range(KEYS):
        backend.put(Bucket.KEY, b"%08d" % number, bytes(500))
    backend.close()
    size = path.stat().st_size
    for length in [*range(size - PAGE_BYTES, 0, -7 * PAGE_BYTES), 5_000, 100, 1]:
        os.truncate(path, length)
        with pytest.raises(BackendCorrupt, match=f"{path} is damaged: "):
            Backend.open(path)
