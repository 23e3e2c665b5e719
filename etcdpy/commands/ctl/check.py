"""The commands `check perf` and `check datascale`, which run load tests against a cluster.

The workloads, thresholds and messages match etcdctl's. etcdctl's progress bars are not implemented.
"""

import random
import statistics
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError
from etcdpy.client.keys import prefix_end
from etcdpy.client.settings import Endpoint, Settings
from etcdpy.commands.commandline.go_text import quote
from etcdpy.commands.ctl.client import CommandClient, go_error_text, open_client
from etcdpy.commands.ctl.printer import write
from etcdpy.foundation.escaping import printable
from etcdpy.operations.doctor.sockets import Dialer
from etcdpy.operations.invocation.errors import EXIT_BAD_FEATURE, EXIT_ERROR, EXIT_INVALID_INPUT, CommandError
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.operations.invocation.options import Options

LOAD_NAMES: Final = {"s": "s", "small": "s", "m": "m", "medium": "m", "l": "l", "large": "l"} | {
    "xl": "xl",
    "xLarge": "xl",
}
PERF_SECONDS: Final = 60
# Puts per second and number of concurrent clients.
PERF_LOADS: Final = {"s": (150, 50), "m": (1000, 200), "l": (8000, 500), "xl": (15000, 1000)}
# Total number of puts and number of concurrent clients.
SCALE_LOADS: Final = {"s": (10_000, 50), "m": (100_000, 200), "l": (1_000_000, 500), "xl": (3_000_000, 1000)}
SCALE_PAIR_BYTES: Final = 1024
# `check perf` fails unless the throughput exceeds this fraction of the requested rate.
THROUGHPUT_MIN: Final = 0.9
SLOWEST_SECONDS_MAX: Final = 0.5
DEVIATION_SECONDS_MAX: Final = 0.1
CLEANUP_TIMEOUT_SECONDS: Final = 30.0
# Maximum number of connections; the concurrent clients share them.
CONNECTIONS_MAX: Final = 16
MEMORY_METRIC: Final = "process_resident_memory_bytes"


class LoadTest:
    """Concurrent clients that put random keys under a prefix."""

    def __init__(self, client: CommandClient, prefix: str, clients: int, sizes: tuple[int, int]) -> None:
        self._client = client
        self._prefix = prefix.encode("utf-8", "surrogateescape")
        self._clients = clients
        self._key_bytes, value_bytes = sizes
        self._value = bytes(value_bytes)
        self._rng = random.Random()
        count = min(clients, CONNECTIONS_MAX)
        endpoints = client.settings.endpoints
        # Each `CommandClient` uses a single connection, so create several to spread the load.
        self._connections = [
            client.for_endpoint(endpoints[number % len(endpoints)]) for number in range(count)
        ]
        # Latencies and errors of the puts. All threads append to these lists.
        self.seconds: list[float] = []
        self.errors: list[str] = []
        self.duration_s = 0.0

    def check_prefix_is_unused(self, quotation_mark: str) -> None:
        """Raise CommandError if any key has the test's prefix.

        The error suggests a command, enclosed in `quotation_mark`. etcdctl quotes it differently in `check
        perf` and `check datascale`.
        """
        end = prefix_end(self._prefix)
        response = self._client.call(
            rpcs.RANGE, pb.RangeRequest(key=self._prefix, range_end=end, limit=1), timeout=PERF_SECONDS
        )
        if response.kvs:
            prefix = self._prefix.decode("utf-8", "surrogateescape")
            hint = f"Delete with {quotation_mark}etcdctl del --prefix {prefix}{quotation_mark} first"
            raise CommandError(f"prefix {quote(prefix)} has keys. {hint}", EXIT_INVALID_INPUT)

    def run(self, start_times: Iterator[float]) -> None:
        """Start a put at each of `start_times` (seconds from now). If all clients are busy, the put waits."""
        started = time.monotonic()
        with ThreadPoolExecutor(self._clients) as threads:
            for number, start_time in enumerate(start_times):
                wait_s = started + start_time - time.monotonic()
                if wait_s > 0:
                    time.sleep(wait_s)
                threads.submit(self._put, self._connections[number % len(self._connections)])
        self.duration_s = time.monotonic() - started

    def _put(self, connection: CommandClient) -> None:
        key = self._prefix + self._rng.randbytes(8) + bytes(self._key_bytes - 8)
        started = time.monotonic()
        try:
            connection.try_call(rpcs.PUT, pb.PutRequest(key=key, value=self._value), no_timeout=True)
        except EtcdError as error:
            self.errors.append(go_error_text(error))
        else:
            self.seconds.append(time.monotonic() - started)

    def clean_up(self, options: Options) -> None:
        """Delete the test's keys, then compact and defragment if the flags request it."""
        request = pb.DeleteRangeRequest(key=self._prefix, range_end=prefix_end(self._prefix))
        response = self._client.call(rpcs.DELETE_RANGE, request, timeout=CLEANUP_TIMEOUT_SECONDS)
        if options.is_set("auto-compact"):
            revision = response.header.revision
            write(f"Compacting with revision {revision}\n")
            compaction = pb.CompactionRequest(revision=revision, physical=True)
            self._client.call(rpcs.COMPACT, compaction, timeout=CLEANUP_TIMEOUT_SECONDS)
            write(f"Compacted with revision {revision}\n")
        if options.is_set("auto-defrag"):
            for endpoint in self._client.settings.endpoints:
                write(f"Defragmenting {quote(endpoint)}\n")
                defragment = pb.DefragmentRequest()
                self._client.call(
                    rpcs.DEFRAGMENT, defragment, timeout=CLEANUP_TIMEOUT_SECONDS, endpoint=endpoint
                )
                write(f"Defragmented {quote(endpoint)}\n")

    def report_errors(self) -> bool:
        """Print the errors. Return whether there were any."""
        errors = self.errors
        if errors:
            write("FAIL: too many errors\n")
            for text in sorted(set(errors)):
                write(f"FAIL: ERROR({text}) -> {errors.count(text)}\n")
        return bool(errors)


