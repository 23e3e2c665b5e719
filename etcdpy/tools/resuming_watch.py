"""A watch that exposes the server's raw responses. Its base class logs in, fails over and resumes."""

import time
from collections.abc import Generator, Iterator
from typing import Final

from etcdpy.client.sync_async import run_sync
from etcdpy.client.watch.stream import ReceivedBatch, Stage, WatchState, WatchStream
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.errors import EtcdError
lazy from etcdpy.tools.client import ClusterClient

RETRY_SECONDS: Final = 0.5
# A watch stops reading its stream while the responses that wait for the command are larger than this.
BACKLOG_BYTES_MAX: Final = 8 << 20


class ResumingWatch(WatchStream):
    """Runs watches on one stream, and queues the server's responses for a command. It must be closed.

    The end of one watch ends all of them.

    Args:
        is_raw: the command prints or copies the responses. `--max-recv-bytes` then applies, and the server's
            cancellation is a response instead of an error.
        resumes: False makes a broken stream an error, for a caller that takes silence to mean no more events.
    """

    def __init__(
        self,
        client: ClusterClient,
        *requests: pb.WatchCreateRequest,
        is_raw: bool = True,
        resumes: bool = True,
    ) -> None:
        super().__init__(client.caller)
        self._is_limited &= is_raw
        self._is_raw = is_raw
        self._resumes = resumes
        self._current = pb.WatchResponse()
        self._backlog: list[pb.WatchResponse] = []
        self._backlog_bytes = 0
        self._changed = client.transport.new_condition(self.lock)
        self._ended: WatchState | None = None
        with self.lock:
            for request in requests:
                self.add(request).needs_fragments = request.fragment

    def take(self, timeout: float | None = None) -> list[pb.WatchResponse]:
        """Wait for responses, and return all that have arrived. Return none after the end or the timeout.

        The server's confirmation of a watch is left out. Raises EtcdError.
        """
        with self.lock:
            run_sync(self._changed.wait_for(lambda: bool(self._backlog or self._ended), timeout))
            if not self._backlog and self._ended is not None and self._ended.error is not None:
                raise self._ended.error
            responses, self._backlog = self._backlog, []
            self._backlog_bytes = 0
            self._changed.notify()
            return responses

    def poll(self, interval_s: float) -> Iterator[pb.WatchResponse | None]:
        """Yield responses, or None after an interval without any. Request a progress notification in each."""
        requested_at = 0.0
        while True:
            if time.monotonic() - requested_at >= interval_s:
                with self.lock:
                    # A notification says nothing about a watch that the server has yet to create.
                    if all(watch.stage is Stage.OPEN for watch in self._watches):
                        self.request_progress()
                        requested_at = time.monotonic()
            if responses := self.take(interval_s):
                yield from responses
            else:
                yield None

    def responses(self) -> Generator[pb.WatchResponse]:
        """Yield the responses of `take` one by one."""
        for responses in iter(self.take, []):
            yield from responses

    def close(self) -> None:
        """Cancel the watches, and drop the backlog. May be called from any thread."""
        with self.lock:
            self._backlog = []
            for watch in list(self._watches):
                self.cancel(watch)

    def can_reopen(self, error: EtcdError) -> bool:
        if not self._resumes and self._target is not None:
            self.caller.mark_failed(self._target)  # a new attempt goes to the next endpoint
        return self._resumes and super().can_reopen(error)

    def on_response(self, response: pb.WatchResponse) -> None:
        if self._ended is None:
            self._current = response
            super().on_response(response)
        # Stop reading, so that a slow command cannot fill the memory. The server then holds the events back.
        if self._backlog_bytes > BACKLOG_BYTES_MAX:
            run_sync(self._changed.wait_for(lambda: not self._backlog or self._ended is not None, None))

    def _end_watch(self, watch: WatchState, error: EtcdError | None) -> None:
        super()._end_watch(watch, error)
        self._ended = self._ended or watch
        self._changed.notify()

    def _handle_events(self, watch: WatchState, response: pb.WatchResponse) -> None:
        # The base class joins fragments and makes an object for each event, which takes much memory for a
        # large response. Commands need that only to drop events that they already have.
        events = response.events
        if events and (response.fragment or events[0].kv.mod_revision >= watch.next_revision):
            # The last revision of a fragment may be incomplete, so a new stream repeats it.
            following = events[-1].kv.mod_revision + (not response.fragment)
            watch.next_revision = max(watch.next_revision, following)
            self._queue(response)
        elif not response.fragment:
            super()._handle_events(watch, response)

    def _handle_cancelled(self, watch: WatchState, response: pb.WatchResponse) -> None:
        super()._handle_cancelled(watch, response)
        if self._is_raw and watch.stage is Stage.ENDED:
            watch.error = None
            self._queue(response)

    def _deliver(self, watch: WatchState, batch: ReceivedBatch) -> None:
        response = self._current
        if len(batch.events) < len(response.events):  # the others were delivered before
            response = pb.WatchResponse(header=response.header, events=batch.events)
        self._queue(response)

    def _queue(self, response: pb.WatchResponse) -> None:
        self._backlog.append(response)
        # `ByteSize` builds an encoded copy, and a response can have many megabytes. So measure its parts.
        self._backlog_bytes += response.header.ByteSize() + sum(event.ByteSize() for event in response.events)
        self._changed.notify()
