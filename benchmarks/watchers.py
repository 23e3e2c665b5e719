"""Measures the delay of watch events, and what many watchers cost the clients of other keys.

    python -m benchmarks.watchers [--only TEXT] [--rounds 5] [--baseline OTHER/bin/etcdpy] [--save watchers]

Each load gets a new member, and values have 256 bytes. Times are in milliseconds from the start of a put, and
are medians of the rounds.

The grid uses Go's client. `50x10 many random` has 50 connections with 10 watches each:

    same, many    all watch the same key, or they are spread over up to 100 keys
    rare          a put 30 ms after all have received the previous one; `consecutive` does not wait
    random        puts at random moments, about 4,000 events and at most 1,000 puts a second
    full          ten callers put as fast as they can
    etcd-proxy    the watches go through etcd's gRPC proxy; with `own-proxy`, through that of the server

The loads `rate` have 100 to 5,000 watchers of one prefix on ten connections, while ten callers put as fast as
they can. Their figures are the events a second, and the server's CPU time for each in microseconds.

Three loads begin with `burst`:

    burst resume    20 clients resume 20,000 watches of keys or prefixes, from equal or different revisions:
                    the server's CPU time in seconds, and the slowest get of another client
    burst apart     `30x10` has 30 watches on a stream, and ten puts at once: the responses for 100 events
    burst quiet     the delay of a put to 1,000 watchers, after a full load and a quiet second

Two crowded loads watch one prefix. Meanwhile, other clients hand a lock over, and request a watch's progress:

    grpcio    100 watches on one stream of grpcio's asyncio client, with 100 puts a second
    go        1,000 watchers of Go's client on ten connections, while ten callers put as fast as they can

The loads `accounts` have 100,000 watches of different prefixes. `accounts 1000x100 many` has 1,000 streams
with 100 watches each, and 1,000 users; with `one`, all have the same user. The figures are the
slowest read of another client in these phases, and the watches that are left after the last:

    quiet     nothing happens, which shows the machine's own noise
    other     a role that no watcher has loses a permission
    all       all watchers lose their permission, and one of their keys is written

The exit code is 1 if a figure misses its limit. A median delay in the grid may be 1.1 times etcd's.
Its p99 may be 1.1 times etcd's plus 1 ms; with more than ten watches on a connection, --baseline takes the
place of etcd. A crowded load gets half of etcd's p99.
A rate must be 1.5 times etcd's, or equal to it with 5,000 watchers, for half of its CPU time. No figure of a
burst may exceed etcd's, and `apart` must be 100.
A change of accounts may delay a read by 50 ms, and must leave no watch.
"""

import asyncio
import sys
import tempfile
import time
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import product
from math import inf
from pathlib import Path
from statistics import median, quantiles
from typing import TYPE_CHECKING, Any

from etcdpy.client import AsyncClient, Client, prefix
from tests.support.programs import reference_kind
from tests.support.proxies import GrpcProxy
from tests.support.scrape import scrape
from tests.support.server import Server
from tests.support.waiting import eventually

from .cases import WATCH_PREFIX
from .side_by_side import compare, make_parser
from .tools import loadgen_result, loadgen_samples, run_loadgen, servers_cpu_seconds

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.support.programs import Kind

GRPCIO_WATCHES = 100
GRPCIO_PUTS = 500
KEYS_MAX = 100
FEW_WATCHES_MAX = 10
# With more watchers of one key, puts time out unless they wait for the events of the previous one.
FAN_OUT_MAX = 10_000
RANDOM_EVENTS_PER_S = 4000
FULL_LOAD_EVENTS = 300_000
# For each number of watchers: the puts, and the least multiple of etcd's rate.
RATE_LOADS = {100: (10_000, 1.5), 1000: (1750, 1.5), 5000: (600, 1.0)}
RESUMED_WATCHES = 20_000
# The watches on a stream and the simultaneous puts for which etcd sends a response for each revision.
APART_LOADS = ((30, 10), (3, 100), (1000, 2))
ACCOUNT_WATCHES = 100_000
# The streams and the users of each load.
ACCOUNT_LOADS = ((1, 1), (1000, 1), (1000, 1000), (ACCOUNT_WATCHES, 1000))
ACCOUNT_DELAY_MS_MAX = 50


def go_load(endpoint: str, **settings: int) -> dict[str, Any]:
    return loadgen_result(endpoint, "watch", callers=10, prefix=WATCH_PREFIX, **settings)


async def grpcio_load(endpoint: str) -> dict[str, Any]:
    """Watch with grpcio, while Go's client writes. A value begins with the time at which it was due."""
    delays_ms: list[float] = []

    async def read(watch: Any) -> None:
        for _ in range(GRPCIO_PUTS):
            event = await anext(watch)
            delays_ms.append((time.time_ns() - int.from_bytes(event.kv.value[:8])) / 1e6)

    async with AsyncClient(endpoint) as client:
        watches = [await client.watch(prefix(WATCH_PREFIX)) for _ in range(GRPCIO_WATCHES)]
        writer = asyncio.to_thread(go_load, endpoint, watchers=0, rate=100, count=GRPCIO_PUTS)
        load, *_ = await asyncio.gather(writer, *map(read, watches))
    return load | {"p50_ms": median(delays_ms), "p99_ms": quantiles(delays_ms, n=100)[-1]}


