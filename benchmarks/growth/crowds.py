"""Many clients that send their requests at the same moment: over gRPC, the JSON gateway or the gRPC proxy."""

import http.client
import os
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from typing import Any, NamedTuple

import grpc
from google.protobuf.json_format import MessageToJson
lazy from google.protobuf.message import Message

from etcdpy.client import rpcs
from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import OPTIONS

from .scene import WAIT_SECONDS_MAX, Scene

ROUTES = ("grpc", "gateway", "proxy")
# gRPC clients share this many connections. At the gateway, each request has its own.
CLIENTS = 20
GATEWAY_PATHS = {
    rpcs.WATCH: "/v3/watch",
    rpcs.LEASE_KEEP_ALIVE: "/v3/lease/keepalive",
    rpcs.AUTHENTICATE: "/v3/auth/authenticate",
}
# A paused server opens no flow-control window, so more requests may have to wait until it runs again.
SENDING_SECONDS_MAX = 2.0


class Replies(NamedTuple):
    """What one stream or connection receives for its `requests`: the number of events in each response."""

    requests: int
    events: Iterator[int]


class Crowd:
    """Sends requests to an endpoint. If it has the endpoint's `pid`, they all arrive at once."""

    def __init__(self, scene: Scene, endpoint: str, pid: int = 0, *, uses_gateway: bool = False) -> None:
        self._stack = scene.stack
        self._endpoint = endpoint
        self._pid = pid
        self._uses_gateway = uses_gateway
        self._replies: list[Replies] = []
        self._channels = [] if uses_gateway else [self._connect() for _ in range(CLIENTS)]

    def send(self, rpc: Any, requests: Sequence[Message]) -> None:
        """Send the requests of one method. Their streams stay open."""
        with _paused(self._pid):
            if self._uses_gateway:
                self._replies = [self._post(GATEWAY_PATHS[rpc], request) for request in requests]
            else:
                send = self._call if isinstance(rpc, rpcs.UnaryRpc) else self._stream
                self._replies = [
                    send(channel, rpc, requests[number::CLIENTS])
                    for number, channel in enumerate(self._channels)
                ]

    def wait_for_responses(self) -> None:
        """Wait for one response to each request."""
        self._receive(1, lambda _: 1)

    def wait_for_events(self, each: int) -> None:
        """Wait until each watch has had this many events."""
        self._receive(each, lambda events: events)

    def _receive(self, each: int, weigh: Callable[[int], int]) -> None:
        def receive(replies: Replies) -> None:
            missing = each * replies.requests
            while missing > 0:
                missing -= weigh(next(replies.events))

        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(receive, self._replies))

    def _connect(self) -> grpc.Channel:
        channel = self._stack.enter_context(grpc.insecure_channel(self._endpoint, OPTIONS))
        with suppress(grpc.RpcError):  # a refusal for a missing login has connected it too
            channel.unary_unary(rpcs.STATUS.path)(b"", WAIT_SECONDS_MAX, wait_for_ready=True)
        return channel

    def _call(self, channel: grpc.Channel, rpc: Any, requests: Sequence[Message]) -> Replies:
        method = channel.unary_unary(rpc.path, rpc.request.SerializeToString, rpc.response.FromString)
        calls = [method.future(request, WAIT_SECONDS_MAX) for request in requests]
        return Replies(len(requests), (_count_events(call.result()) for call in calls))

    def _stream(self, channel: grpc.Channel, rpc: Any, requests: Sequence[Message]) -> Replies:
        is_sent = threading.Event()
        is_over = threading.Event()
        self._stack.callback(is_over.set)

        def outgoing() -> Iterator[Message]:
            yield from requests
            is_sent.set()
            is_over.wait()

        method = channel.stream_stream(rpc.path, rpc.request.SerializeToString, rpc.response.FromString)
        call = method(outgoing(), WAIT_SECONDS_MAX)
        is_sent.wait(SENDING_SECONDS_MAX)
        return Replies(len(requests), map(_count_events, call))

    def _post(self, path: str, request: Message) -> Replies:
        connection = http.client.HTTPConnection(self._endpoint, timeout=WAIT_SECONDS_MAX)
        self._stack.enter_context(closing(connection)).request(
            "POST", path, MessageToJson(request, indent=None)
        )

        def events() -> Iterator[int]:
            response = connection.getresponse()
            for line in response:
                if response.status != http.client.OK or b'"error"' in line or b'"canceled"' in line:
                    raise RuntimeError(f"unexpected response: {line!r}")
                yield line.count(b'"kv"')

        return Replies(1, events())


def crowd_on(route: str, scene: Scene) -> Crowd:
    """Return clients of the scene's server. For the route `proxy`, start one in front of it."""
    front = scene.start_proxy() if route == "proxy" else scene.server
    return Crowd(scene, front.endpoint, front.pid, uses_gateway=route == "gateway")


def watch_request(**fields: Any) -> pb.WatchRequest:
    return pb.WatchRequest(create_request=pb.WatchCreateRequest(**fields))


def _count_events(response: Any) -> int:
    is_lost_lease = isinstance(response, pb.LeaseKeepAliveResponse) and response.TTL <= 0
    if is_lost_lease or getattr(response, "canceled", False):
        raise RuntimeError(f"unexpected response: {response}")
    return len(getattr(response, "events", ()))


@contextmanager
def _paused(pid: int) -> Iterator[None]:
    """Stop a process during the block. These clients are too slow to outrun a server otherwise."""
    if pid:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        if pid:
            os.kill(pid, signal.SIGCONT)
