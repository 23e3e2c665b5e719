"""The memory budget of a port's connections: their fixed state, their buffers and their requests.

Flow control and refusals keep correct clients far below it. They work per connection, however, and cannot
hold back headers, so thousands of connections could still fill the memory. This budget is the last resort.

A connection reports only growth, which is cheap. The total is therefore too high between two `recount`s, and
is recounted before any connection is closed.
"""

from collections.abc import Callable
from typing import Protocol


class Holder(Protocol):
    """A connection, or its TLS layer."""

    counted_bytes: int
    """The last `held_bytes` that was counted. Only `ConnectionMemory` changes it."""

    @property
    def held_bytes(self) -> int:
        """The approximate memory in use, excluding the fixed size."""

    @property
    def has_login(self) -> bool:
        """Whether the client has proven that it is a user."""

    def drop_caches(self) -> None:
        """Free the memory that only saves time."""

    def evict(self) -> None:
        """Close at once and free the buffers. Thousands of sockets may be read before `connection_lost`."""


class ConnectionMemory:
    """Counts the memory of connections, and closes some of them at the limit.

    Args:
        on_evict: called before a connection is closed.
        after_evictions: called after a series of connections was closed.
    """

    def __init__(
        self,
        bytes_max: int,
        on_evict: Callable[[Holder], None] | None = None,
        after_evictions: Callable[[], None] | None = None,
    ) -> None:
        self.bytes_max = bytes_max
        self.used = 0
        self._on_evict = on_evict
        self._after_evictions = after_evictions
        self._target_bytes = bytes_max // 8 * 7
        self._fixed: dict[Holder, int] = {}  # the oldest is first
        self._fixed_bytes = 0

    @property
    def is_full(self) -> bool:
        """Whether a further connection would leave too little memory for requests."""
        return self._fixed_bytes >= self.bytes_max // 4 * 3

    @property
    def is_short(self) -> bool:
        """Whether the limit is near, so that work that can wait should not start."""
        return self.used > self._target_bytes

    def add(self, holder: Holder, fixed_bytes: int) -> None:
        """Register a connection with the size that it has while idle, or change that size."""
        more = fixed_bytes - self._fixed.get(holder, 0)
        self._fixed[holder] = fixed_bytes
        self._fixed_bytes += more
        self.used += more

    def remove(self, holder: Holder) -> None:
        """Stop counting a connection, if it is registered."""
        if holder in self._fixed:
            fixed_bytes = self._fixed.pop(holder)
            self._fixed_bytes -= fixed_bytes
            self.used -= fixed_bytes + holder.counted_bytes

    def recount(self, holder: Holder) -> None:
        """Count the current size of a connection. This closes nothing."""
        if holder in self._fixed:
            size = holder.held_bytes
            self.used += size - holder.counted_bytes
            holder.counted_bytes = size

    def check(self, holder: Holder) -> None:
        """Recount a connection and enforce the limit. This may close any connection, including this one."""
        self.recount(holder)
        if self.used > self.bytes_max:
            self._make_room()

    def _make_room(self) -> None:
        """Free at least a sixteenth of the limit, because each call visits all connections."""
        for holder in self._fixed:
            holder.drop_caches()
            self.recount(holder)
        if self.used <= self.bytes_max // 16 * 15:
            return
        for holder in self._eviction_order():
            if self.used <= self._target_bytes:
                break
            self.remove(holder)
            if self._on_evict is not None:
                self._on_evict(holder)
            holder.evict()
        if self._after_evictions is not None:
            self._after_evictions()

    def _eviction_order(self) -> list[Holder]:
        """Return the connections with more than half an equal share.

        Those without a login come first, then those above an eighth of the limit, then the newest. Size
        alone would let many small connections displace a busy client.
        """
        free = max(0, self._target_bytes - self._fixed_bytes)
        large = [
            holder for holder in reversed(self._fixed) if holder.counted_bytes * len(self._fixed) > free // 2
        ]
        return sorted(
            large, key=lambda holder: (holder.has_login, holder.counted_bytes <= self.bytes_max // 8)
        )
