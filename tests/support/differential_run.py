"""Sends one random sequence of calls to two servers and stops at the first response that differs."""

import random
from dataclasses import dataclass
from typing import TYPE_CHECKING

from google.protobuf.message import Message

from etcdpy.proto import rpc_pb2 as pb

from .client import Client, Refusal
from .response_comparison import comparable, short_text
from .sequence import (
    STREAMS,
    Action,
    KeepAlive,
    Sequence,
    UnaryCall,
    WaitForEvents,
    WatchCancel,
    WatchCreate,
    WatchProgress,
)
from .watch_recorder import WatchError, WatchRecorder

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.proto import kv_pb2

    from .server import Server
    from .watch_recorder import WatchLog

ARRIVAL_SECONDS_MAX = 60.0
HASHES_AT_END = 40


class Mismatch(AssertionError):
    """Two responses differ. The text contains both, and the command that repeats the run."""


@dataclass
class Side:
    """One of the two servers."""

    name: str
    client: Client
    recorder: WatchRecorder


class DifferentialRun:
    """One sequence on two servers. Each call is sent to both before the next one is chosen."""

    def __init__(self, reference: Server, candidate: Server, seed: int) -> None:
        self._seed = seed
        self._step = 0
        self._sequence = Sequence(random.Random(seed))
        self._left, self._right = (self._open(server) for server in (reference, candidate))
        self.counts: dict[str, int] = {}
        self.refusals = 0

    @staticmethod
    def _open(server: Server) -> Side:
        client = Client(server.endpoint)
        return Side(server.kind.name, client, WatchRecorder(client, STREAMS, ARRIVAL_SECONDS_MAX))

    def play(self, steps: int) -> None:
        for self._step in range(1, steps + 1):
            self._perform(self._sequence.next())
        self._finish()

    def close(self) -> None:
        for side in (self._left, self._right):
            side.recorder.close()
            side.client.close()

    def _perform(self, action: Action) -> None:
        self.counts[label_of(action)] = self.counts.get(label_of(action), 0) + 1
        match action:
            case UnaryCall(request):
                self._call(request)
            case KeepAlive(lease):
                self._compare(action, lambda side: side.client.keep_alive(lease))
            case WatchCreate():
                self._watch_create(action)
            case WatchCancel(stream, watch_id):
                self._compare(action, lambda side: side.recorder.cancel(stream, watch_id))
                self._forget(stream, watch_id)
            case WatchProgress(stream):
                self._compare(action, lambda side: side.recorder.progress(stream), required=True)
            case WaitForEvents():
                self._wait_for_events()

    def _call(self, request: Message) -> None:
        response = self._compare(request, lambda side: side.client.outcome(request))
        if isinstance(response, Refusal):
            self.refusals += 1
            return
        self._sequence.record_revision(revision_of(response))
        self._sequence.record_success(request)

    def _compare(
        self,
        request_or_action: object,
        send: Callable[[Side], Message | Refusal | None],
        *,
        required: bool = False,
    ) -> Message | Refusal | None:
        """Send a call to both servers and return the response of the reference, if they are equal."""
        left, right = send(self._left), send(self._right)
        if left is None and right is None and not required:
            return None
        if left is None or right is None:
            raise self._mismatch(request_or_action, left, right)
        request = request_or_action if isinstance(request_or_action, Message) else None
        try:
            same = comparable(request, left) == comparable(request, right)
        except AssertionError as error:  # a response is invalid by itself
            raise self._mismatch(request_or_action, left, right) from error
        if not same:
            raise self._mismatch(request_or_action, left, right)
        return left

    def _watch_create(self, action: WatchCreate) -> None:
        logs: dict[str, WatchLog | None] = {}

        def create(side: Side) -> Message | None:
            response, logs[side.name] = side.recorder.create(action.stream, action.request)
            return response

        self._compare(action, create, required=True)
        log = logs[self._left.name]
        if log is None:
            return
        if 0 < action.request.start_revision < self._sequence.known.compacted:
            # A watch that a compaction has ended keeps its id until it is cancelled. Until then, releases
            # after 3.5.1 report no progress on its stream.
            self._compare(action, lambda side: self._canceled(side, logs[side.name]), required=True)
            cancel = WatchCancel(action.stream, log.watch_id)
            self._compare(
                cancel, lambda side: side.recorder.cancel(cancel.stream, cancel.watch_id), required=True
            )
            self._forget(cancel.stream, cancel.watch_id)
            return
        self._sequence.record_watch(action.stream, log.watch_id, action.request)

    @staticmethod
    def _canceled(side: Side, log: WatchLog | None) -> Message | None:
        return None if log is None else side.recorder.canceled(log)

    def _forget(self, stream: int, watch_id: int) -> None:
        for side in (self._left, self._right):
            if (stream, watch_id) in side.recorder.logs:
                side.recorder.remove(stream, watch_id)
        self._sequence.record_watch_end(stream, watch_id)

    def _wait_for_events(self) -> None:
        """Wait until both servers have sent all events, and compare the new ones of each watch."""
        compared = len(self._left.recorder.history)
        for side in (self._left, self._right):
            try:
                side.recorder.wait_for_events(self._sequence.known.revision)
            except WatchError as error:
                raise Mismatch(f"{self._step_text()}\n{side.name}: {error}") from error
        self._compare_events(
            "the history", self._left.recorder.history[compared:], self._right.recorder.history[compared:]
        )
        for place, left in self._left.recorder.logs.items():
            right = self._right.recorder.logs[place]
            self._compare_events(
                f"watch {place} {{ {left.request} }}",
                left.events[left.compared :],
                right.events[left.compared :],
            )
            left.compared = len(left.events)

    def _compare_events(self, source: str, left: list[kv_pb2.Event], right: list[kv_pb2.Event]) -> None:
        if left == right:
            return
        for number, (one, other) in enumerate(zip(left, right, strict=False)):
            if one != other:
                raise self._mismatch(f"{source}, new event {number} of {len(left)}", one, other)
        raise Mismatch(f"{self._step_text()}\n{source}: {len(left)} events and {len(right)}")

    def _finish(self) -> None:
        """Compare all events, all leases, and the keys and hashes of many revisions."""
        self._wait_for_events()
        known = self._sequence.known
        lowest = max(known.compacted + 1, 1)
        spread = range(lowest, known.revision + 1, max(1, (known.revision - lowest) // HASHES_AT_END))
        for revision in spread:
            self._call(pb.HashKVRequest(revision=revision))
            self._call(pb.RangeRequest(key=b"\x00", range_end=b"\x00", revision=revision))
        self._call(pb.LeaseLeasesRequest())
        for lease in sorted(known.leases):
            self._call(pb.LeaseTimeToLiveRequest(ID=lease, keys=True))

    def _mismatch(
        self, request_or_action: object, left: Message | Refusal | None, right: Message | Refusal | None
    ) -> Mismatch:
        return Mismatch(
            f"{self._step_text()}\n"
            f"request: {type(request_or_action).__name__} {{ {request_or_action} }}\n"
            f"{self._left.name}: {short_text(left)}\n{self._right.name}: {short_text(right)}"
        )

    def _step_text(self) -> str:
        return (
            f"seed {self._seed}, step {self._step}; to repeat it: "
            f"pytest tests/differential --seed={self._seed} --steps={self._step}"
        )


def revision_of(response: Message | None) -> int:
    """Return the revision from the header, which all responses of KV, Lease and Maintenance have."""
    header = getattr(response, "header", None)
    assert isinstance(header, pb.ResponseHeader), f"no header in {short_text(response)}"
    return header.revision


def label_of(action: Action) -> str:
    return type(action.request).__name__ if isinstance(action, UnaryCall) else type(action).__name__
