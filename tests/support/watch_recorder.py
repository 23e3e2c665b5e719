"""Records the events that the watches of a server deliver, and waits until they are complete.

Servers may split events into responses as they like, so only the sequence of events is recorded for each
watch. One more watch records the history of all keys from revision 1. From this history follows how many
events each watch must have received, and `wait_for_events` waits for exactly that number.
"""

from typing import TYPE_CHECKING

from etcdpy.proto import kv_pb2
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from .client import Client, WatchStream

NOPUT, NODELETE = pb.WatchCreateRequest.NOPUT, pb.WatchCreateRequest.NODELETE


class WatchError(AssertionError):
    """A server has violated a guarantee of watches, or an event did not arrive."""


class WatchLog:
    """The events of one watch, read from its stream after the created response."""

    def __init__(self, stream: WatchStream, created_at: int, request: pb.WatchCreateRequest) -> None:
        created = stream.responses[created_at]
        self.stream = stream
        self.watch_id = created.watch_id
        self.request = request
        self.start_revision = request.start_revision or created.header.revision + 1
        self.events: list[kv_pb2.Event] = []
        self.canceled: pb.WatchResponse | None = None
        self.expected = 0
        self.compared = 0
        self._position = created_at + 1

    def read(self) -> None:
        """Read the responses that have arrived since the last call."""
        while self._position < len(self.stream.responses) and self.canceled is None:
            response = self.stream.responses[self._position]
            self._position += 1
            if response.watch_id != self.watch_id or response.created:
                continue
            if response.canceled:
                self.canceled = response
            self._check(response)
            self.events.extend(response.events)

    def _check(self, response: pb.WatchResponse) -> None:
        """Check that events are in order, and that only fragments split a revision."""
        revisions = [event.kv.mod_revision for event in response.events]
        if revisions != sorted(revisions):
            raise WatchError(f"watch {self.watch_id}: revisions not in order: {revisions}")
        if revisions and revisions[-1] > response.header.revision:
            raise WatchError(
                f"watch {self.watch_id}: event {revisions[-1]} after header {response.header.revision}"
            )
        last = self.events[-1].kv.mod_revision if self.events else 0
        if revisions and not self.request.fragment and revisions[0] <= last:
            raise WatchError(f"watch {self.watch_id}: revision {revisions[0]} after {last} was delivered")

    def matches(self, event: kv_pb2.Event) -> bool:
        """Return whether this watch must receive the event."""
        dropped = NOPUT if event.type == kv_pb2.Event.PUT else NODELETE
        return (
            event.kv.mod_revision >= self.start_revision
            and dropped not in self.request.filters
            and in_interval(event.kv.key, self.request.key or b"\x00", self.request.range_end)
        )


class WatchRecorder:
    """The watch streams of one server, and the events of their watches."""

    def __init__(self, client: Client, streams: int, seconds_max: float) -> None:
        self.streams = [client.watch_stream() for _ in range(streams)]
        self.logs: dict[tuple[int, int], WatchLog] = {}
        self._seconds_max = seconds_max
        self._history_stream = client.watch_stream()
        everything = pb.WatchCreateRequest(key=b"\x00", range_end=b"\x00", start_revision=1)
        self._history_stream.create(key=b"\x00", range_end=b"\x00", start_revision=1)
        if not self._history_stream.wait(lambda: len(self._history_stream.responses) > 0, seconds_max):
            raise WatchError("the watch for the history was not created")
        self._history = WatchLog(self._history_stream, 0, everything)

    @property
    def history(self) -> list[kv_pb2.Event]:
        return self._history.events

    def create(
        self, stream: int, request: pb.WatchCreateRequest
    ) -> tuple[pb.WatchResponse | None, WatchLog | None]:
        """Create a watch. Return the response (None after a timeout), and the log if the watch is open."""
        watch_stream = self.streams[stream]
        before = len(watch_stream.responses)
        watch_stream.create(**{field.name: value for field, value in request.ListFields()})
        created_at = -1

        def created() -> bool:
            nonlocal created_at
            places = range(before, len(watch_stream.responses))
            created_at = next((place for place in places if watch_stream.responses[place].created), -1)
            return created_at >= 0

        if not watch_stream.wait(created, self._seconds_max):
            return None, None
        response = watch_stream.responses[created_at]
        if response.canceled:
            return response, None
        log = WatchLog(watch_stream, created_at, request)
        log.expected = sum(log.matches(event) for event in self.history)
        self.logs[stream, response.watch_id] = log
        return response, log

    def canceled(self, log: WatchLog) -> pb.WatchResponse | None:
        """Return the response that ends this watch, or None after a timeout."""

        def ended() -> bool:
            log.read()
            return log.canceled is not None

        log.stream.wait(ended, self._seconds_max)
        return log.canceled

    def remove(self, stream: int, watch_id: int) -> None:
        del self.logs[stream, watch_id]

    def cancel(self, stream: int, watch_id: int) -> pb.WatchResponse | None:
        """Cancel a watch and return the response. There is none if the watch does not exist."""
        log = self.logs.get((stream, watch_id))
        if log is not None:
            log.canceled = None
        self.streams[stream].cancel_watch(watch_id)
        return None if log is None else self.canceled(log)

    def progress(self, stream: int) -> pb.WatchResponse | None:
        """Request progress and return the response."""
        watch_stream = self.streams[stream]
        before = len(watch_stream.responses)

        def progress_response() -> pb.WatchResponse | None:
            arrived = watch_stream.responses[before:]
            return next((r for r in arrived if r.watch_id == -1 and not r.created), None)

        watch_stream.progress()
        watch_stream.wait(lambda: progress_response() is not None, self._seconds_max)
        return progress_response()

    def wait_for_events(self, revision: int) -> None:
        """Wait until the history has reached `revision` and every watch has received its events."""
        seen = len(self.history)

        def has_revision() -> bool:
            self._history.read()
            return revision <= 1 or (len(self.history) > 0 and self.history[-1].kv.mod_revision >= revision)

        if not self._history_stream.wait(has_revision, self._seconds_max):
            raise WatchError(f"the history has not reached revision {revision}")
        for event in self.history[seen:]:
            for log in self.logs.values():
                log.expected += log.matches(event)
        for log in self.logs.values():
            self._wait_for(log)

    def _wait_for(self, log: WatchLog) -> None:
        def complete() -> bool:
            log.read()
            return len(log.events) >= log.expected

        if not log.stream.wait(complete, self._seconds_max) or len(log.events) != log.expected:
            raise WatchError(
                f"watch {log.watch_id} {{ {log.request} }} has {len(log.events)} events, "
                f"expected are {log.expected}; canceled: {log.canceled}"
            )

    def close(self) -> None:
        for stream in (*self.streams, self._history_stream):
            stream.close()


def in_interval(key: bytes, start: bytes, range_end: bytes) -> bool:
    """Return whether `key` is in [start, range_end). An empty end means one key; a zero byte means no end."""
    if not range_end:
        return key == start
    return key >= start and (range_end == b"\x00" or key < range_end)
