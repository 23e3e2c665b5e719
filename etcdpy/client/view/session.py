"""One connection from a view to the cluster: an initial read of all keys, and a watch on one stream.

A watch that resumed on another stream could continue in a different history, because the cluster may have
been restored from a backup in the meantime. Revision numbers do not reveal a restore. A session therefore
ends with its stream, and the next session reads all keys again. The watch is created before the read, so no
compaction can remove events between the two.
"""

import bisect
import math
import time
from collections.abc import Callable, Iterable
from contextlib import aclosing
from typing import Final

import grpc

from etcdpy.client import rpcs
from etcdpy.client.errors import (
    Closed,
    CompactedError,
    DeadlineExceeded,
    EtcdError,
    FailedPrecondition,
    OutOfRange,
    ResourceExhausted,
    Unavailable,
)
from etcdpy.client.keys import Keys, bounds
from etcdpy.client.paging import read_pages
from etcdpy.client.watch.stream import ReceivedBatch, Stage, WatchState, WatchStream, has_ordered_progress
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.settings import Endpoint
lazy from etcdpy.client.transport.caller import Caller
lazy from etcdpy.client.transport.retry import Backoff

# The first page shows how large the values are. Later pages are sized to about `PAGE_BYTES`.
FIRST_PAGE_KEYS: Final = 100
PAGE_KEYS_MAX: Final = 20_000
PAGE_BYTES: Final = 4 << 20
_CHECK_INTERVAL_S_MIN: Final = 0.05
# End the session if events lag by more than this. Reloading is faster than following a growing backlog.
LAG_S_MAX: Final = 2.0
# Maximum keys per comparison with the store. The member reads every key, so larger views are sliced.
COMPARISON_KEYS_MAX: Final = 2500
# The pause after a comparison is at least this multiple of its duration, up to a limit.
COMPARISON_PAUSE_FACTOR: Final = 50
COMPARISON_PAUSE_S_MAX: Final = 60.0


class ViewStream(WatchStream):
    """The watch stream of one view. If it breaks, its watches end instead of resuming on a new stream.

    Each view has its own stream, because a member answers a progress request only if no watch on the stream
    is lagging, and the answer goes to all of them.

    Attributes:
        endpoint: the endpoint at which the stream was last opened.
    """

    def __init__(self, caller: Caller) -> None:
        super().__init__(caller)
        self.endpoint = caller.current_endpoint

    async def _run_stream(self, target: Endpoint, backoff: Backoff) -> EtcdError | None:
        self.endpoint = target
        try:
            error = await super()._run_stream(target, backoff)
        except OSError as cause:  # a TLS file is unusable
            error = FailedPrecondition(str(cause), grpc.StatusCode.FAILED_PRECONDITION)
        with self.lock:
            if any(watch.was_created for watch in self._watches):
                self.on_failure(error or Unavailable("the watch has ended", grpc.StatusCode.UNAVAILABLE))
        return error

    def _ask_for_order(self, member_id: int) -> None:
        pass  # no watch resumes


