"""Optimistic read-modify-write transactions, which are retried if another client changes the keys they read.

All reads in one attempt see the same revision. The writes are buffered and sent as one etcd transaction,
which succeeds only if none of the keys that were read has changed. Otherwise nothing is written, and the
user's function runs again. A commit that raises an error is not retried, because its outcome may be unknown.
The first read of a retry also fetches the keys that the previous attempt read.
"""

from collections.abc import Iterable
from typing import Self

from etcdpy.client import compare, op
from etcdpy.client.bulk import read_keys
from etcdpy.client.errors import Conflict
from etcdpy.client.keys import Key, as_bytes
from etcdpy.client.sync_async import AsyncMixin, SyncMixin, sync_or_async
lazy from etcdpy.client.base import Calls
lazy from etcdpy.client.results import KeyValue

ATTEMPTS_MAX = 100


class BaseTransaction:
    """Base class of `Transaction` and `AsyncTransaction`: the reads and writes of one attempt."""

    def __init__(self, client: Calls) -> None:
        self._client = client
        self._revision = 0
        self._expected: list[bytes] = []
        """The keys that the previous attempt read, until the first read fetches them."""
        self._fetched: dict[bytes, KeyValue | None] = {}
        self._read: dict[bytes, KeyValue | None] = {}
        self._writes: dict[bytes, op.KeyOperation[object]] = {}
        self._values: dict[bytes, bytes | None] = {}

    @sync_or_async
    async def get(self, key: Key) -> bytes | None:
        """Return the value of a key, or None if it is missing. Sees earlier writes in this transaction."""
        return (await self._get([as_bytes(key)]))[0]

    @sync_or_async
    async def get_many(self, keys: Iterable[Key]) -> list[bytes | None]:
        """Return what `get` returns for each key, with one request for up to 128 keys."""
        if isinstance(keys, str | bytes):
            raise TypeError("`keys` is a collection of keys; use `get` for a single one")
        return await self._get([as_bytes(key) for key in keys])

    def put(self, key: Key, value: str | bytes, *, lease: op.SupportsLease | int | None = None) -> None:
        """Write a key when the transaction is committed."""
        name = as_bytes(key)
        stored = as_bytes(value)
        self._writes[name] = op.put(name, stored, lease=lease)
        self._values[name] = stored

    def delete(self, key: Key) -> None:
        """Delete a key when the transaction is committed."""
        name = as_bytes(key)
        self._writes[name] = op.delete(name)
        self._values[name] = None

    async def _get(self, names: list[bytes]) -> list[bytes | None]:
        await self._fetch([name for name in names if name not in self._values and name not in self._fetched])
        for name in names:
            if name not in self._values:
                kv = self._fetched[name]
                self._read[name] = kv
                self._values[name] = None if kv is None else kv.value
        return [self._values[name] for name in names]

    async def _fetch(self, names: list[bytes]) -> None:
        """Read keys into `_fetched`, at the revision of this attempt."""
        if not names:
            return
        names = list(dict.fromkeys(names + self._expected))
        self._expected = []
        revision, found = await read_keys(self._client, names, revision=self._revision)
        self._revision = self._revision or revision
        if revision != self._revision:  # a concurrent read has chosen another revision meanwhile
            _, found = await read_keys(self._client, names, revision=self._revision)
        self._fetched.update((name, result.kv) for name, result in zip(names, found, strict=True))

    def _next_attempt(self) -> Self:
        """Return the transaction for the retry after a conflict."""
        attempt = type(self)(self._client)
        attempt._expected = list(self._read)
        return attempt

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
