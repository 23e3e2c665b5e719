"""Cache of responses to Range requests that many clients repeat.

After a restart, or when a shared key changes, many clients request the same list at once. A response is
cached the second time it is requested, and stays cached until a key in its range changes. Later requests get
the same bytes without a read, and a hundred responses queued for slow clients share one copy in memory.

Responses are opaque to the cache, which tracks only their sizes.
"""

from typing import Final

from etcdpy.foundation.memory import scale_to_memory

# Memory budget of the cache. Its full size is twice the largest response that is built in memory.
CACHE_BYTES_MAX: Final = scale_to_memory(2 << 20, 32 << 20)
# Maximum number of cached responses. Kept small because every write checks its keys against each one.
CACHED_MAX: Final = 8
# Maximum number of requests remembered as seen once. Clients can send any number of distinct requests.
SEEN_MAX: Final = 256
KEY_BYTES_MAX: Final = 1024

_OPEN_END: Final = b"\x00"

# The request's key and range_end, followed by the other fields that affect the response.
CacheKey = tuple[bytes, bytes, int, bool]


class RangeCache:
    """The cached Range responses of one store, ordered from least to most recently used."""

    __slots__ = ("_bytes", "_cached", "_seen", "is_used")

    def __init__(self) -> None:
        self._cached: dict[CacheKey, tuple[object, int]] = {}
        self._seen: set[CacheKey] = set()
        self._bytes = 0
        self.is_used = False
        """Whether anything is cached. If so, writes have to call `invalidate`."""

    def get(self, key: CacheKey) -> object | None:
        """Return the cached response to a request, or None if there is none."""
        cached = self._cached.pop(key, None)
        if cached is None:
            return None
        self._cached[key] = cached
        return cached[0]

    def add(self, key: CacheKey, response: object, size: int) -> None:
        """Cache a response for the current revision, unless this is the first time the request is seen."""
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
    start = cache_key[0]
    end = cache_key[1]
    return start <= key and (key < end or end == _OPEN_END or (not end and key == start))
