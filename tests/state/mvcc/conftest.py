"""Fixture `disk`: a store on a new database that can be reopened."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.state.mvcc import Store
from etcdpy.storage.backend import Backend
lazy from etcdpy.state.mvcc.records import Event

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


class Disk:
    """A database file and its open store."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.open()

    def open(self) -> Store:
        self.backend = Backend.open(self.path, map_bytes=1 << 28, sync=False)
        self.store = Store(self.backend)
        return self.store

    def crash(self) -> Store:
        """Reopen the store without what was not flushed."""
        self.backend.abandon()
        return self.open()

    def reopen(self) -> Store:
        self.backend.close()
        return self.open()

    def put(self, key: bytes, value: bytes = b"v", lease: int = 0) -> list[Event]:
        txn = self.store.begin()
        txn.put(key, value, lease)
        return txn.end()

    def put_all(self, keys: list[bytes], value: bytes = b"v") -> None:
        txn = self.store.begin()
        for key in keys:
            txn.put(key, value)
        txn.end()

    def delete(self, key: bytes, range_end: bytes = b"") -> list[Event]:
        txn = self.store.begin()
        txn.delete_range(key, range_end)
        return txn.end()

    def compact(self, revision: int, limit: int = 1000) -> None:
        self.store.compact(revision)
        while self.store.compactor.step(limit):
            pass


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    disk = Disk(tmp_path / "db")
    yield disk
    disk.backend.abandon()
