"""Reads the events of past revisions with watches, and decides when all of them have arrived.

A watch has no last revision. A progress notification shows that it has caught up, with two exceptions: etcd's
gRPC proxy sends none, and before etcd 3.5.13 it can overtake events. Only silence ends the watch there.
"""

import time
from collections.abc import Generator, Sequence
from contextlib import closing
from functools import cached_property
from itertools import takewhile
from typing import Final

from etcdpy.client.errors import Code, DeadlineExceeded, PermissionDenied
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.cluster.version import BadVersion, Version
from etcdpy.tools.resuming_watch import ResumingWatch
lazy from etcdpy.proto.kv_pb2 import Event
lazy from etcdpy.tools.history.keys import History

# Interval between progress requests. They are repeated because a server ignores them while a watch lags.
PROGRESS_INTERVAL_S: Final = 0.05
ORDERED_PROGRESS_SINCE: Final = Version(3, 5, 13)
# After a notification that can overtake events, wait for this share of `--command-timeout`.
OVERTAKEN_SHARE: Final = 0.2
# How long a responsive server may search its history without sending an event.
SILENCE_S_MAX: Final = 600.0


class PastEvents:
    """Reads past events from the cluster.

    Attributes:
        is_confirmed: False once a read has ended on silence alone, so that events may be missing.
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
        with closing(self._watch(*requests)) as watch:
            for response in watch.poll(PROGRESS_INTERVAL_S):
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

    def _watch(self, *requests: pb.WatchCreateRequest) -> ResumingWatch:
        return ResumingWatch(self._client, *requests, is_raw=False, resumes=False)

    @cached_property
    def _has_ordered_progress(self) -> bool:
        try:
            return Version.parse(self._history.status().version) >= ORDERED_PROGRESS_SINCE
        except PermissionDenied:  # only later releases restrict Status to root
            return True
        except BadVersion:
            return False

    @cached_property
    def _sends_progress(self) -> bool:
        """Whether the server sends a progress notification for a watch that does not lag."""
        request = pb.WatchCreateRequest(key=self._history.selection.start)
        deadline = time.monotonic() + self._client.command_timeout
        with closing(self._watch(request)) as watch:
            responses = takewhile(lambda _: time.monotonic() < deadline, watch.poll(PROGRESS_INTERVAL_S))
            return any(response is not None and not response.events for response in responses)
