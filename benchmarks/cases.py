"""The cases of `benchmarks.figures`: the calls and their concurrency."""

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from etcdpy import client as etcd

from .tools import Load, run_loadgen

if TYPE_CHECKING:
    from collections.abc import Sequence

KEYS, VALUE_BYTES, LIST_VALUE_BYTES = 10_000, 256, 1_024
KEY_PREFIX, LIST_PREFIX, WATCH_PREFIX = "/bench/keys/", "/bench/list/", "/bench/watch/"
FILL_BATCH = 100
MANY_KEYS, MANY_PREFIX, DELETED_PREFIX = 100_000, "/bench/many/", "/bench/deleted/"


@dataclass(frozen=True)
class Case:
    """Calls that the Go client makes. `operation` and `flags` are arguments of `loadgen`."""

    name: str
    operation: str
    callers: int = 100
    connections: int = 10
    flags: dict[str, int | str] = field(default_factory=dict)
    at_follower: bool = False
    is_json: bool = False

    def run(self, endpoint: str, servers: Sequence[int], seconds: float) -> Load:
        """Make calls as fast as the server answers. `servers` are the process IDs of the members."""
        return self._run_loadgen(endpoint, servers, seconds=seconds)

    def offer(self, endpoint: str, servers: Sequence[int], seconds: float, rate: float) -> Load:
        """Make calls on a fixed schedule. Each latency counts from the scheduled start."""
        return self._run_loadgen(endpoint, servers, rate=rate, count=max(1, round(rate * seconds)))

    def _run_loadgen(self, endpoint: str, servers: Sequence[int], **amount: float) -> Load:
        return run_loadgen(
            endpoint,
            f"gateway-{self.operation}" if self.is_json else self.operation,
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


PUT_1 = Case("Put, 1 caller", "put", 1, 1)
PUT_100 = Case("Put, 100 callers", "put")
GET_100 = Case("Range one key, linearizable, 100 callers", "get")
TXN_100 = Case("Txn (compare, put), 100 callers", "txn")
KEEP_ALIVE = Case("Lease keep-alive, 100 callers", "keepalive")
# Without the put, etcdpy would send every list from its cache.
LIST_4 = Case(
    "List 10,000 keys of 1 KiB after a put, 4 callers",
    "relist",
    4,
    4,
    {"prefix": LIST_PREFIX, "value": LIST_VALUE_BYTES},
)

ONE_MEMBER = (
    PUT_1,
    PUT_100,
    Case("Put, 1,000 callers", "put", 1_000, 100),
    GET_100,
    Case("Range one key, 100 connections", "get", 100, 100),
    TXN_100,
    Case("Txn of 128 gets, 10 callers", "gets", 10),
    Case("Txn of 128 puts, 10 callers", "batch", 10),
    LIST_4,
    WatchCase(
        "Watch events, 1,000 watchers", flags={"prefix": WATCH_PREFIX}, watchers=1_000, puts_per_second=350
    ),
    KEEP_ALIVE,
)
WATCH_100 = WatchCase(
    "Watch events, 100 watchers", flags={"prefix": WATCH_PREFIX}, watchers=100, puts_per_second=500
)
GATEWAY = tuple(
    replace(case, is_json=True) for case in (PUT_100, GET_100, TXN_100, LIST_4, WATCH_100, KEEP_ALIVE)
)
# The page comes first, because it reads the revision before the last write of `fill_many_keys`.
MANY = (
    Case(
        "First page at a revision whose keys are deleted, 4 callers",
        "past-page",
        4,
        4,
        {"prefix": DELETED_PREFIX, "keys": MANY_KEYS, "past": 1},
    ),
    Case(
        "List without values after a put, 1 caller",
        "relist-keys",
        1,
        1,
        {"prefix": MANY_PREFIX, "keys": MANY_KEYS},
    ),
)
THREE_MEMBERS = (
    PUT_1,
    PUT_100,
    GET_100,
    KEEP_ALIVE,
    replace(PUT_100, name="Put at a follower, 100 callers", at_follower=True),
)
# TLS adds about the same to all small calls, so one case of each kind is enough.
ONE_MEMBER_WITH_TLS = (PUT_100, GET_100, LIST_4)
THREE_MEMBERS_WITH_TLS = (PUT_100, GET_100)


def fill_keys(
    endpoint: str, prefix: str = KEY_PREFIX, value_bytes: int = VALUE_BYTES, keys: int = KEYS
) -> None:
    """Write the keys that the cases read one by one."""
    amount = {"keys": keys, "batch": FILL_BATCH, "count": keys // FILL_BATCH}
    run_loadgen(endpoint, "batch", callers=4, connections=1, prefix=prefix, value=value_bytes, **amount)


def fill_keys_and_list(endpoint: str) -> None:
    """Also write the keys that the cases list."""
    fill_keys(endpoint)
    fill_keys(endpoint, LIST_PREFIX, LIST_VALUE_BYTES)


def fill_many_keys(endpoint: str) -> None:
    """Write two large prefixes, and delete one of them."""
    for name in (MANY_PREFIX, DELETED_PREFIX):
        fill_keys(endpoint, name, 16, MANY_KEYS)
    with etcd.Client(endpoint, timeout=60) as client:
        client.delete(etcd.prefix(DELETED_PREFIX))