def _parse_load(options: Options) -> str:
    name = options.text("load")
    if name not in LOAD_NAMES:
        raise CommandError(f"unknown load option {name}", EXIT_BAD_FEATURE)
    return LOAD_NAMES[name]


def perf(arguments: Sequence[str], options: Options) -> None:
    """Put keys at a fixed rate for a minute. Fail if throughput is too low or latency is too high."""
    rate, clients = PERF_LOADS[_parse_load(options)]
    test = LoadTest(open_client(options), options.text("prefix"), clients, (256, 1024))
    test.check_prefix_is_unused("'")
    test.run(number / rate for number in range(rate * PERF_SECONDS))
    test.clean_up(options)
    has_passed = not test.report_errors()
    times = test.seconds or [float("inf")]
    put_rate = len(test.seconds) / test.duration_s
    if put_rate / rate <= THROUGHPUT_MIN:
        write(f"FAIL: Throughput too low: {int(put_rate) + 1} writes/s\n")
        has_passed = False
    else:
        write(f"PASS: Throughput is {int(put_rate) + 1} writes/s\n")
    slowest = max(times)
    deviation = statistics.pstdev(times) if len(times) > 1 else 0.0
    if slowest > SLOWEST_SECONDS_MAX:
        write(f"Slowest request took too long: {slowest:f}s\n")
    else:
        write(f"PASS: Slowest request took {slowest:f}s\n")
    if deviation > DEVIATION_SECONDS_MAX:
        write(f"Stddev too high: {deviation:f}s\n")
    else:
        write(f"PASS: Stddev is {deviation:f}s\n")
    has_passed = has_passed and slowest <= SLOWEST_SECONDS_MAX and deviation <= DEVIATION_SECONDS_MAX
    write("PASS\n" if has_passed else "FAIL\n")
    if not has_passed:
        raise CommandError("", EXIT_ERROR)


def datascale(arguments: Sequence[str], options: Options) -> None:
    """Write keys as fast as possible, and print how much memory the server uses for them."""
    count, clients = SCALE_LOADS[_parse_load(options)]
    client = open_client(options)
    half = SCALE_PAIR_BYTES // 2
    test = LoadTest(client, options.text("prefix"), clients, (half, half))
    test.check_prefix_is_unused("")
    before = _read_memory_bytes(client.settings, "before")
    work = f"{count} key-value pairs, {SCALE_PAIR_BYTES} bytes per key-value, {clients} concurrent clients"
    write(f"Start data scale check for work load [{work}].\n")
    test.run(0.0 for _ in range(count))
    after = _read_memory_bytes(client.settings, "after")
    test.clean_up(options)
    if test.report_errors():
        raise CommandError("", EXIT_ERROR)
    used = (after - before) / (1 << 20)
    write(f"PASS: Approximate system memory used : {used:.2f} MB.\n")


def _read_memory_bytes(settings: Settings, when: str) -> float:
    """Return the first endpoint's resident memory, as reported in its metrics. Raises CommandError."""
    dialer = Dialer.like_client(settings, Endpoint.parse(settings.endpoints[0]), CLEANUP_TIMEOUT_SECONDS)
    text = ""
    try:
        text = dialer.get("/metrics", CLEANUP_TIMEOUT_SECONDS).text
    except OSError as error:
        write(f"fetch error: {printable(str(error))}\n")
    for line in text.splitlines():
        if line.startswith(MEMORY_METRIC):
            return float(line.removeprefix(MEMORY_METRIC))
    if text:
        write(f"could not find: {MEMORY_METRIC}\n")
    write(f"FAIL: Could not read {MEMORY_METRIC} {when} the put operations.\n")
    raise CommandError("", EXIT_ERROR)
