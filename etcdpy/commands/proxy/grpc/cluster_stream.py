"""A watch stream to the cluster, which carries the watches of all clients with the same token."""

from __future__ import annotations

import asyncio
import sys
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.services.watch import INVALID_WATCH_ID
from etcdpy.client.watch.stream import Stage, WatchStream
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.client.transport.caller import Caller

# A member does not answer a progress request while a watch lags. After this time, the proxy checks for that.
PROGRESS_WAIT_S: Final = 0.25
# A member always answers this request, with a refusal that has a header. It needs no permission.
EMPTY_WATCH: Final = pb.WatchCreateRequest(key=b"b", range_end=b"a")


class ClusterStream(WatchStream):
    """A `WatchStream` that combines the progress requests of many clients.

    A progress response does not say which request it answers, and the answer to an earlier request would be
    too old for a later one. So one request is in flight, and all that arrive meanwhile share the next.

    Args:
        note_header: is called with the header of each response.
    """

    def __init__(self, caller: Caller, note_header: Callable[[pb.ResponseHeader], None]) -> None:
        # Batches never pile up here, because a slow client leaves its cluster watch. Pausing after one large
        # revision would only create the watch again, with a token that may have expired.
        super().__init__(caller, buffered_events_max=sys.maxsize)
        self._note_header = note_header
        self._on_sent: dict[Callable[[], None], None] = {}
        self._is_requesting = False
        self._answered = asyncio.Event()

    def queue_progress_request(self, on_sent: Callable[[], None]) -> None:
        """Request progress as soon as no earlier request is in flight, and then call `on_sent`."""
        self._on_sent[on_sent] = None
        if not self._is_requesting:
            self._is_requesting = True
            self.caller.transport.run_in_background(self._send_progress_requests(), "progress")

    async def _send_progress_requests(self) -> None:
        while self._on_sent:
            callbacks, self._on_sent = self._on_sent, {}
            self._answered.clear()
            self.request_progress()
            for on_sent in callbacks:
                on_sent()
            try:
                await asyncio.wait_for(self._answered.wait(), PROGRESS_WAIT_S)
            except TimeoutError:
                await self._wait_for_earlier_responses()
        self._is_requesting = False

    async def _wait_for_earlier_responses(self) -> None:
        """Wait for the response to a new request. An earlier request without one by then was dropped."""
        if self.is_needed() and not self.caller.is_closed:
            watch = self.add(EMPTY_WATCH)
            await watch.changed.wait_for(lambda: watch.stage is Stage.ENDED, None)

    def on_response(self, response: pb.WatchResponse) -> None:
        self._note_header(response.header)
        super().on_response(response)
        if response.watch_id == INVALID_WATCH_ID and not response.created:
            # The tasks of the watches were woken first, so they do not take this response for the next one.
            self._answered.set()
