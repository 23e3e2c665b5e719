"""The cases of `benchmarks.figures`: the calls and their concurrency."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb

from .tools import Load, grpc_frame, run_h2load, run_loadgen

if TYPE_CHECKING:
    from collections.abc import Sequence

    from google.protobuf.message import Message

KEYS = 10_000
LIST_VALUE_BYTES = 1_024
KEY_PREFIX, LIST_PREFIX, WATCH_PREFIX = "/bench/keys/", "/bench/list/", "/bench/watch/"
LIST_END = LIST_PREFIX[:-1].encode() + b"0"
FIRST_KEY = f"{KEY_PREFIX}00000000".encode()
VALUE = b"v" * 256

STATUS = ("/etcdserverpb.Maintenance/Status", pb.StatusRequest())
MISSING = ("/etcdserverpb.KV/Range", pb.RangeRequest(key=b"/bench/missing", serializable=True))
PUT = ("/etcdserverpb.KV/Put", pb.PutRequest(key=FIRST_KEY, value=VALUE))
GET = ("/etcdserverpb.KV/Range", pb.RangeRequest(key=FIRST_KEY))
LIST = ("/etcdserverpb.KV/Range", pb.RangeRequest(key=LIST_PREFIX.encode(), range_end=LIST_END))
LOCAL_GET = ("/etcdserverpb.KV/Range", pb.RangeRequest(key=FIRST_KEY, serializable=True))
FILL_BATCH = 100


@dataclass(frozen=True)
class Case:
    """Calls that the Go client makes. `operation` and `flags` are arguments of `loadgen`."""

    name: str
    operation: str
    callers: int = 100
    connections: int = 10
    flags: dict[str, int | str] = field(default_factory=dict)
    at_follower: bool = False

    def run(self, endpoint: str, servers: Sequence[int], seconds: float) -> Load:
        """Make calls as fast as the server answers. `servers` are the process IDs of the members."""
        return self._run_loadgen(endpoint, servers, seconds=seconds)

    def offer(self, endpoint: str, servers: Sequence[int], seconds: float, rate: float) -> Load:
        """Make calls on a fixed schedule. Each latency counts from the scheduled start."""
        return self._run_loadgen(endpoint, servers, rate=rate, count=max(1, round(rate * seconds)))

    def _run_loadgen(self, endpoint: str, servers: Sequence[int], **amount: float) -> Load:
        return run_loadgen(
            endpoint,
            self.operation,
            callers=self.callers,
            connections=self.connections,
            servers=",".join(map(str, servers)),
            **({"prefix": KEY_PREFIX, "keys": KEYS} | self.flags | amount),
        )


@dataclass(frozen=True, kw_only=True)
class WatchCase(Case):
    """Puts that all watchers receive. Rates are those of the events.

    The number of puts is fixed, because the server accepts far more than it can deliver in the same time.
    """

    operation: str = "watch"
    callers: int = 10
    watchers: int
    puts_per_second: int

    def run(self, endpoint: str, servers: Sequence[int], seconds: float) -> Load:
        count = max(1, round(self.puts_per_second * seconds))
        return self._run_loadgen(endpoint, servers, watchers=self.watchers, count=count)

    def offer(self, endpoint: str, servers: Sequence[int], seconds: float, rate: float) -> Load:
        puts = rate / self.watchers
        count = max(1, round(puts * seconds))
        return self._run_loadgen(endpoint, servers, watchers=self.watchers, rate=puts, count=count)


@dataclass(frozen=True, kw_only=True)
class H2loadCase(Case):
    """One request that `h2load` repeats. On a schedule, `loadgen` repeats it, also without a gRPC library."""

    operation: str = "prepared"
    call: tuple[str, Message]
    trial_calls: int = 2_000

    def run(self, endpoint: str, servers: Sequence[int], seconds: float) -> Load:
        def repeat(count: int) -> Load:
            streams = self.callers // self.connections
            return run_h2load(
                endpoint,
                *self.call,
                count=count,
                connections=self.connections,
                streams=streams,
                servers=servers,
            )

        # A trial shows how many calls fit into the time. With `--duration`, h2load sometimes never ends.
        return repeat(max(self.callers, round(repeat(self.trial_calls).rate * seconds)))

    def offer(self, endpoint: str, servers: Sequence[int], seconds: float, rate: float) -> Load:
        path, request = self.call
        prepared = replace(self, flags={"path": path, "body": grpc_frame(request).hex()})
        return Case.offer(prepared, endpoint, servers, seconds, rate)


H2LOAD_GET = H2loadCase("Range one key, linearizable, h2load 100", call=GET)
H2LOAD_PUT = H2loadCase("Put one key, h2load 100", call=PUT)
PUT_1 = Case("Put, 1 caller", "put", 1, 1)
PUT_100 = Case("Put, 100 callers", "put")
PUT_1000 = Case("Put, 1,000 callers", "put", 1_000, 100)
GET_100 = Case("Range one key, linearizable, 100 callers", "get")
LIST_4 = Case("List 10,000 keys of 1 KiB, 4 callers", "list", 4, 4, {"prefix": LIST_PREFIX})
WATCH_100 = WatchCase(
    "Watch events, 100 watchers", flags={"prefix": WATCH_PREFIX}, watchers=100, puts_per_second=1_500
)
KEEP_ALIVE = Case("Lease keep-alive, 100 callers", "keepalive")

ONE_MEMBER = (
    H2loadCase("Status, h2load 100", call=STATUS),
    H2loadCase("Range of a missing key, serializable, h2load 100", call=MISSING),
    H2loadCase("Range one key, serializable, h2load 100", call=LOCAL_GET),
    H2LOAD_GET,
    H2LOAD_PUT,
    H2loadCase("List 10,000 keys of 1 KiB, h2load 4", callers=4, connections=4, call=LIST, trial_calls=8),
    PUT_1,
    PUT_100,
    PUT_1000,
    GET_100,
    Case("Range one key, serializable, 100 callers", "sget"),
    Case("Txn (compare, put), 100 callers", "txn"),
    LIST_4,
    Case(
        "List 10,000 keys of 1 KiB after a put, 4 callers",
        "relist",
        4,
        4,
        {"prefix": LIST_PREFIX, "value": LIST_VALUE_BYTES},
    ),
    WATCH_100,
    replace(WATCH_100, name="Watch events, 1,000 watchers", watchers=1_000, puts_per_second=350),
    KEEP_ALIVE,
)
THREE_MEMBERS = (
    PUT_1,
    PUT_100,
    replace(PUT_1000, connections=50),
    GET_100,
    Case("Range one key, linearizable, 1,000 callers", "get", 1_000, 50),
    KEEP_ALIVE,
    replace(PUT_100, name="Put at a follower, 100 callers", at_follower=True),
    replace(KEEP_ALIVE, name="Lease keep-alive at a follower, 100 callers", at_follower=True),
)
# TLS adds about the same to all small calls, so one case of each kind is enough.
ONE_MEMBER_WITH_TLS = (H2LOAD_GET, PUT_100, GET_100, LIST_4, WATCH_100)
THREE_MEMBERS_WITH_TLS = (PUT_100, GET_100)


def fill_keys(endpoint: str, prefix: str = KEY_PREFIX, value_bytes: int = len(VALUE)) -> None:
    """Write the keys that the cases read one by one."""
    amount = {"keys": KEYS, "batch": FILL_BATCH, "count": KEYS // FILL_BATCH}
    run_loadgen(endpoint, "batch", callers=4, connections=1, prefix=prefix, value=value_bytes, **amount)


def fill_keys_and_list(endpoint: str) -> None:
    """Also write the keys that the cases list."""
    fill_keys(endpoint)
    fill_keys(endpoint, LIST_PREFIX, LIST_VALUE_BYTES)
