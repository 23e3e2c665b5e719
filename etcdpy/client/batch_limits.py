"""Splits operations into transactions that a server accepts. No RPC reports its limits."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from etcdpy.client.transport.retry import TEXT_TOO_MANY_OPERATIONS
lazy from etcdpy.client.errors import EtcdError

# The default of a server's `--max-txn-ops`.
DEFAULT_OPERATIONS: Final = 128
# Below a server's default request limit, and small enough not to delay other clients' writes for long.
BYTES_MAX: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class Limits:
    """The maximum operations and bytes per transaction. A change larger than `size` is sent alone."""

    operations: int
    size: int

    def divide(self, sizes: Iterable[int]) -> Iterator[int]:
        """Split changes with the given sizes into transactions, and yield the number of changes in each."""
        count = 0
        total = 0
        for size in sizes:
            if count and (count == self.operations or total + size > self.size):
                yield count
                count = 0
                total = 0
            count = count + 1
            total = total + size
        if count:
            yield count

    def reduced(self, error: EtcdError, operations: int, size: int) -> Limits:
        """Return limits for half of a transaction that was refused with this error."""
        if TEXT_TOO_MANY_OPERATIONS in error.text:
            return Limits(min(self.operations, operations // 2), self.size)
        return Limits(self.operations, min(self.size, size // 2))
