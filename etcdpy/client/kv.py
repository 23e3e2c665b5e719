"""The KV service: get, put, delete, transactions, compaction, and reading large ranges in pages."""

import contextlib
import time
from collections.abc import AsyncIterator, Iterable, Mapping
from functools import partial
from typing import Any

import grpc

from etcdpy.client import op, rpcs
from etcdpy.client.arguments import checked_ttl
from etcdpy.client.base import Calls, operation_method
from etcdpy.client.errors import EtcdError
from etcdpy.client.paging import read_pages
from etcdpy.client.results import BulkResult, GetResult, KeyValue, PutResult, key_value
from etcdpy.client.sync_async import sync_or_async, sync_or_async_iterator
from etcdpy.client.transport.retry import is_stream_interrupted
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.bulk import checked_keys, read_keys, write_keys
lazy from etcdpy.client.keys import Key, Keys

PAGE_KEYS = 1000


class KvCalls(Calls):
    """The KV service. `get`, `delete`, `txn` and `compact` are described in `etcdpy.client.op`."""

    get = operation_method(op.get)
    delete = operation_method(op.delete)
    txn = operation_method(op.txn)
    compact = operation_method(op.compact)

    @sync_or_async
    async def put(
        self,
        key: Key,
        value: str | bytes | op.Keep,
        *,
        lease: op.SupportsLease | int | op.Keep | None = None,
        prev_kv: bool = False,
        ttl: int | None = None,
    ) -> PutResult:
        """Write a key.

        Args:
            value: `op.KEEP` keeps the current value.
            lease: the lease to attach the key to, as an id or as a `Lease`. None or 0 means no lease, and
                `op.KEEP` keeps the key's current lease.
            prev_kv: return the previous key-value pair.
            ttl: delete the key after this many seconds. This grants a new lease, which costs an extra write;
                keys that can expire together should share a lease.

        Raises:
            LeaseNotFound: the lease does not exist.
            InvalidArgument: `value` or `lease` is `op.KEEP`, but the key does not exist.
        """
        operation = op.put(key, value, lease=lease, prev_kv=prev_kv)
        if ttl is None:
            return await self._run(operation)
        if lease not in (None, 0):
            raise ValueError("`ttl` grants a new lease; pass either `ttl` or `lease`")
        grant = pb.LeaseGrantRequest(TTL=checked_ttl(ttl, is_positive=True))
        deadline = self._caller.deadline(self._timeout)
        # The grant is safe to retry, because a duplicate lease has no keys and expires harmlessly.
        granted = (await self._send(rpcs.LEASE_GRANT, grant, repeatable=True)).ID
        operation.request.lease = granted

        def left() -> float | None:
            return None if deadline is None else deadline - time.monotonic()

        try:
            return operation.parse(await self._send(rpcs.PUT, operation.request, timeout=left()))
        except EtcdError as error:
            # Revoke the lease. Otherwise, each rejected put would leak a lease for the whole TTL.
            if not error.maybe_applied and not is_stream_interrupted(error):
                with contextlib.suppress(EtcdError):
                    await self._send(rpcs.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=granted), timeout=left())
            raise

    @sync_or_async
    async def put_many(
        self,
        items: Mapping[str, str | bytes] | Mapping[bytes, str | bytes] | Iterable[tuple[Key, str | bytes]],
        *,
        lease: op.SupportsLease | int | None = None,
    ) -> BulkResult:
        """Write any number of keys, in several transactions and in no particular order.

        Args:
            items: a mapping, or pairs of key and value. If a key is repeated, its last value is written.
            lease: the lease to attach all keys to.

        Raises:
            BulkWriteError: a request has failed. The error lists the keys by their outcome.
        """
        pairs = items.items() if isinstance(items, Mapping) else map(_checked_pair, items)
        return await write_keys(self, pairs, 0 if lease is None else op.lease_id(lease))

    @sync_or_async
    async def get_many(self, keys: Iterable[Key], *, revision: int = 0) -> list[GetResult]:
        """Return what `get` returns for each key. All are read at one revision, which is in their headers.

        Args:
            revision: as for `get`.

        Raises:
            CompactedError: the revision was compacted before the last request.
        """
        return (await read_keys(self, checked_keys(keys), revision=revision))[1]

    @sync_or_async
    async def delete_many(self, keys: Iterable[Key]) -> BulkResult:
        """Delete any number of single keys, in several transactions. Raises BulkWriteError."""
        return await write_keys(self, ((key, b"") for key in checked_keys(keys)), None)

    @sync_or_async_iterator
    def pages(
        self,
        keys: Keys,
        *,
        page_size: int = PAGE_KEYS,
        revision: int = 0,
        serializable: bool = False,
        keys_only: bool = False,
    ) -> AsyncIterator[KeyValue]:
        """Iterate over a range in key order, at a single revision.

        Each page of `page_size` keys is a separate request that can fail over to another endpoint, so that
        reading millions of keys survives a member's crash. A member that hangs causes `DeadlineExceeded`.

        Args:
            revision, serializable, keys_only: as for `get`.

        Raises:
            CompactedError: the revision was compacted during the iteration.
        """
        first = op.get(
            keys,
            limit=page_size,
            revision=revision,
            sort_by="key",
            serializable=serializable,
            keys_only=keys_only,
        )
        if page_size and page_size < 0:
            raise ValueError(f"`page_size` is a number of keys, not {page_size}")
        return self._pages(first.request)

    @sync_or_async_iterator
    def stream(
        self, keys: Keys, *, revision: int = 0, serializable: bool = False, keys_only: bool = False
    ) -> AsyncIterator[KeyValue]:
        """Iterate over a range in key order, at a single revision, with one streaming RPC.

        The RPC has no timeout, and does not fail over once the first key has arrived. Only etcd 3.7 and
        etcdpy implement it. On other servers, this method falls back to `pages`.

        Args:
            revision, serializable, keys_only: as for `get`.
        """
        read = op.get(keys, revision=revision, serializable=serializable, keys_only=keys_only)
        return self._stream_range(read.request)

    async def _stream_range(self, request: pb.RangeRequest) -> AsyncIterator[KeyValue]:
        try:
            async for response in self._receive(rpcs.RANGE_STREAM, request):
                for message in response.range_response.kvs:
                    yield key_value(message)
        except EtcdError as error:
            if error.code is not grpc.StatusCode.UNIMPLEMENTED:
                raise
            request.limit = PAGE_KEYS
            request.sort_order = pb.RangeRequest.ASCEND
            async for kv in self._pages(request):
                yield kv

    async def _pages(self, request: pb.RangeRequest) -> AsyncIterator[KeyValue]:
        async for page in read_pages(partial(self._send, rpcs.RANGE), request):
            for message in page.kvs:
                yield key_value(message)


def _checked_pair(item: Any) -> tuple[Key, str | bytes]:
    if isinstance(item, str | bytes):  # a text of two letters would pass for a key and a value
        raise TypeError("`items` is a mapping, or pairs of key and value")
    key, value = item
    return key, value
