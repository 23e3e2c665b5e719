"""Metrics of gRPC calls, with the names and labels of go-grpc-prometheus.

There is one set of counters per method and client version. The call's `Route` caches it, so counting takes
only a few additions. Some numbers are derived instead of counted. A unary RPC always has one request and one
response. The number of stream messages is derived from the number of pieces in each batch: every message
consists of a length prefix and at least one part.

As in etcd, RPCs that the router rejects are counted, but RPCs that fail before they reach the router are not.

Unlike in etcd, a rejected server-streaming request counts as received. Excluding it would slow down all RPCs.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.errors import GO_NAMES, Code
from etcdpy.api.rpc.grpc.message_reader import PREFIX_BYTES
from etcdpy.foundation.metrics import Family, Histogram, labels

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.router import Method

# Limit on distinct client version labels. Real clients use a few dozen versions, but any text can be sent.
VERSIONS_MAX: Final = 64
VERSION_LENGTH_MAX: Final = 128
UNKNOWN_VERSION: Final = "unknown"
OTHER_VERSION: Final = "other"

# The default histogram buckets of Prometheus's Go client.
HANDLING_BOUNDS: Final[tuple[float, ...]] = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)

# The metrics of these services appear on first use. Other services have metrics from startup.
_ON_DEMAND: Final[tuple[str, ...]] = ("v3lockpb.", "v3electionpb.", "etcdpy.")

_STARTED: Final = "Total number of RPCs started on the server."
_HANDLED: Final = "Total number of RPCs completed on the server, regardless of success or failure."
_RECEIVED: Final = "Total number of RPC stream messages received on the server."
_SENT: Final = "Total number of gRPC stream messages sent by the server."
_HANDLING: Final = (
    "Histogram of response latency (seconds) of gRPC that had been application-level handled by the server."
)
_CLIENT_REQUESTS: Final = "The total number of client requests per client version."
_CLIENT_RECEIVED: Final = "The total number of bytes received from grpc clients."
_CLIENT_SENT: Final = "The total number of bytes sent to grpc clients."


class SlowCallWarning:
    """A threshold for slow RPCs, and the callback that receives each slow one and its duration."""

    def __init__(self, threshold_s: float, warn: Callable[[Call, float], None]) -> None:
        self.threshold_s = threshold_s
        self.warn = warn


class CallCounts:
    """Counters for one method and client version, updated by the transports and the router."""

    def __init__(self, slow: SlowCallWarning | None = None) -> None:
        self.slow = slow
        self.started = 0
        self.refused = 0
        """RPCs that the router rejected early. `etcd_server_client_requests_total` excludes them."""
        self.replied = 0
        """Successful calls."""
        self.reply_bytes = 0
        self.failed = [0] * len(Code)
        self.received = 0
        """Messages received on request streams. The end of each stream also counts as one."""
        self.received_bytes = 0
        self.batch_pieces = 0
        self.batch_bytes = 0
        self.extra_pieces = 0
        self.handling: Histogram | None = None

    def ended(self, call: Call, seconds: float) -> None:
        """Record the duration of a call that has ended."""
        if self.slow is not None and seconds > self.slow.threshold_s:
            self.slow.warn(call, seconds)
        call.request = b""
        call.response = None
        if self.handling is None:
            self.handling = Histogram(HANDLING_BOUNDS)
        self.handling.observe(seconds)

    def sent(self, size: int) -> None:
        """Count one message sent on a stream."""
        self.batch_pieces += 2
        self.batch_bytes += size + PREFIX_BYTES

    @property
    def messages_sent(self) -> int:
        """The number of messages sent on streams."""
        return (self.batch_pieces - self.extra_pieces) // 2

    @property
    def sent_bytes(self) -> int:
        """Bytes of all response messages, without their length prefixes."""
        return self.reply_bytes + self.batch_bytes - PREFIX_BYTES * self.messages_sent

    def add(self, other: CallCounts) -> None:
        """Add the values of `other` to these counters."""
        self.started += other.started
        self.refused += other.refused
        self.replied += other.replied
        self.reply_bytes += other.reply_bytes
        self.failed = [mine + theirs for mine, theirs in zip(self.failed, other.failed, strict=True)]
        self.received += other.received
        self.received_bytes += other.received_bytes
        self.batch_pieces += other.batch_pieces
        self.batch_bytes += other.batch_bytes
        self.extra_pieces += other.extra_pieces
        if other.handling is not None:
            mine = self.handling or Histogram(HANDLING_BOUNDS)
            pairs = zip(mine.counts, other.handling.counts, strict=True)
            mine.counts = [before + more for before, more in pairs]
            mine.sum += other.handling.sum
            self.handling = mine


# Placeholder counters for RPCs that have not started. They are never exported.
UNCOUNTED: Final = CallCounts()


class CallMetrics:
    """The counters of all methods."""

    def __init__(self, methods: Iterable[Method]) -> None:
        self._by_method: dict[str, dict[str, CallCounts]] = {method.path: {} for method in methods}
        self._methods = {method.path: method for method in methods}
        self._versions: set[str] = set()
        self._slow: dict[str, SlowCallWarning] = {}

    def set_slow_call_warning(self, threshold_s: float, warn: Callable[[Call, float], None]) -> None:
        """Call `warn(call, seconds)` for each unary RPC slower than the threshold. Needs `Router.clock`."""
        for path, method in self._methods.items():
            if method.kind.has_one_response:
                slow = SlowCallWarning(threshold_s, warn)
                self._slow[path] = slow
                for counts in self._by_method[path].values():
                    counts.slow = slow

    def counts(self, method: Method | None, version: str | None) -> CallCounts:
        """Return the counters for a method and a client version."""
        if method is None:
            return UNCOUNTED
        version = version or UNKNOWN_VERSION
        if version not in self._versions:
            if len(self._versions) >= VERSIONS_MAX or len(version) > VERSION_LENGTH_MAX:
                version = OTHER_VERSION
            self._versions.add(version)
        by_version = self._by_method[method.path]
        found = by_version.get(version)
        if found is None:
            found = CallCounts(self._slow.get(method.path))
            by_version[version] = found
        return found

    def families(self, *, extensive: bool) -> Iterator[Family]:
        """Yield the metrics for Prometheus. `extensive` adds the latency histograms."""
        totals = {path: _total(counts.values()) for path, counts in self._by_method.items()}
        yield from self._client_families(totals)
        started = Family("grpc_server_started_total", "counter", _STARTED)
        handled = Family("grpc_server_handled_total", "counter", _HANDLED)
        received = Family("grpc_server_msg_received_total", "counter", _RECEIVED)
        sent = Family("grpc_server_msg_sent_total", "counter", _SENT)
        handling = Family("grpc_server_handling_seconds", "histogram", _HANDLING)
        for path, total in totals.items():
            method = self._methods[path]
            service, _, name = path[1:].rpartition("/")
            is_on_demand = service.startswith(_ON_DEMAND)
            if is_on_demand and not total.started:
                continue
            is_unary = method.kind.has_one_response
            labelled = labels(grpc_method=name, grpc_service=service, grpc_type=method.kind.label)
            started.add(total.started, labelled)
            received.add(total.started if method.kind.has_one_request else total.received, labelled)
            # A failed unary RPC also counts as a sent message.
            sent.add(total.replied + sum(total.failed) if is_unary else total.messages_sent, labelled)
            for code, go_name in GO_NAMES.items():
                count = total.replied if code is Code.OK else total.failed[code]
                if count or not is_on_demand:
                    handled.add(count, f'grpc_code="{go_name}",{labelled}')
            if extensive:
                handling.add_histogram(total.handling or Histogram(HANDLING_BOUNDS), labelled)
        yield from (started, handled, received, sent, handling)

    def _client_families(self, totals: dict[str, CallCounts]) -> Iterator[Family]:
        requests: dict[tuple[str, str], int] = {}
        for path, by_version in self._by_method.items():
            kind = "unary" if self._methods[path].kind.has_one_response else "stream"
            for version, counts in by_version.items():
                requests[kind, version] = requests.get((kind, version), 0) + counts.started - counts.refused
        family = Family("etcd_server_client_requests_total", "counter", _CLIENT_REQUESTS)
        for (kind, version), count in sorted(requests.items()):
            if count:
                family.add(count, labels(client_api_version=version, type=kind))
        yield family
        received = sum(total.received_bytes for total in totals.values())
        sent = sum(total.sent_bytes for total in totals.values())
        prefix = "etcd_network_client_grpc_"
        yield Family.single(prefix + "received_bytes_total", "counter", _CLIENT_RECEIVED, received)
        yield Family.single(prefix + "sent_bytes_total", "counter", _CLIENT_SENT, sent)


def _total(parts: Iterable[CallCounts]) -> CallCounts:
    total = CallCounts()
    for part in parts:
        total.add(part)
    return total
