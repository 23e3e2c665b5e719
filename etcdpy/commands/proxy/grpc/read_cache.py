"""The proxy's cache for serializable reads, which are allowed to be slightly stale.

A response is cached for at most one second or until the next write through this proxy, and is served only to
clients with the same token. etcd's proxy differs in two ways. It keeps a response until a write through the
proxy invalidates it, so its clients may never see other writes. It also serves cached responses regardless of
the client's permissions.
"""

from collections.abc import Callable, Hashable
from typing import Final

LIFETIME_S: Final = 1.0
RESPONSES_MAX: Final = 2048
BYTES_MAX: Final = 64 * 1024 * 1024


class ReadCache:
    """A cache of serialized responses, keyed by request.

    Attributes:
        hits, misses: the number of cache hits and misses in `get`.
        writes: the number of writes through the proxy so far.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._responses: dict[Hashable, tuple[float, bytes]] = {}
        self._size = 0
        self.hits = 0
        self.misses = 0
        self.writes = 0

    def __len__(self) -> int:
        return len(self._responses)

    def get(self, request: Hashable) -> bytes | None:
        """Return the cached response for `request`, or None if it is missing or has expired."""
        read_at, response = self._responses.get(request, (0.0, None))
        if response is None or self._clock() - read_at > LIFETIME_S:
            self.misses += 1
            return None
        self.hits += 1
        return response

    def add(self, request: Hashable, response: bytes, writes: int) -> None:
        """Cache a response unless a write raced with the read. `writes` is `self.writes` before the read."""
        if writes != self.writes:
            return
        self._remove(request)
        self._responses[request] = self._clock(), response
        self._size += len(response)
        while len(self._responses) > RESPONSES_MAX or self._size > BYTES_MAX:
            self._remove(next(iter(self._responses)))

    def _remove(self, request: Hashable) -> None:
        _, response = self._responses.pop(request, (0.0, b""))
        self._size -= len(response)

    def written(self) -> None:
        """Clear the cache after a write, which may have invalidated any response."""
        self.writes += 1
        self._responses.clear()
        self._size = 0