CROWDS = {
    "grpcio": lambda endpoint: asyncio.run(grpcio_load(endpoint)),
    "go": partial(go_load, watchers=1000, count=1750),
}


@dataclass(frozen=True)
class Shape:
    """The watchers of one row of the grid."""

    connections: int
    watches: int
    keys: int
    writes: str = "rare,random,full"
    proxy: str = ""

    @property
    def name(self) -> str:
        keys = "same" if self.keys == 1 else "many"
        return f"{self.connections}x{self.watches} {keys} {self.proxy}".strip()


def list_shapes() -> list[Shape]:
    grid = [
        Shape(connections, watches, min(keys, connections * watches))
        for connections in (1, 50, 1000)
        for watches in (1, 10, 100)
        for keys in (1, KEYS_MAX)
        if connections * watches // keys <= FAN_OUT_MAX
    ]
    others = [
        Shape(1000, 100, 1, "rare"),
        Shape(10, 1, 1, "steady"),
        Shape(200, 1, 1, "random"),
        Shape(500, 1, 1, "random"),
        Shape(1000, 1, 1, "consecutive"),
        Shape(100, 1, KEYS_MAX, proxy="etcd-proxy"),
        Shape(100, 1, KEYS_MAX, proxy="own-proxy"),
    ]
    return [*dict.fromkeys(grid), *others]


