"""Threads that write continuously and keep a journal, so that a test can check that no write is lost.

`Writer` repeats a write that the test supplies. `Writers` is a complete load with its own checks.
A write without an acknowledgement may or may not have been applied.
"""

import contextlib
import threading
import time
from typing import TYPE_CHECKING, Any, Self

import grpc

from etcdpy.client import EtcdError
from etcdpy.proto import rpc_pb2 as pb
from tests.support.waiting import SECONDS_MAX, eventually

from .client import Client

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from types import TracebackType

    from google.protobuf.message import Message

    from .client import WatchStream


# Short, so that calls to a leader that has died are retried soon.
CALL_SECONDS = 1.0
# Large values get more time, because they are sent to all members and written to their disks.
BYTES_PER_SECOND = 500_000
TIMEOUT_SECONDS = 60.0
# A call to a closed port fails at once, so a loop without a pause would take a whole CPU.
PAUSE_AFTER_ERROR_S = 0.01
# Calls are retried after these errors; others are failures.
RETRIED_CODES = (
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.FAILED_PRECONDITION,
    grpc.StatusCode.CANCELLED,
)
# etcd sends these with the code UNKNOWN: the leader changes, the member stops, or the deadline has passed.
RETRIED_TEXTS = ("raft proposal dropped", "raft: stopped", "context deadline exceeded")


class Writer:
    """A thread that calls `write(1)`, `write(2)` and so on during a `with` block, each number once.

    It continues after an `EtcdError` or a `grpc.RpcError`. Any other exception ends it and fails the test.

    Attributes:
        acknowledged: what `write` has returned, by number.
        unknown: the numbers whose write has failed, but may have been applied.
        attempted: the last number.
    """

    def __init__(self, write: Callable[[int], Any], pause_s: float = 0.0) -> None:
        self.acknowledged: dict[int, Any] = {}
        self.unknown: set[int] = set()
        self.attempted = 0
        self.failure: Exception | None = None
        self._write = write
        self._pause_s = pause_s
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def request_stop(self) -> None:
        """Start no further write."""
        self._stopping.set()

    def stop(self, seconds: float | None = None) -> None:
        """Wait until the current write has ended, and raise the thread's exception if there is one."""
        self.request_stop()
        self._thread.join(seconds)
        assert not self._thread.is_alive(), f"write {self.attempted} has not ended"
        if self.failure is not None:
            raise self.failure

    def wait_for_progress(self, more: int = 1) -> None:
        """Wait until `more` further writes are acknowledged."""
        _wait_for_progress([self], more, SECONDS_MAX)

    def _run(self) -> None:
        try:
            while not self._stopping.is_set():
                self._step()
                self._stopping.wait(self._pause_s)
        except Exception as error:  # noqa: BLE001 - raised again in the test's thread
            self.failure = error

    def _step(self) -> None:
        self.attempted += 1
        try:
            self.acknowledged[self.attempted] = self._write(self.attempted)
        except EtcdError as error:
            if error.maybe_applied:
                self.unknown.add(self.attempted)
        except grpc.RpcError:
            self.unknown.add(self.attempted)
            time.sleep(PAUSE_AFTER_ERROR_S)


def _wait_for_progress(writers: Sequence[Writer], more: int, seconds: float) -> None:
    goals = {writer: len(writer.acknowledged) + more for writer in writers}

    def has_progressed() -> bool:
        return all(len(writer.acknowledged) >= goal for writer, goal in goals.items())

    eventually(lambda: any(writer.failure for writer in writers) or has_progressed(), seconds)
    for writer in writers:
        if writer.failure is not None:
            raise writer.failure


