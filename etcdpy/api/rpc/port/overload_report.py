"""Reports throttled, refused and disconnected clients in the log, in metrics and to `etcdpyctl doctor`.

Metrics have no per-client labels, and log lines are rate-limited.
"""

import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum
from math import inf
from pathlib import Path
from typing import Final

from etcdpy.api.rpc.grpc.backpressure import Backpressure, Client, Need
from etcdpy.foundation.metrics import Family, labels
from etcdpy.proto.overload_pb2 import SlowedClient
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.config.logs.logger import Logger

LOG_INTERVAL_S: Final = 10.0
# Maximum number of throttled clients reported by name. We name the clients with the most waiting RPCs.
NAMED_CLIENTS_MAX: Final = 3


class Reason(Enum):
    """Why the server ended an RPC or connection. Values are log messages; names are metric labels."""

    UNREAD_STREAM = "reset an unread stream under memory pressure"
    UNREAD_CONNECTION = "closed the connection of a client that does not read its responses"
    SLOW_REQUEST = "aborted a slowly arriving request under memory pressure"
    TOO_MANY_REQUESTS = "refused a request because too many are pending"
    FLOOD = "closed the connection of a client that exceeded an HTTP/2 limit"
    TOO_MANY_CONNECTIONS = "refused a connection because there are too many"
    IDLE_CONNECTION = "closed an idle connection to make room for a new one"
    CONNECTION_MEMORY = "closed a connection because connections use too much memory"


class Delay(Enum):
    """Why a connection's requests wait before they reach a service. Values are log messages."""

    STREAMS = "a connection has reached --max-concurrent-streams; its further requests wait"
    FLOOD = "reading more slowly from a client that sends many resets or other frames without a request"


class OverloadReport:
    """Reports one server's overload. A client is *slowed* if it has waiting RPCs on two ticks in a row."""

    def __init__(self, shared: Backpressure, log: Logger, clock: Callable[[], float]) -> None:
        self._shared = shared
        self._log = log
        self._clock = clock
        self._ended = dict.fromkeys(Reason, 0)
        self._logged_at: dict[Reason | Delay | None, float] = {}
        self._were_waiting: set[Client] = set()
        self._slowed_count = 0
        self._busy_ratio = 0.0
        self._ticked_at = clock()
        self._busy_s = _busy_seconds()

    def ended(self, reason: Reason, address: str, user: str = "", detail: str = "", count: int = 1) -> None:
        """Count and log that the server has ended a client's RPCs or connection."""
        self._ended[reason] += count
        if self._is_due(reason):
            fields = {"remote-addr": address, "user": user, "detail": detail}
            known = {name: text for name, text in fields.items() if text}
            self._log.warn(reason.value, **known, total=self._ended[reason])

    def delayed(self, delay: Delay, client: Client, streams: int) -> None:
        """Log that a connection with this many open streams has to wait."""
        if self._is_due(delay):
            fields = {"remote-addr": client.address, "user": client.user}
            known = {name: text for name, text in fields.items() if text}
            self._log.warn(delay.value, **known, streams=streams)

    def tick(self, queued: Mapping[Client, Sequence[Call]]) -> None:
        """Update and log the list of slowed clients. Called about once per second.

        Args:
            queued: for each client, the RPCs that are waiting in the scheduler or in the login queue.
        """
        self._measure_load()
        waiting = {client: list(calls) for client, calls in queued.items()}
        for need, clients in self._shared.queues.clients.items():
            for client in clients.keys() - queued.keys():
                waiting.setdefault(client, []).extend(waiter.call for waiter in client.waiting[need])
        slowed = sorted(waiting.keys() & self._were_waiting, key=lambda client: -len(waiting[client]))
        self._were_waiting = set(waiting)
        self._slowed_count = len(slowed)
        named = [_describe(client, waiting[client]) for client in slowed[:NAMED_CLIENTS_MAX]]
        self._shared.slowed = named
        if named and self._is_due(None):
            for slowed_client in named:
                fields = {
                    "remote-addr": slowed_client.address,
                    "user": slowed_client.user,
                    "waiting-calls": dict(slowed_client.calls),
                }
                sizes = {"response-bytes": slowed_client.response_bytes, "slowed-clients": self._slowed_count}
                self._log.warn("slowing down a client", **fields, **sizes)

    def _measure_load(self) -> None:
        now = self._clock()
        busy_s = _busy_seconds()
        if now > self._ticked_at:
            self._busy_ratio = min(max(busy_s - self._busy_s, 0) / (now - self._ticked_at), 1)
        self._ticked_at = now
        self._busy_s = busy_s

    def _is_due(self, topic: Reason | Delay | None) -> bool:
        now = self._clock()
        if now < self._logged_at.get(topic, -inf) + LOG_INTERVAL_S:
            return False
        self._logged_at[topic] = now
        return True

    def families(self) -> Iterator[Family]:
        """Yield the metrics."""
        shared = self._shared
        text = "Clients whose requests have been delayed by backpressure for more than a second."
        yield Family.single("etcdpy_clients_slowed", "gauge", text, self._slowed_count)
        text = "The part of the last second in which the event loop ran, or on Linux waited for a core."
        yield Family.single("etcdpy_event_loop_busy_ratio", "gauge", text, round(self._busy_ratio, 3))
        text = "Requests currently delayed by backpressure, by the resource they need."
        waiting = Family("etcdpy_client_waiting_calls", "gauge", text)
        waits = Family("etcdpy_client_waits_total", "counter", "Total number of request delays, by resource.")
        for need in Need:
            waiting.add(shared.waiting_calls(need), labels(need=need.value))
            waits.add(shared.queues.waits[need], labels(need=need.value))
        text = "Client requests and connections that were refused or aborted because of a limit."
        ended = Family("etcdpy_client_ended_total", "counter", text)
        for reason, count in self._ended.items():
            ended.add(count, labels(reason=reason.name.lower()))
        yield from (waiting, waits, ended)


def _busy_seconds() -> float:
    """Return how long this thread has run or waited for a core. On a crowded machine, it mostly waits."""
    try:
        return time.thread_time() + int(Path("/proc/thread-self/schedstat").read_bytes().split()[1]) / 1e9
    except OSError:
        return time.thread_time()


def _describe(client: Client, calls: list[Call]) -> SlowedClient:
    user = client.user.encode("utf-8", "replace").decode()  # user names may contain lone surrogates
    methods = Counter(call.path.rpartition("/")[2] for call in calls)
    return SlowedClient(user=user, address=client.address, calls=methods, response_bytes=client.held_bytes)
