"""Cache of responses to range requests that many clients repeat.

After a restart, or when a shared key changes, all clients of a kind request the same list at once. From its
second request on, a response is cached until a key in its range changes. Later requests receive the same
bytes: nothing is read, and a hundred responses that wait for slow clients are in memory once.

The cache does not look into the responses; it only knows their sizes.
"""

from typing import Final

# Memory beyond what readers need anyway: two of the largest responses that are built in memory.
CACHE_BYTES_MAX: Final = 32 << 20
# Every write compares its keys with each cached range.
CACHED_MAX: Final = 8
# Requests seen once that are remembered. Clients may send any number of different ones.
SEEN_MAX: Final = 256
KEY_BYTES_MAX: Final = 1024

_OPEN_END: Final = b"\x00"

# Key and range_end as in the request, then whatever else tells two requests apart.
CacheKey = tuple[bytes, bytes, int, bool]


class RangeCache:
    """The cached responses of one store, the least recently used first."""

    __slots__ = ("_bytes", "_cached", "_seen", "is_used")

    def __init__(self) -> None:
        self._cached: dict[CacheKey, tuple[object, int]] = {}
        self._seen: set[CacheKey] = set()
        self._bytes = 0
        self.is_used = False
        """Whether anything is cached, so that writes have to call `invalidate`."""

    def get(self, key: CacheKey) -> object | None:
        """Return the cached response to a request, None if there is none."""
        cached = self._cached.pop(key, None)
        if cached is None:
            return None
        self._cached[key] = cached
        return cached[0]

    def add(self, key: CacheKey, response: object, size: int) -> None:
        """Cache a response at the current revision, unless the request is seen for the first time."""
        if size > CACHE_BYTES_MAX // 2 or len(key[0]) + len(key[1]) > KEY_BYTES_MAX:
            return
        if key not in self._seen:
            if len(self._seen) >= SEEN_MAX:
                self._seen.clear()
            self._seen.add(key)
            return
        self.drop(key)
        self._cached[key] = (response, size)
        self._bytes += size
        self.is_used = True
        while self._bytes > CACHE_BYTES_MAX or len(self._cached) > CACHED_MAX:
            self.drop(next(iter(self._cached)))

    def invalidate(self, key: bytes) -> None:
        """Drop the responses whose range contains a key that was put or deleted."""
        for cache_key in [cache_key for cache_key in self._cached if _contains(cache_key, key)]:
            self.drop(cache_key)

    def clear(self) -> None:
        """Drop all responses."""
        for cache_key in list(self._cached):
            self.drop(cache_key)

    def drop(self, key: CacheKey) -> None:
        """Drop one response, if it is cached."""
        cached = self._cached.pop(key, None)
        if cached is not None:
            self._bytes -= cached[1]
            self.is_used = bool(self._cached)
        assert self._bytes >= 0, f"{self._bytes} bytes in {len(self._cached)} responses"


def _contains(cache_key: CacheKey, key: bytes) -> bool:
    start, end = cache_key[0], cache_key[1]
    return start <= key and (key < end or end == _OPEN_END or (not end and key == start))