class _KeyOwner(Writer):
    """Writes the numbers to a key of its own, at all members in turn, and retries at the next after an error.

    After each write it reads the key from another member. A linearizable read must not return a number below
    the last acknowledged one.
    """

    def __init__(self, number: int, endpoints: Callable[[], Sequence[str]], value_size: int) -> None:
        super().__init__(self._put)
        self.key = b"writer-%d" % number
        self._call_number = number
        self._value_size = value_size
        self._call_seconds = CALL_SECONDS + value_size / BYTES_PER_SECOND
        self._endpoints = endpoints
        self._clients: dict[str, Client] = {}
        self.must_reconnect = False

    @property
    def last_acknowledged(self) -> int:
        return next(reversed(self.acknowledged), 0)

    def _run(self) -> None:
        super()._run()
        self._close_clients()

    def _close_clients(self) -> None:
        for client in self._clients.values():
            client.close()
        self._clients.clear()

    def _step(self) -> None:
        super()._step()
        with contextlib.suppress(grpc.RpcError):  # only while the writer stops
            seen = _number_in(self._retry(pb.RangeRequest(key=self.key), pb.RangeResponse))
            last = self.last_acknowledged
            assert seen >= last, f"{self.key!r}: read {seen} after {last} was acknowledged"

    def _put(self, number: int) -> None:
        value = (b"%d" % number).ljust(self._value_size)
        self._retry(pb.PutRequest(key=self.key, value=value), pb.PutResponse)

    def _retry[T: Message](self, request: Message, response_type: type[T]) -> T:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            if self.must_reconnect:
                self.must_reconnect = False
                self._close_clients()
            self._call_number += 1
            endpoints = self._endpoints()
            endpoint = endpoints[self._call_number % len(endpoints)]
            client = self._clients.get(endpoint) or self._clients.setdefault(endpoint, Client(endpoint))
            try:
                return client.ask(request, response_type, self._call_seconds)
            except grpc.RpcError as error:
                status = error.code()  # type: ignore[attr-defined] # grpc's errors are calls as well
                if status not in RETRIED_CODES and not any(text in str(error) for text in RETRIED_TEXTS):
                    raise AssertionError(f"{self.key!r}: {error}") from error
                if self._stopping.is_set():
                    raise
                time.sleep(PAUSE_AFTER_ERROR_S)
        raise AssertionError(f"{self.key!r}: no response for {TIMEOUT_SECONDS} s")


def _number_in(response: pb.RangeResponse) -> int:
    return int(response.kvs[0].value) if response.kvs else 0


class Writers:
    """Several writers with a key each. A context manager, which stops them at the end and checks the keys."""

    def __init__(self, count: int, endpoints: Callable[[], Sequence[str]], value_size: int = 0) -> None:
        """Create the writers. Each value has at least `value_size` bytes."""
        self._endpoints = endpoints
        self.writers = [_KeyOwner(number, endpoints, value_size) for number in range(count)]
        self._running = contextlib.ExitStack()

    def __enter__(self) -> Writers:
        for writer in self.writers:
            self._running.enter_context(writer)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for writer in self.writers:
            writer.request_stop()
        self._running.__exit__(kind, error, trace)
        if error is None:
            self.check()

    @property
    def acknowledged(self) -> int:
        return sum(len(writer.acknowledged) for writer in self.writers)

    def wait_for_progress(self, more: int = 1, seconds: float = TIMEOUT_SECONDS) -> float:
        """Wait until every writer has `more` acknowledged writes, and return the elapsed time."""
        started = time.monotonic()
        _wait_for_progress(self.writers, more, seconds)
        return time.monotonic() - started

    def reconnect(self) -> None:
        """Make every writer replace its connections before its next call."""
        for writer in self.writers:
            writer.must_reconnect = True

    def check(self) -> None:
        """Check that every member has all acknowledged writes."""
        for endpoint in self._endpoints():
            with Client(endpoint) as client:
                for writer in self.writers:
                    seen = _number_in(client.range(writer.key))
                    assert writer.last_acknowledged <= seen <= writer.attempted, (
                        f"{endpoint} has {seen} under {writer.key!r}: "
                        f"{writer.last_acknowledged} acknowledged, {writer.attempted} attempted"
                    )

    def check_history(self) -> None:
        """Check that the history of every member has all acknowledged writes. It must not be compacted."""
        for endpoint in self._endpoints():
            with Client(endpoint) as client:
                revision = client.revision()
                missing = {writer.key: set(writer.acknowledged) for writer in self.writers}
                stream = client.watch_stream()
                stream.create(key=b"writer-", range_end=b"writer.", start_revision=1)
                seen = 0

                def is_complete(
                    stream: WatchStream = stream, missing: dict[bytes, set[int]] = missing
                ) -> bool:
                    nonlocal seen
                    for response in stream.responses[seen:]:
                        assert not response.canceled, response
                        for event in response.events:
                            missing[event.kv.key].discard(int(event.kv.value))
                    seen = len(stream.responses)
                    return not any(missing.values())

                try:
                    assert stream.wait(is_complete), f"{endpoint} lacks {missing} at revision {revision}"
                finally:
                    stream.close()