class Session:
    """Sends a view's requests for the life of one watch stream. Afterwards, its methods raise EtcdError.

    Args:
        stream: a new stream, which the session closes when it ends.
    """

    def __init__(self, stream: ViewStream, keys: Keys) -> None:
        self.stream = stream
        self._caller = stream.caller
        self._key, self._range_end = bounds(keys)
        settings = self._caller.settings
        self.check_interval_s = max(settings.keepalive_time / 2, _CHECK_INTERVAL_S_MIN)
        self._patience_s = settings.keepalive_timeout or None
        self._is_woken = False
        self._is_progress_ordered: bool | None = None
        self._newest = pb.ResponseHeader()
        """The cluster's id, and the highest term and revision that the member has reported."""
        self._due = (0, math.inf)
        """A revision that the cluster has reported, and the time by which its events must arrive."""
        self._is_before_due = False
        """Whether the newest received events precede the revision in `_due`."""
        self._changed_revision = 0
        """The revision of the last full read or event. Progress notifications do not count."""
        self._has_new_events = False
        self._compared_revision = 0
        self._compare_at = 0.0
        self._sorted_keys: list[bytes] | None = None
        """The view's keys, cached for comparisons until the next event."""
        self._slice_start: bytes | None = None
        """The first key of the next comparison; None to begin a new pass over the view."""
        self._pass_revision = 0
        """The cluster's revision when the current pass began."""
        self._watch = stream.add(
            pb.WatchCreateRequest(key=self._key, range_end=self._range_end, fragment=True)
        )

    @property
    def is_alive(self) -> bool:
        """Whether the watch has not ended."""
        return self._watch.stage is not Stage.ENDED

    async def open(self) -> None:
        """Wait until a member has created the watch."""
        self._newest.CopyFrom(await self._wait_created(self._watch))

    async def read_all(self, on_page: Callable[[], None]) -> list[pb.RangeResponse]:
        """Read all keys in pages, at the first page's revision. The watch delivers all later changes."""
        boost = 1
        while (pages := await self._read_pages(boost, on_page)) is None:
            boost *= 8  # larger pages end this loop, because a compaction cannot interrupt one page
        # Probe the stream. If it still works, the cluster has not been restored since the stream was opened,
        # so all pages come from the same history.
        probe = self.stream.add(pb.WatchCreateRequest(key=self._key))
        try:
            await self._wait_created(probe)
        finally:
            self.stream.cancel(probe)
        self._check_alive()
        revision = pages[0].header.revision
        self._check_revision(revision)
        self._due = (0, math.inf)
        self._is_before_due = False
        self._changed_revision = revision
        self._compared_revision = revision
        self._sorted_keys = None
        return pages

    async def read_local(self, on_page: Callable[[], None]) -> list[pb.RangeResponse] | None:
        """Read all keys from a member's local data, which needs no quorum. None after a compaction."""
        return await self._read_pages(1, on_page, is_local=True)

    async def next_batches(self, timeout: float) -> list[ReceivedBatch]:
        """Return all received batches. Wait up to `timeout` seconds for one, unless `wake` is called."""
        watch = self._watch
        await watch.changed.wait_for(lambda: watch.is_ready or self._is_woken, timeout)
        self._is_woken = False
        self._check_alive()
        batches: list[ReceivedBatch] = []
        with self.stream.lock:
            while (batch := self.stream.pop_batch(watch)) is not None:
                batches.append(batch)
                if batch.events:
                    self._changed_revision = max(self._changed_revision, batch.revision)
                    self._has_new_events = True
                    self._sorted_keys = None
        if batches:
            self._check_lag(batches[-1])
            self._newest.revision = max(self._newest.revision, batches[-1].revision)
        return batches

    def wake(self) -> None:
        """Interrupt the wait in `next_batches`."""
        with self.stream.lock:
            self._is_woken = True
            self._watch.changed.notify()

    async def request_progress(self) -> None:
        """Request a progress notification, unless this member's notifications can overtake events."""
        if self._is_progress_ordered is None:
            self._is_progress_ordered = await has_ordered_progress(
                self._caller, self.stream.endpoint, self._patience_s
            )
        if self._is_progress_ordered:
            self.stream.request_progress()

    async def check_member(self) -> int:
        """Return the cluster's revision, read through the member that serves the watch.

        The read fails if that member is frozen, partitioned or far behind. It also detects a restore when a
        proxy has kept the stream open.
        """
        self._caller.clusters.check(self.stream.endpoint)
        request = pb.RangeRequest(key=self._key, count_only=True)
        endpoint = self.stream.endpoint.text
        response = await self._caller.call(rpcs.RANGE, request, timeout=self._patience_s, endpoint=endpoint)
        header = response.header
        newest = self._newest
        self._check_revision(header.revision)
        self._check_cluster(header)
        if newest.cluster_id and header.raft_term < newest.raft_term:
            raise Unavailable("the cluster has gone back to an earlier term", grpc.StatusCode.UNAVAILABLE)
        newest.CopyFrom(header)
        if not self._is_before_due:
            self._due = (header.revision, time.monotonic() + LAG_S_MAX)
        return header.revision

    async def check_silence(self, list_keys: Callable[[], Iterable[bytes]]) -> None:
        """Raise an error if keys have changed although the watch is silent. Call after `check_member`.

        Args:
            list_keys: returns the view's keys, including all batches that `next_batches` has returned.
        """
        is_silent = not self._has_new_events
        self._has_new_events = False
        began = time.monotonic()
        if not is_silent or self._newest.revision <= self._compared_revision or began < self._compare_at:
            return
        if self._sorted_keys is None:
            self._sorted_keys = sorted(list_keys())
        count, next_start = _slice(self._sorted_keys, self._slice_start)
        # A missed put shows up as a later revision. A missed deletion shows up as a lower `count`, because
        # `count` ignores the filter and the limit.
        request = pb.RangeRequest(
            key=self._slice_start or self._key,
            range_end=next_start or self._range_end,
            keys_only=True,
            limit=1,
        )
        request.min_mod_revision = self._changed_revision + 1
        endpoint = self.stream.endpoint.text
        watch = self._watch
        found = await self._caller.call(
            rpcs.RANGE, request, timeout=COMPARISON_PAUSE_S_MAX, endpoint=endpoint
        )
        pause_s = min((time.monotonic() - began) * COMPARISON_PAUSE_FACTOR, COMPARISON_PAUSE_S_MAX)
        self._compare_at = began + pause_s
        if not found.kvs and found.count == count:
            if self._slice_start is None:
                self._pass_revision = found.header.revision
            if next_start is None:
                self._compared_revision = self._pass_revision
            self._slice_start = next_start
        elif not await watch.changed.wait_for(
            lambda: any(batch.events for batch in watch.batches) or not self.is_alive, LAG_S_MAX
        ):
            text = f"keys have changed, but the watch at {endpoint} has delivered no event"
            raise Unavailable(text, grpc.StatusCode.UNAVAILABLE)

    def close(self) -> None:
        """Cancel the watch, which closes the stream."""
        self.stream.cancel(self._watch)

    async def _wait_created(self, watch: WatchState) -> pb.ResponseHeader:
        await watch.changed.wait_for(lambda: watch.was_created or watch.is_ready, self._patience_s)
        if watch.header is not None:
            return watch.header
        self._check_alive()
        text = f"{self.stream.endpoint.text} has not created the watch in time"
        raise (
            watch.error or self.stream.last_error or DeadlineExceeded(text, grpc.StatusCode.DEADLINE_EXCEEDED)
        )

    async def _read_pages(
        self, boost: int, on_page: Callable[[], None], *, is_local: bool = False
    ) -> list[pb.RangeResponse] | None:
        """Read all keys in pages of `boost` times the usual size. Return None if a compaction interrupts."""
        request = pb.RangeRequest(key=self._key, range_end=self._range_end, limit=FIRST_PAGE_KEYS * boost)
        request.serializable = is_local
        pages: list[pb.RangeResponse] = []
        keys_max = math.inf

        async def read(request: pb.RangeRequest) -> pb.RangeResponse:
            nonlocal keys_max
            self._check_alive()
            try:
                return await self._caller.call(rpcs.RANGE, request)
            except ResourceExhausted:  # the response exceeds `max_message_bytes`
                if request.limit == 1:
                    raise
            keys_max = request.limit // 2
            request.limit = keys_max
            return await read(request)

        try:
            async with aclosing(read_pages(read, request)) as responses:
                async for page in responses:
                    self._check_cluster(page.header)  # the client may have moved to another endpoint
                    pages.append(page)
                    on_page()
                    if page.more:
                        fitting = min(len(page.kvs) * PAGE_BYTES // page.ByteSize() + 1, PAGE_KEYS_MAX)
                        request.limit = int(min(fitting * boost, keys_max))
        except CompactedError:
            if boost > PAGE_KEYS_MAX:
                raise
            return None
        return pages

    def _check_alive(self) -> None:
        if not self.is_alive:
            raise self._watch.error or Closed("the view is closed")

    def _check_cluster(self, header: pb.ResponseHeader) -> None:
        """Raise an error if a response and the watch are from different clusters. Proxies report id 0."""
        if self._newest.cluster_id not in (0, header.cluster_id):
            raise Unavailable("the endpoints lead to different clusters", grpc.StatusCode.UNAVAILABLE)

    def _check_lag(self, newest: ReceivedBatch) -> None:
        """Raise an error if the newest received events lag by more than `LAG_S_MAX`."""
        revision, due_at = self._due
        self._is_before_due = bool(newest.events) and newest.revision < revision
        if self._is_before_due and time.monotonic() > due_at:
            text = f"the events are more than {LAG_S_MAX} s behind the cluster"
            raise OutOfRange(text, grpc.StatusCode.OUT_OF_RANGE)

    def _check_revision(self, revision: int) -> None:
        """Raise an error if a linearizable read returns a lower revision than the session has seen."""
        if revision < self._newest.revision:
            text = f"the cluster has gone back from revision {self._newest.revision} to {revision}"
            raise Unavailable(text, grpc.StatusCode.UNAVAILABLE)
        self._newest.revision = revision


def _slice(keys: list[bytes], start: bytes | None) -> tuple[int, bytes | None]:
    """Return the number of keys in the slice at `start`, and the start of the next slice if there is one."""
    first = 0 if start is None else bisect.bisect_left(keys, start)
    end = min(first + COMPARISON_KEYS_MAX, len(keys))
    return end - first, keys[end] if end < len(keys) else None
