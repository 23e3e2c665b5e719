"""Optimistic read-modify-write transactions, which are retried if another client changes the keys they read.

All reads in one attempt see the same revision. The writes are buffered and sent as one etcd transaction,
which succeeds only if none of the keys that were read has changed. Otherwise nothing is written, and the
user's function runs again. A commit that raises an error is not retried, because its outcome may be unknown.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.client import compare, op
from etcdpy.client.errors import Conflict
from etcdpy.client.keys import Key, as_bytes
from etcdpy.client.sync_async import AsyncMixin, SyncMixin, sync_or_async

if TYPE_CHECKING:
    from etcdpy.client.base import Calls
    from etcdpy.client.results import KeyValue

ATTEMPTS_MAX = 100


class BaseTransaction:
    """Base class of `Transaction` and `AsyncTransaction`: the reads and writes of one attempt."""

    def __init__(self, client: Calls) -> None:
        self._client = client
        self._revision = 0
        self._read: dict[bytes, KeyValue | None] = {}
        self._writes: dict[bytes, op.KeyOperation[object]] = {}
        self._values: dict[bytes, bytes | None] = {}

    @sync_or_async
    async def get(self, key: Key) -> bytes | None:
        """Return the value of a key, or None if it is missing. Sees earlier writes in this transaction."""
        name = as_bytes(key)
        if name not in self._values:
            found = await self._client._run(op.get(name, revision=self._revision))
            self._revision = self._revision or found.header.revision
            self._read[name] = found.kv
            self._values[name] = found.value
        return self._values[name]

    def put(self, key: Key, value: str | bytes, *, lease: op.SupportsLease | int = 0) -> None:
        """Write a key when the transaction is committed."""
        name = as_bytes(key)
        self._writes[name] = op.put(name, value, lease=lease)
        self._values[name] = as_bytes(value)

    def delete(self, key: Key) -> None:
        """Delete a key when the transaction is committed."""
        name = as_bytes(key)
        self._writes[name] = op.delete(name)
        self._values[name] = None

    async def _commit(self) -> bool:
        """Send the writes and return whether the transaction succeeded."""
        if not self._writes:
            return True
        unchanged = [
            compare.mod_revision(key, "==", kv.mod_revision if kv is not None else 0)
            for key, kv in self._read.items()
        ]
        return (await self._client._run(op.txn(unchanged, self._writes.values()))).succeeded


class Transaction(BaseTransaction, SyncMixin):
    """The argument that `Client.transact` passes to its function. All its reads see one revision."""


class AsyncTransaction(BaseTransaction, AsyncMixin):
    """The argument that `AsyncClient.transact` passes to its function."""


def conflict() -> Conflict:
    """Return the error for a transaction that failed in every attempt."""
    return Conflict(f"other clients have changed the same keys during each of {ATTEMPTS_MAX} attempts")
