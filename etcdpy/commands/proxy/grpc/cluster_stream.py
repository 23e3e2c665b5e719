"""A watch stream to the cluster, which carries the watches of all clients with the same token."""

from __future__ import annotations

import asyncio
import sys
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.services.watch import INVALID_WATCH_ID
from etcdpy.client.watch.stream import WatchStream

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.client.transport.caller import Caller
    from etcdpy.proto import rpc_pb2 as pb

# A member does not answer a progress request while a watch lags. After this time, the next request is sent.
PROGRESS_WAIT_S: Final = 0.25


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
        self._loop = asyncio.get_running_loop()
        self._note_header = note_header
        self._on_sent: dict[Callable[[], None], None] = {}
        self._next_request: asyncio.Handle | None = None

    def queue_progress_request(self, on_sent: Callable[[], None]) -> None:
        """Request progress as soon as no earlier request is in flight, and then call `on_sent`."""
        self._on_sent[on_sent] = None
        if self._next_request is None:
            self._next_request = self._loop.call_soon(self._send_progress_request)

    def _send_progress_request(self) -> None:
        callbacks, self._on_sent = self._on_sent, {}
        self._next_request = None
        if callbacks:
            self._next_request = self._loop.call_later(PROGRESS_WAIT_S, self._send_progress_request)
            self.request_progress()
        for on_sent in callbacks:
            on_sent()

    def on_response(self, response: pb.WatchResponse) -> None:
        self._note_header(response.header)
        super().on_response(response)
        if response.watch_id == INVALID_WATCH_ID and not response.created and self._next_request is not None:
            self._next_request.cancel()
            # This runs after the tasks that the response has woken, so they do not take it for the next one.
            self._next_request = self._loop.call_soon(self._send_progress_request)
