"""Clients that write continuously and check that no acknowledged write is lost.

Each writer owns a key and writes increasing numbers to it. It uses all members in turn, and retries at the
next one after an error. After each acknowledged write it reads the key from another member: a linearizable
read must not return a smaller number. A write without an acknowledgement may or may not have been applied.
"""

from __future__ import annotations

import threading
import time
from typing import TYPE_CHECKING, TypeVar

import grpc

from etcdpy.proto import rpc_pb2 as pb
from tests.support.waiting import eventually

from .client import Client

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from types import TracebackType

    from .client import WatchStream

T = TypeVar("T")

# Short, so that calls to a leader that has died are retried soon.
CALL_SECONDS = 1.0
# Large values get more time, because they are sent to all members and written to their disks.
BYTES_PER_SECOND = 500_000
TIMEOUT_SECONDS = 60.0
# Calls are retried after these errors; others are failures.
RETRIED_CODES = (
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.FAILED_PRECONDITION,
    grpc.StatusCode.CANCELLED,
)
# etcd sends these with the code UNKNOWN, while the leader changes or the member stops.
RETRIED_TEXTS = ("raft proposal dropped", "raft: stopped")


class Writer(threading.Thread):
    """A thread that writes and reads its own key."""

    def __init__(
        self, number: int, endpoints: Callable[[], Sequence[str]], stop: threading.Event, value_size: int
    ) -> None:
        super().__init__(name=f"writer-{number}", daemon=True)
        self.key = b"writer-%d" % number
        self.acknowledged = 0
        self.attempted = 0
        self.retries = 0
        self.longest_pause_s = 0.0
        self.failures: list[str] = []
        self._call_number = number
        self._value_size = value_size
        self._call_seconds = CALL_SECONDS + value_size / BYTES_PER_SECOND
        self._endpoints = endpoints
        self._stopping = stop
        self._clients: dict[str, Client] = {}

    def run(self) -> None:
        try:
            while not self._stopping.is_set() and not self.failures:
                started = time.monotonic()
                self._write()
                self._read()
                self.longest_pause_s = max(self.longest_pause_s, time.monotonic() - started)
        finally:
            for client in self._clients.values():
                client.close()

    def _write(self) -> None:
        self.attempted += 1
        value = self.attempted
        if (
            self._retry(
                lambda client: client.ask(
                    pb.PutRequest(key=self.key, value=(b"%d" % value).ljust(self._value_size)),
                    pb.PutResponse,
                    self._call_seconds,
                )
            )
            is not None
        ):
            self.acknowledged = value

    def _read(self) -> None:
        response = self._retry(
            lambda client: client.ask(pb.RangeRequest(key=self.key), pb.RangeResponse, self._call_seconds)
        )
        if response is None:
            return
        seen = int(response.kvs[0].value) if response.kvs else 0
        if seen < self.acknowledged:
            self.failures.append(f"{self.key!r}: read {seen} after {self.acknowledged} was acknowledged")

    def _retry(self, call: Callable[[Client], T]) -> T | None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            self._call_number += 1
            endpoints = self._endpoints()
            endpoint = endpoints[self._call_number % len(endpoints)]
            client = self._clients.get(endpoint) or self._clients.setdefault(endpoint, Client(endpoint))
            try:
                return call(client)
            except grpc.RpcError as error:
                status = error.code()  # type: ignore[attr-defined] # grpc's errors are calls as well
                if status not in RETRIED_CODES and not any(text in str(error) for text in RETRIED_TEXTS):
                    self.failures.append(f"{self.key!r}: {error}")
                    return None
                self.retries += 1
                if self._stopping.is_set():
                    return None
                time.sleep(0.01)
        self.failures.append(f"{self.key!r}: no response for {TIMEOUT_SECONDS} s")
        return None


class Writers:
    """Several writers. A context manager, which stops them at the end and checks their keys."""

    def __init__(self, count: int, endpoints: Callable[[], Sequence[str]], value_size: int = 0) -> None:
        """Create the writers. Each value has at least `value_size` bytes."""
        self._stop = threading.Event()
        self._endpoints = endpoints
        self.writers = [Writer(number, endpoints, self._stop, value_size) for number in range(count)]

    def __enter__(self) -> Writers:
        for writer in self.writers:
            writer.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stop.set()
        for writer in self.writers:
            writer.join(TIMEOUT_SECONDS)
        if error is None:
            self.check()

    @property
    def acknowledged(self) -> int:
        return sum(writer.acknowledged for writer in self.writers)

    @property
    def retries(self) -> int:
        return sum(writer.retries for writer in self.writers)

    @property
    def failures(self) -> list[str]:
        return [failure for writer in self.writers for failure in writer.failures]

    def wait_for_progress(self, more: int = 1, seconds: float = TIMEOUT_SECONDS) -> float:
        """Wait until every writer has `more` acknowledged writes, and return the elapsed time."""
        started = time.monotonic()
        goals = [writer.acknowledged + more for writer in self.writers]
        pairs = list(zip(self.writers, goals, strict=True))
        eventually(lambda: self.failures or all(one.acknowledged >= goal for one, goal in pairs), seconds)
        assert not self.failures, self.failures
        return time.monotonic() - started

    def check(self) -> None:
        """Check that every member has all acknowledged writes."""
        assert not self.failures, self.failures
        for endpoint in self._endpoints():
            with Client(endpoint) as client:
                for writer in self.writers:
                    response = client.range(writer.key)
                    seen = int(response.kvs[0].value) if response.kvs else 0
                    assert writer.acknowledged <= seen <= writer.attempted, (
                        f"{endpoint} has {seen} under {writer.key!r}: {writer.acknowledged} acknowledged, "
                        f"{writer.attempted} attempted"
                    )

    def check_history(self) -> None:
        """Check that the history of every member has all acknowledged writes. It must not be compacted."""
        for endpoint in self._endpoints():
            with Client(endpoint) as client:
                revision = client.revision()
                missing = {writer.key: set(range(1, writer.acknowledged + 1)) for writer in self.writers}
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
