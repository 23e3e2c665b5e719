"""Reads the events of past revisions with watches, and decides when all of them have arrived.

A watch has no last revision. A progress notification shows that it has caught up, with two exceptions: etcd's
gRPC proxy sends none, and before etcd 3.5.13 it can overtake events. Only silence ends the watch there.
"""

import queue
import threading
import time
from collections.abc import Generator, Sequence
from contextlib import closing, suppress
from functools import cached_property
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.errors import (
    TEXT_COMPACTED,
    Code,
    CompactedError,
    DeadlineExceeded,
    EtcdError,
    PermissionDenied,
    Unavailable,
)
from etcdpy.client.watch.stream import error_from_reason
from etcdpy.commands.ctl.streams import BidirectionalStream
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.cluster.version import BadVersion, Version
lazy from etcdpy.commands.ctl.changes.history import History
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.proto.kv_pb2 import Event

# Interval between progress requests. They are repeated because a server ignores them while a watch lags.
PROGRESS_INTERVAL_S: Final = 0.05
ORDERED_PROGRESS_SINCE: Final = Version(3, 5, 13)
# After a notification that can overtake events, wait for this share of `--command-timeout`.
OVERTAKEN_SHARE: Final = 0.2
# How long a responsive server may search its history without sending an event.
SILENCE_S_MAX: Final = 600.0


class _Watches:
    """Watches on one stream. A thread reads it, so that `receive` can time out."""

    def __init__(self, client: CommandClient, requests: Sequence[pb.WatchCreateRequest]) -> None:
        self._stream = BidirectionalStream(client, rpcs.WATCH)
        # The queue is short, so that flow control holds back what the caller has not processed.
        self._received: queue.Queue[pb.WatchResponse | EtcdError] = queue.Queue(1)
        self._uncreated = len(requests)
        self._requested_at = 0.0
        for request in requests:
            self._stream.send(pb.WatchRequest(create_request=request))
        self._reader = threading.Thread(target=self._read, name="history-watch", daemon=True)
        self._reader.start()

    def receive(self) -> pb.WatchResponse | None:
        """Return events or a progress notification, or None if neither arrives soon. Raises EtcdError."""
        if not self._uncreated and time.monotonic() - self._requested_at >= PROGRESS_INTERVAL_S:
            self._stream.send(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))
            self._requested_at = time.monotonic()
        try:
            response = self._received.get(timeout=PROGRESS_INTERVAL_S)
        except queue.Empty:
            return None
        if isinstance(response, EtcdError):
            raise response
        if response.compact_revision:
            raise CompactedError(TEXT_COMPACTED, Code.OUT_OF_RANGE)
        if response.canceled:
            raise error_from_reason(response.cancel_reason)
        self._uncreated -= response.created
        return None if response.created and not response.events else response

    def close(self) -> None:
        self._stream.close()
        while self._reader.is_alive():
            with suppress(queue.Empty):
                self._received.get_nowait()
            self._reader.join(0.001)

    def _read(self) -> None:
        try:
            for response in self._stream.responses():
                self._received.put(response)
        except EtcdError as error:
            self._received.put(error)
        else:
            self._received.put(Unavailable("the server has closed the watch stream", Code.UNAVAILABLE))


class PastEvents:
    """Reads past events from the cluster.

    Attributes:
        is_confirmed: no read has ended merely because the server was silent.
    """

    def __init__(self, history: History) -> None:
        self.is_confirmed = True
        self._history = history
        self._client = history.client

    def read(self, requests: Sequence[pb.WatchCreateRequest], last: int) -> Generator[Event]:
        """Yield the events of some watches up to revision `last`. Raises EtcdError."""
        timeout_s = self._client.command_timeout
        silence_s = timeout_s
        event_at = time.monotonic()
        with closing(_Watches(self._client, requests)) as watches:
            while True:
                response = watches.receive()
                if response is not None and response.events:
                    for event in response.events:
                        if event.kv.mod_revision <= last:
                            yield event
                        elif len(requests) == 1:
                            return
                    if response.events[0].kv.mod_revision <= last:
                        event_at = time.monotonic()
                elif response is not None and response.header.revision >= last:
                    if self._has_ordered_progress:
                        return
                    silence_s = OVERTAKEN_SHARE * timeout_s
                if time.monotonic() - event_at >= silence_s:
                    self._history.header()  # raises an error if the server is silent because it is gone
                    if not (self._has_ordered_progress and self._sends_progress):
                        self.is_confirmed = False
                        return
                    if silence_s >= SILENCE_S_MAX:
                        raise DeadlineExceeded("the watch has stalled", Code.DEADLINE_EXCEEDED)
                    silence_s += timeout_s

    @cached_property
    def _has_ordered_progress(self) -> bool:
        try:
            version = self._client.try_call(rpcs.STATUS, pb.StatusRequest()).version
            return Version.parse(version) >= ORDERED_PROGRESS_SINCE
        except PermissionDenied:  # only later releases restrict Status to root
            return True
        except BadVersion:
            return False

    @cached_property
    def _sends_progress(self) -> bool:
        """Whether the server sends a progress notification for a watch that does not lag."""
        request = pb.WatchCreateRequest(key=self._history.selection.start)
        deadline = time.monotonic() + self._client.command_timeout
        with closing(_Watches(self._client, [request])) as watches:
            while time.monotonic() < deadline:
                if (response := watches.receive()) is not None and not response.events:
                    return True
        return False
