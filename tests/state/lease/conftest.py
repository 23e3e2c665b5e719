"""Fixture `backend`: the lease bucket in memory."""

import pytest

from etcdpy.storage.backend import Bucket


class FakeBackend:
    """The lease bucket in memory."""

    def __init__(self) -> None:
        self.stored: dict[bytes, bytes] = {}

    def put(self, bucket: Bucket, key: bytes, value: bytes, /) -> None:
        assert bucket is Bucket.LEASE
        self.stored[key] = value

    def delete(self, bucket: Bucket, key: bytes, /) -> None:
        assert bucket is Bucket.LEASE
        del self.stored[key]

    def page(self, bucket, start, end, rows_max, /):
        assert bucket is Bucket.LEASE
        rows = sorted(row for row in self.stored.items() if row[0] >= start)
        return rows[:rows_max], rows[rows_max][0] if len(rows) > rows_max else None


@pytest.fixture
def backend() -> FakeBackend:
    return FakeBackend()


@pytest.fixture(scope="session")
def backend_type() -> type[FakeBackend]:
    return FakeBackend
