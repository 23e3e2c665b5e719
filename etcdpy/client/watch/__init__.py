"""Watches: iterators over key changes. A watch resumes at another member if its member fails.

This file defines the public classes and `client.watch`. The `stream` module runs many watches over one
stream, and decides where each one resumes.
"""

import time
from collections import deque
from collections.abc import AsyncIterator
from typing import Final, Literal, Self

import grpc

from etcdpy.client.arguments import checked_timeout
from etcdpy.client.base import Calls
from etcdpy.client.errors import AuthFailed, Closed, DeadlineExceeded, EtcdError
from etcdpy.client.keys import Keys, bounds
from etcdpy.client.results import Batch, Event, event
from etcdpy.client.sync_async import (
    AsyncMixin,
    AsyncResource,
    SyncResource,
    run_sync,
    sync_or_async,
    sync_or_async_iterator,
    sync_or_async_resource,
)
from etcdpy.client.watch.stream import Stage, WatchStream
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.namespace import Namespace

# For each value of `only`, the server-side filter that removes the other event type.
_FILTERS: Final = {"put": pb.WatchCreateRequest.NODELETE, "delete": pb.WatchCreateRequest.NOPUT}


class BaseWatch:
    """Base class of `Watch` and `AsyncWatch`.

    Attributes:
        keys: the watched key or range.
        revision: the latest revision for which the watch has returned all events or a progress notification.
            To start a new watch where this one stopped, use `resume_revision` instead.
    """

    def __init__(
        self,
        stream: WatchStream,
        keys: Keys,
        request: pb.WatchCreateRequest,
        namespace: Namespace | None = None,
        other_stream: WatchStream | None = None,
    ) -> None:
        self.keys = keys
        self.revision = 0
        self._resume_revision = 0
        self._stream = stream
        self._other_stream = other_stream
        self._state = stream.add(request, namespace)
        self._pending_events: deque[Event] = deque()

    @property
    def resume_revision(self) -> int:
        """The `start_revision` that lets a new watch continue from here without losing an event.

        If this watch has returned only some of a transaction's events, the new watch starts with the first
        event of that transaction.
        """
        return self._resume_revision

    @property
    def is_open(self) -> bool:
        """Whether more events can follow."""
        return self._state.stage is not Stage.ENDED

    def request_progress(self) -> None:
        """Request a progress notification; it arrives as a batch without events."""
        self._stream.request_progress()
        if self._other_stream is not None:
            self._other_stream.request_progress()

    @sync_or_async
    async def next_batch(self, timeout: float | None = None) -> Batch:
        """Wait for the next batch of events, which always ends at a revision boundary.

        Raises:
            TimeoutError: no event arrived within `timeout` seconds.
            CompactedError: the history that the watch needs was compacted; events were missed.
            EtcdError: the watch has ended for another reason.
        """
        return await self._next_batch(checked_timeout(timeout))

    @sync_or_async_iterator
    async def batches(self) -> AsyncIterator[Batch]:
        """Iterate over all batches, including progress notifications, until the watch is closed."""
        while True:
            try:
                batch = await self._next_batch(None)
            except Closed:
                if self._state.error is not None:
                    raise
                return
            yield batch

    @sync_or_async
    async def close(self) -> None:
        """Cancel the watch."""
        self._cancel()

    async def _exit(self, error: BaseException | None) -> None:
        self._cancel()

    def _cancel(self) -> None:
        self._stream.cancel(self._state)

    def _end(self, error: EtcdError) -> None:
        """Cancel the watch, drop its unread events, and make its readers raise this error."""
        with self._stream.lock:
            self._cancel()
            self._state.error = error
            self._state.batches.clear()
            self._pending_events.clear()

    async def _wait_created(self, timeout: float | None) -> None:
        """Wait until the server has created the watch."""
        state = self._state
        if not await state.changed.wait_for(lambda: state.was_created or state.stage is Stage.ENDED, timeout):
            last_error = self._stream.last_error
            self._stream.cancel(state)
            raise last_error or DeadlineExceeded(
                "the watch was not created in time", grpc.StatusCode.DEADLINE_EXCEEDED
            )
        if state.error is not None and not state.was_created:
            raise state.error
        self._advance(state.start_revision - 1)

    async def _next_batch(self, timeout: float | None) -> Batch:
        deadline = None if timeout is None else time.monotonic() + timeout
        while (batch := self._pop_batch()) is None:
            await self._wait_ready(deadline, timeout)
        return batch

    async def _next_event(self) -> Event | None:
        """Return the next event, or None once the watch is closed."""
        while (found := self._pop_event()) is None:
            try:
                await self._wait_ready(None, None)
            except Closed:
                if self._state.error is not None:
                    raise
                return None
        return found

    async def _wait_ready(self, deadline: float | None, timeout: float | None) -> None:
        """Wait until a batch arrives or the watch ends. Raise an error if it has ended and is drained."""
        state = self._state
        if state.stage is Stage.ENDED and not state.batches:
            raise state.error or Closed("the watch is closed")
        left = None if deadline is None else max(deadline - time.monotonic(), 0.0)
        if not await state.changed.wait_for(lambda: state.is_ready or bool(self._pending_events), left):
            raise TimeoutError(f"no event of {self.keys!r} in {timeout} s")

    def _pop_batch(self) -> Batch | None:
        """Return the rest of a partly consumed batch, or else the next received batch."""
        with self._stream.lock:
            if self._pending_events:
                events = list(self._pending_events)
                self._pending_events = deque()
                self._advance(events[-1].kv.mod_revision)
                return Batch(events[-1].kv.mod_revision, events)
            received = self._stream.pop_batch(self._state)
            if received is None:
                return None
            self._advance(received.revision, is_in_order=received.is_in_order)
        return Batch(received.revision, [event(message) for message in received.events])

    def _pop_event(self) -> Event | None:
        """Return the next received event. `revision` advances only with the last event of a revision."""
        with self._stream.lock:
            pending = self._pending_events
            while not pending:
                received = self._stream.pop_batch(self._state)
                if received is None:
                    return None
                pending.extend(event(message) for message in received.events)
                if not pending:
                    self._advance(received.revision, is_in_order=received.is_in_order)
            found = pending.popleft()
            self._advance(pending[0].kv.mod_revision - 1 if pending else found.kv.mod_revision)
            return found

    def _advance(self, revision: int, *, is_in_order: bool = True) -> None:
        """Record that all events up to this revision were returned."""
        # Report at least revision 1, which has no events. As a start revision, 0 would mean "from now on".
        self.revision = max(self.revision, revision, 1)
        if is_in_order:
            self._resume_revision = max(self._resume_revision, revision + 1)


