"""Fixtures for the tests of membership: a backend in memory."""

import pytest

from tests.support.memory_buckets import MemoryBuckets


@pytest.fixture
def buckets() -> MemoryBuckets:
    return MemoryBuckets()