def measure_shape(shape: Shape, server: Server) -> dict[str, float]:
    fan_out = shape.connections * shape.watches // shape.keys
    if shape.writes == "steady":
        loads = {"steady": go_load(server.endpoint, watchers=fan_out, rate=1000, count=1500)}
    else:
        with ExitStack() as stack:
            watched = server
            if shape.proxy:
                kind = server.kind if shape.proxy == "own-proxy" else reference_kind()
                proxy = GrpcProxy(kind, server.directory / "proxy", [server.endpoint])
                watched = stack.enter_context(proxy)
            rate = min(max(RANDOM_EVENTS_PER_S / fan_out, 4), 1000)
            loads = loadgen_result(
                watched.endpoint,
                "watch-grid",
                connections=shape.connections,
                watchers=shape.watches,
                keys=shape.keys,
                writes=shape.writes,
                seconds=max(1, 12 / rate),
                rate=rate,
                callers=10,
                count=min(max(FULL_LOAD_EVENTS // fan_out, 10), 5000),
                **{"write-to": server.endpoint},
            )["kinds"]
    return {
        f"{shape.name} {writes} {figure}": load[f"{figure}_ms"]
        for writes, load in loads.items()
        for figure in ("p50", "p99")
    }


def measure_rate(watchers: int, server: Server) -> dict[str, float]:
    load = go_load(server.endpoint, watchers=watchers, count=RATE_LOADS[watchers][0], servers=server.pid)
    cpu_s = servers_cpu_seconds([server.pid]) - load["server_cpu_start_s"]
    figures = {"events": load["rate"], "cpu": cpu_s / load["count"] * 1e6, "p50": load["p50_ms"]}
    return {f"rate {watchers} {figure}": value for figure, value in figures.items()}


def measure_resuming(server: Server) -> dict[str, float]:
    for _ in range(2):
        run_loadgen(server.endpoint, "put", count=RESUMED_WATCHES, keys=RESUMED_WATCHES)
    figures = {}
    for kind in map(" ".join, product(("keys", "prefixes"), ("equal", "different"))):
        with loadgen_samples(server.endpoint, "probe-reads") as samples:
            settings = {"resume": kind, "connections": 20, "servers": server.pid}
            load = loadgen_result(server.endpoint, "watch-resume", **settings)
            time.sleep(0.3)  # the probe reports each quarter of a second
        began_ns = load["began_ns"]
        during = [sample for sample in samples if 0 <= sample.began_ns - began_ns < load["seconds"] * 1e9]
        figures[f"burst resume {kind} cpu"] = load["server_cpu_s"]
        figures[f"burst resume {kind} get"] = max(sample.took_ms for sample in during)
        eventually(lambda: not scrape(server.endpoint).value("etcd_debugging_mvcc_watcher_total"))
    return figures


def measure_apart(server: Server) -> dict[str, float]:
    figures = {}
    for watches, puts in APART_LOADS:
        settings = {"connections": 1, "watchers": watches, "keys": 1, "callers": puts}
        load = loadgen_result(server.endpoint, "watch-grid", writes="burst", **settings)["kinds"]["burst"]
        figures[f"burst apart {watches}x{puts} responses"] = 100 * load["calls"] / load["count"]
    return figures


def measure_quiet(server: Server) -> dict[str, float]:
    settings = {"connections": 10, "watchers": 100, "keys": 1, "callers": 10, "count": 300}
    load = loadgen_result(server.endpoint, "watch-grid", writes="full,quiet", **settings)["kinds"]["quiet"]
    return {f"burst quiet {figure}": load[f"{figure}_ms"] for figure in ("p50", "p99")}


BURSTS = {"burst resume": measure_resuming, "burst apart": measure_apart, "burst quiet": measure_quiet}


def measure_crowd(name: str, server: Server) -> dict[str, float]:
    with loadgen_samples(server.endpoint, "probe-watches") as samples:
        load = CROWDS[name](server.endpoint)
    figures = {"p50": load["p50_ms"], "p99": load["p99_ms"], "duration": load["seconds"] * 1000}
    during = [sample for sample in samples if 0 <= sample.began_ns - load["began_ns"] < load["seconds"] * 1e9]
    for probe in ("lock", "progress"):
        waits_ms = [sample.took_ms for sample in during if sample.kind == probe]
        figures[f"{probe} p50"] = median(waits_ms)
        figures[f"{probe} max"] = max(waits_ms)
    return {f"{name} {figure}": value for figure, value in figures.items()}


def name_accounts(streams: int, users: int) -> str:
    return f"accounts {streams}x{ACCOUNT_WATCHES // streams} {'one' if users == 1 else 'many'}"


def add_accounts(endpoint: str, users: int) -> None:
    with Client(endpoint) as client:
        for role in ("watchers", "others"):
            client.role_add(role)
            client.role_grant_permission(role, "read", prefix(WATCH_PREFIX))
        for name, role in [("root", "root"), *((f"user{number}", "watchers") for number in range(users))]:
            client.user_add(name, "pw")
            client.user_grant_role(name, role)
        client.auth_enable()


def measure_accounts(streams: int, users: int, server: Server) -> dict[str, float]:
    add_accounts(server.endpoint, users)
    load = {"count": streams, "watchers": ACCOUNT_WATCHES // streams, "connections": min(streams, 100)}
    periods = {}
    with (
        Client(server.endpoint, user="root", password="pw") as root,
        loadgen_samples(server.endpoint, "hold-watches", callers=users, prefix=WATCH_PREFIX, **load),
        loadgen_samples(server.endpoint, "probe-reads", user="root:pw") as samples,
    ):
        for phase, role in (("quiet", ""), ("other", "others"), ("all", "watchers")):
            began_ns = time.time_ns()
            if role:
                root.role_revoke_permission(role, prefix(WATCH_PREFIX))
                root.put(f"{WATCH_PREFIX}0/key", phase)
            time.sleep(6 + streams / 10_000)  # ending a stream takes longer than ending a watch
            periods[phase] = range(began_ns, time.time_ns())
        left = scrape(server.endpoint).value("etcd_debugging_mvcc_watcher_total")
    figures = {
        phase: max(sample.took_ms for sample in samples if sample.began_ns in period)
        for phase, period in periods.items()
    }
    name = name_accounts(streams, users)
    return {f"{name} {figure}": value for figure, value in (figures | {"left": left}).items()}


def on_new_member(measure: Callable[[Server], dict[str, float]], kind: Kind) -> dict[str, float]:
    with (
        tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as directory,
        Server(kind, Path(directory), ("--bcrypt-cost=4",)) as server,
    ):
        return measure(server)


def is_within_limit(figure: str, row: dict[str, float]) -> bool:
    load, *details, kind = figure.split()
    ours = row["etcdpy"]
    if load == "accounts":
        return ours <= {"quiet": inf, "left": 0}.get(kind, ACCOUNT_DELAY_MS_MAX)
    if load == "burst":
        return ours == 100 if kind == "responses" else ours <= row["etcd"]
    if kind == "events":
        return ours >= RATE_LOADS[int(details[0])][1] * row["etcd"]
    if kind == "cpu":
        return ours <= 0.5 * row["etcd"]
    if load in ("rate", *CROWDS):
        return kind != "p99" or ours <= row["etcd"] / 2
    if kind == "p50":
        return ours <= 1.1 * row["etcd"]
    has_few_watches = int(load.partition("x")[2]) <= FEW_WATCHES_MAX
    return ours <= 1.1 * row.get("etcd" if has_few_watches else "baseline", inf) + 1


def main() -> int:
    parser = make_parser(__doc__)
    parser.add_argument("--only", action="append", metavar="TEXT", help="run the loads whose names begin so")
    options = parser.parse_args()
    loads = [(shape.name, partial(measure_shape, shape)) for shape in list_shapes()]
    loads += [(f"rate {watchers}", partial(measure_rate, watchers)) for watchers in RATE_LOADS]
    loads += BURSTS.items()
    loads += [(name, partial(measure_crowd, name)) for name in CROWDS]
    loads += [(name_accounts(*load), partial(measure_accounts, *load)) for load in ACCOUNT_LOADS]
    chosen = [measure for name, measure in loads if name.startswith(tuple(options.only or [""]))]
    if not chosen:
        parser.error("no load has such a name")
    medians = compare(options, *(partial(on_new_member, measure) for measure in chosen))
    missed = [figure for figure, row in medians.items() if not is_within_limit(figure, row)]
    print("Limits missed:", ", ".join(missed) or "none")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
