"""A new server for one measurement, and the requests that several rows need."""

import resource
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from benchmarks.tools import cpu_seconds
from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.pki import Authority
from tests.support.proxies import GrpcProxy
from tests.support.server import Server

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from google.protobuf.message import Message

    from tests.support.client import WatchStream
    from tests.support.programs import Kind

FLAGS = ("--unsafe-no-fsync", "--max-txn-ops=1000000", "--max-request-bytes=10000000", "--bcrypt-cost=4")
PREFIX = b"k/"
PREFIX_END = b"k0"
CALLERS = 16
FILL_KEYS = 1000
WAIT_SECONDS_MAX = 300.0
# A server counts as idle if it uses less than this share of a core during one interval.
IDLE_SHARE = 0.03
IDLE_INTERVAL_SECONDS = 0.25
IDLE_INTERVALS_MAX = 120


def key(number: int) -> bytes:
    return PREFIX + b"%08d" % number


def put(number: int, value: bytes = b"v", **fields: Any) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key(number), value=value, **fields))


def get(number: int, **fields: Any) -> pb.RequestOp:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key(number), **fields))


class Scene:
    """A running server with a client. `stack` closes what a row opens.

    Attributes:
        other_pids: returns the further servers whose CPU time counts.
    """

    def __init__(self, server: Server, authority: Authority, stack: ExitStack) -> None:
        self.server = server
        self.authority = authority
        self.stack = stack
        self.other_pids: Callable[[], list[int]] = list
        self.client = stack.enter_context(Client(server.endpoint))

    def call(self, request: Message) -> Any:
        return self.client.call(request, WAIT_SECONDS_MAX)

    def call_all(self, requests: Iterable[Message]) -> None:
        """Send requests concurrently, in any order."""
        with ThreadPoolExecutor(CALLERS) as pool:
            list(pool.map(self.call, requests))

    def fill(self, keys: int, value: bytes = b"v", **fields: Any) -> int:
        """Write the first `keys` keys, and return the revision."""
        for first in range(0, keys, FILL_KEYS):
            numbers = range(first, min(first + FILL_KEYS, keys))
            self.call(pb.TxnRequest(success=[put(number, value, **fields) for number in numbers]))
        return self.client.revision()

    def watch(self, watchers: int, **fields: Any) -> WatchStream:
        """Open one stream with watchers of the prefix, and wait until they are created."""
        stream = self.client.watch_stream()
        self.stack.callback(stream.close)
        for _ in range(watchers):
            stream.create(key=PREFIX, range_end=PREFIX_END, **fields)
        wait_for_responses(stream, watchers)
        return stream

    def start_proxy(self, *flags: str) -> Server:
        """Start the server's own gRPC proxy in front of it."""
        proxy = GrpcProxy(self.server.kind, self.server.directory / "proxy", [self.server.endpoint], flags)
        self.stack.enter_context(proxy)
        self.other_pids = lambda: [proxy.pid]
        return proxy

    def cpu_seconds(self) -> float:
        """Return the CPU time of the running servers, and of the servers and tools that have ended."""
        ended = resource.getrusage(resource.RUSAGE_CHILDREN)
        return ended.ru_utime + ended.ru_stime + sum(map(cpu_seconds, [self.server.pid, *self.other_pids()]))

    def cpu_ms(self, work: Callable[[], object]) -> float:
        """Return the CPU time for some requests, and for the background work that follows them."""
        self.wait_until_idle()
        before = self.cpu_seconds()
        work()
        self.wait_until_idle()
        return round(1000 * (self.cpu_seconds() - before), 1)

    def wait_until_idle(self) -> None:
        """Wait for background work, such as a flush, so that it counts for the requests that caused it."""
        for _ in range(IDLE_INTERVALS_MAX):
            before = self.cpu_seconds()
            time.sleep(IDLE_INTERVAL_SECONDS)
            if self.cpu_seconds() - before < IDLE_SHARE * IDLE_INTERVAL_SECONDS:
                return


def wait_for_responses(stream: WatchStream, count: int) -> None:
    if not stream.wait(lambda: len(stream.responses) >= count, WAIT_SECONDS_MAX):
        raise RuntimeError(f"{len(stream.responses)} of {count} watch responses: {stream.ended}")


def wait_for_events(stream: WatchStream, count: int) -> None:
    """Wait for `count` events, and discard their responses."""
    while count > 0:
        wait_for_responses(stream, 1)
        responses = stream.responses[:]
        del stream.responses[: len(responses)]
        count -= sum(len(response.events) for response in responses)


@contextmanager
def new_scene(kind: Kind, *flags: str, uses_tls: bool = False) -> Iterator[Scene]:
    """Start a server on an empty directory. With TLS it requires client certificates."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="etcdpy-bench-")))
        authority = Authority(directory / "pki")
        server = Server(kind, directory / "server", (*FLAGS, *flags))
        if uses_tls:
            trust = ("--client-cert-auth", f"--trusted-ca-file={authority.ca}")
            server.use_tls(*FLAGS, *flags, *authority.member().server_flags, *trust)
        yield Scene(stack.enter_context(server), authority, stack)
