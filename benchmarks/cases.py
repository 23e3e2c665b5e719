"""The cases of `benchmarks.figures`: the calls and their concurrency."""

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from .tools import Load, run_loadgen

if TYPE_CHECKING:
    from collections.abc import Sequence

KEYS, VALUE_BYTES, LIST_VALUE_BYTES = 10_000, 256, 1_024
KEY_PREFIX, LIST_PREFIX, WATCH_PREFIX = "/bench/keys/", "/bench/list/", "/bench/watch/"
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


PUT_1 = Case("Put, 1 caller", "put", 1, 1)
PUT_100 = Case("Put, 100 callers", "put")
GET_100 = Case("Range one key, linearizable, 100 callers", "get")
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
    Case("Txn (compare, put), 100 callers", "txn"),
    LIST_4,
    WatchCase(
        "Watch events, 1,000 watchers", flags={"prefix": WATCH_PREFIX}, watchers=1_000, puts_per_second=350
    ),
    KEEP_ALIVE,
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


def fill_keys(endpoint: str, prefix: str = KEY_PREFIX, value_bytes: int = VALUE_BYTES) -> None:
    """Write the keys that the cases read one by one."""
    amount = {"keys": KEYS, "batch": FILL_BATCH, "count": KEYS // FILL_BATCH}
    run_loadgen(endpoint, "batch", callers=4, connections=1, prefix=prefix, value=value_bytes, **amount)


def fill_keys_and_list(endpoint: str) -> None:
    """Also write the keys that the cases list."""
    fill_keys(endpoint)
    fill_keys(endpoint, LIST_PREFIX, LIST_VALUE_BYTES)
