"""Reads and writes many single keys, in batches that fit the server's limits and run concurrently."""

import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

from etcdpy.client import op, rpcs
from etcdpy.client.batch_limits import BYTES_MAX, DEFAULT_OPERATIONS, Limits
from etcdpy.client.errors import TEXT_NO_LEADER, BulkWriteError, EtcdError
from etcdpy.client.keys import Key, as_bytes
from etcdpy.client.results import BulkResult, GetResult
from etcdpy.client.transport.retry import PAUSE_MAX_S, exceeds_limit
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.base import Calls

# More requests hide more latency, but leave more keys unknown after a failure.
IN_FLIGHT_MAX: Final = 4
_PASSING_REFUSALS: Final = (TEXT_NO_LEADER, "raft proposal dropped", "etcdserver: too many requests")


class Batches:
    """Sends items in batches until one fails. Items are identified by their positions.

    The first batch goes alone, so that small calls need no thread, and the others can use its revision.

    Attributes:
        done: the batches that have succeeded.
        failed: the batches that have failed, with their errors.
    """

    def __init__(self, client: Calls, sizes: list[int], send: Callable[[range], Awaitable[None]]) -> None:
        self.done: list[range] = []
        self.failed: list[tuple[range, BaseException]] = []
        self._sizes = sizes
        self._send = send
        self._client = client
        self._transport = client._caller.transport
        self._lock = self._transport.new_lock()
        self._changed = self._transport.new_condition(self._lock)
        self._limits = Limits(DEFAULT_OPERATIONS, BYTES_MAX)
        self._unsent = deque([range(len(sizes))] if sizes else [])
        self._in_flight = 0
        self._is_stopped = False

    async def run(self) -> None:
        """Return when no request is in flight. After a cancellation, no further batch is sent."""
        try:
            while not self.done and await self._send_next():
                pass
            for _ in range(IN_FLIGHT_MAX - 1 if self._unsent and not self.failed else 0):
                self._start_worker()
            await self._work()
            await self._changed.wait_for(lambda: not self._in_flight and self._has_ended(), None)
        finally:
            self._is_stopped = True

    def _has_ended(self) -> bool:
        return self._is_stopped or bool(self.failed) or not self._unsent

    def _start_worker(self) -> None:
        work = self._work()
        try:
            self._transport.run_in_background(work, "bulk")
        except RuntimeError:  # no thread can start, so the caller sends more of the batches itself
            work.close()

    async def _work(self) -> None:
        while await self._send_next():
            pass

    async def _send_next(self) -> bool:
        with self._lock:
            if self._has_ended():
                return False
            rest = self._unsent.popleft()
            count = next(self._limits.divide(map(self._sizes.__getitem__, rest)))
            if count < len(rest):
                self._unsent.appendleft(rest[count:])
            self._in_flight += 1
        batch = rest[:count]
        deadline = self._client._caller.deadline(self._client._timeout)

        def may_retry(error: EtcdError) -> bool:
            is_late = self._is_stopped or (deadline is not None and time.monotonic() >= deadline)
            return error.text in _PASSING_REFUSALS and not error.maybe_applied and not is_late

        try:
            await self._client._retry(lambda: self._send(batch), may_retry, pause_s=PAUSE_MAX_S)
            self.done.append(batch)
        except BaseException as error:
            self._handle_failure(batch, error)
            if not isinstance(error, Exception):
                raise
        finally:
            with self._lock:
                self._in_flight -= 1
                self._changed.notify()
        return True

    def _handle_failure(self, batch: range, error: BaseException) -> None:
        with self._lock:
            can_split = len(batch) > 1 and not _in_doubt(error)
            if can_split and isinstance(error, EtcdError) and exceeds_limit(error):
                size = sum(self._sizes[batch.start : batch.stop])
                self._limits = self._limits.reduced(error, len(batch), size)
                self._unsent.appendleft(batch)
            else:
                self.failed.append((batch, error))


def checked_keys[K: Key](keys: Iterable[K]) -> list[K]:
    """Return the keys as a list. Raises TypeError or ValueError, so that a mistake writes nothing."""
    if isinstance(keys, str | bytes):
        raise TypeError("`keys` is a collection of keys, not a single key")
    names = list(keys)
    if not all(map(as_bytes, names)):
        raise ValueError("a key is empty")
    return names


async def read_keys(
    client: Calls, keys: Sequence[Key], *, revision: int = 0, count_only: bool = False
) -> tuple[int, list[GetResult]]:
    """Return the revision of the reads and one result for each key. Raises EtcdError.

    Args:
        revision: the revision to read; 0 for the current one.
    """
    results: dict[int, GetResult] = {}

    async def send(batch: range) -> None:
        nonlocal revision
        reads = [op.get(keys[index], revision=revision, count_only=count_only) for index in batch]
        if len(reads) == 1:  # a transaction's response would be larger, and could exceed `max_message_bytes`
            found = [await client._run(reads[0])]
            header = found[0].header
        else:
            done = await client._run(op.txn((), reads))
            found = [result for result in done if isinstance(result, GetResult)]
            header = done.header
        revision = revision if revision > 0 else header.revision
        header.revision = revision
        for index, result in zip(batch, found, strict=True):
            result.header = header
            results[index] = result

    batches = Batches(client, [len(as_bytes(key)) for key in keys], send)
    await batches.run()
    if batches.failed:
        error = batches.failed[0][1]
        raise error if isinstance(error, Exception) else _as_etcd_error(error)
    return revision, [results[index] for index in range(len(keys))]


async def write_keys(client: Calls, pairs: Iterable[tuple[Key, Key]], lease: int | None) -> BulkResult:
    """Put the pairs, or delete their keys if `lease` is None. Raises BulkWriteError."""
    given = {as_bytes(key): (key, as_bytes(value)) for key, value in pairs}
    keys = checked_keys(given)
    results: list[BulkResult] = []

    async def send(batch: range) -> None:
        # `op` would copy each value twice.
        request = pb.TxnRequest()
        for index in batch:
            if lease is None:
                request.success.add().request_delete_range.key = keys[index]
            else:
                put = request.success.add().request_put
                put.key = keys[index]
                put.value = given[keys[index]][1]
                put.lease = lease
        if lease is not None and len(batch) == 1:  # the largest value does not fit into a transaction
            header = (await client._send(rpcs.PUT, request.success[0].request_put)).header
            results.append(BulkResult(header.revision, 1))
            return
        done = await client._send(rpcs.TXN, request)
        deleted = (part.response_delete_range.deleted for part in done.responses)
        results.append(BulkResult(done.header.revision, sum(deleted) if lease is None else len(batch)))

    sizes = [len(key) + len(value) for key, (_, value) in given.items()]
    batches = Batches(client, sizes, send)
    await batches.run()
    if batches.failed:
        cause = batches.failed[0][1]
        written = {index for batch in batches.done for index in batch}
        unknown = {index for batch, error in batches.failed if _in_doubt(error) for index in batch}
        groups = (written, set(range(len(keys))) - written - unknown, unknown)
        lists = ([given[keys[index]][0] for index in sorted(group)] for group in groups)
        raise BulkWriteError(_as_etcd_error(cause), *lists) from cause
    revision = max((result.revision for result in results), default=0)
    return BulkResult(revision, sum(result.count for result in results))


def _in_doubt(error: BaseException) -> bool:
    return not isinstance(error, EtcdError) or error.maybe_applied


def _as_etcd_error(error: BaseException) -> EtcdError:
    """Convert a local failure, such as the cancellation of a worker by `close`."""
    return error if isinstance(error, EtcdError) else EtcdError(f"a request has failed: {error!r}")
