"""Read the stored key-values that index entries point to, and return them still serialized."""

from itertools import islice
from typing import Final

from etcdpy.state.mvcc.records import REVISION_BYTES
from etcdpy.storage.backend import Backend, Bucket, DamagedRecord

_KEY: Final = Bucket.KEY.value

# Size of the cache of recently read values. A cache hit takes 0.05 µs, and a database lookup takes 0.5 µs.
CACHE_BYTES: Final = 64 << 20
# Memory overhead per cached value: two objects and a dict slot.
CACHE_ENTRY_BYTES: Final = 200
# Maximum bytes of key-values read per step. Copying them takes about a millisecond.
STEP_BYTES: Final = 4 << 20


class Values:
    """Reads stored key-values through a cache. Records never change, so the cache is always valid."""

    def __init__(self, backend: Backend, cache_bytes: int = CACHE_BYTES) -> None:
        self._backend = backend
        self._cache: dict[bytes, bytes] = {}
        self._bytes = 0
        self._bytes_max = cache_bytes
        self.added_bytes = 0
        """Total bytes ever added to the cache."""

    def read(self, entry: bytes) -> bytes:
        """Return the KeyValue of a live index entry."""
        revision = entry[:REVISION_BYTES]
        data = self._cache.get(revision)
        return self._load(revision, True) if data is None else data

    def read_many(
        self, entries: list[bytes], bytes_max: int = STEP_BYTES, *, kept: bool = True
    ) -> list[bytes]:
        """Return the KeyValues of live index entries, stopping once their total size reaches `bytes_max`.

        Args:
            kept: whether to cache them.
        """
        kvs = []
        for entry in entries:
            revision = entry[:REVISION_BYTES]
            data = self._cache.get(revision)
            if data is None:
                data = self._load(revision, kept)
            kvs.append(data)
            bytes_max -= len(data)
            if bytes_max <= 0:
                break
        return kvs

    def _load(self, revision: bytes, kept: bool) -> bytes:
        data = self._backend.get(_KEY, revision)
        if data is None:
            raise DamagedRecord(revision)
        if kept:
            self._cache[revision] = data
            size = len(data) + CACHE_ENTRY_BYTES
            self._bytes += size
            self.added_bytes += size
            if self._bytes > self._bytes_max:
                self.evict()
        return data

    def evict(self) -> None:
        """Evict the older half of the cache."""
        for revision in list(islice(self._cache, len(self._cache) // 2 + 1)):
            self._bytes -= len(self._cache.pop(revision)) + CACHE_ENTRY_BYTES
        assert self._bytes >= 0, f"{self._bytes} bytes in a cache of {len(self._cache)} values"