class Watch(BaseWatch, SyncResource):
    """An iterator over events. Any thread can close it, which ends the iteration."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        found = run_sync(self._next_event())
        if found is None:
            raise StopIteration
        return found


class AsyncWatch(BaseWatch, AsyncResource):
    """An asynchronous iterator over events. Closing it ends the iteration."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        found = await self._next_event()
        if found is None:
            raise StopAsyncIteration
        return found


class WatchCalls(Calls):
    """The Watch service."""

    _watch_stream: WatchStream
    _prev_kv_stream: WatchStream
    """The watches with previous values. One deletion can exceed protobuf's limit and break their stream."""

    @sync_or_async_resource(Watch, AsyncWatch)
    async def watch(
        self,
        keys: Keys,
        *,
        start_revision: int = 0,
        prev_kv: bool = False,
        only: Literal["put", "delete"] | None = None,
        progress_notify: bool = True,
        fragment: bool = True,
    ) -> Watch | AsyncWatch:
        """Watch a key or a range. The watch sees every change that is made after this call returns.

        A client's watches share two streams, one of them for those with `prev_kv`. If a stream breaks, its
        watches resume at the next endpoint from where they stopped, so no event is lost or duplicated.

        Args:
            start_revision: the first revision to watch; 0 for changes from now on.
            prev_kv: add the previous key-value pair to each event.
            only: deliver only events of this type.
            progress_notify: have the server report its revision about every 10 minutes. Without these
                reports, an idle watch can fall behind a compaction and then cannot resume at another member.
            fragment: accept revisions above `max_message_bytes` or protobuf's limit of 2 GiB. etcd can need
                minutes to split a response, so the watch requests fragments only after a response was too
                large to arrive. That interrupts the watches of its stream.

        Raises:
            CompactedError: raised during iteration if the revision to start or resume from was compacted,
                or if the cluster has gone back to an earlier one.
            PermissionDenied: the user lacks read permission for all or part of the range.
            EtcdError: the watch could not be created within the client's timeout.
        """
        return await self._watch(
            keys,
            start_revision=start_revision,
            prev_kv=prev_kv,
            only=only,
            progress_notify=progress_notify,
            fragment=fragment,
        )

    async def _watch(
        self,
        keys: Keys,
        *,
        start_revision: int = 0,
        prev_kv: bool = False,
        only: Literal["put", "delete"] | None = None,
        progress_notify: bool = True,
        fragment: bool = True,
    ) -> Watch | AsyncWatch:
        key, range_end = bounds(keys)
        request = pb.WatchCreateRequest(
            key=key,
            range_end=range_end,
            start_revision=start_revision,
            prev_kv=prev_kv,
            progress_notify=progress_notify,
            fragment=fragment,
        )
        if only is not None:
            if (unwanted := _FILTERS.get(str(only).lower())) is None:
                raise ValueError(f'`only` is "put", "delete" or None, not {only!r}')
            request.filters.append(unwanted)
        cls: type[Watch | AsyncWatch] = AsyncWatch if isinstance(self, AsyncMixin) else Watch
        stream = self._watch_stream
        other = self._prev_kv_stream
        if prev_kv:
            stream, other = other, stream
        deadline = self._caller.deadline(self._timeout)
        if isinstance(stream.last_error, AuthFailed):  # the stream is backing off, and would fail us late
            await self._caller.token(deadline)
        watch = cls(stream, keys, request, self._caller.namespace, other)
        try:
            if self._caller.term is not None:
                self._caller.term.adopt(watch)
            await watch._wait_created(None if deadline is None else max(deadline - time.monotonic(), 0.0))
        except BaseException:
            watch._cancel()
            raise
        return watch
