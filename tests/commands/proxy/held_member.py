"""A member whose answers a test can hold back, to see what the proxy sends without waiting for them."""

import contextlib
import queue

import grpc

from etcdpy.client import rpcs
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.ports import free_ports
from tests.support.client import OPTIONS, Client
from tests.support.proxies import GrpcProxy
from tests.support.relay import Relay
from tests.support.scrape import fetch, parse, scrape
from tests.support.server import Server

WAIT_S = 60
NO_CONNECTION = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED")


class HeldMember:
    """A member behind a proxy. `direct` and `through` are clients of the two. A context manager."""

    def __init__(self, member_kind, proxy_kind, directory):
        self.server = Server(member_kind, directory / "server", ("--bcrypt-cost=4", "--unsafe-no-fsync"))
        self.relay = Relay(free_ports(1)[0], self.server.client_port)
        self.proxy = GrpcProxy(proxy_kind, directory / "proxy", [f"127.0.0.1:{self.relay.port}"])

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            for one in (self.server, self.relay, self.proxy):
                stack.enter_context(one)
            self.direct = stack.enter_context(Client(self.server.endpoint))
            self.through = stack.enter_context(Client(self.proxy.endpoint))
            self._channel = stack.enter_context(grpc.insecure_channel(self.proxy.endpoint, OPTIONS))
            self.through.revision()  # connects the proxy
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    @contextlib.contextmanager
    def holding(self):
        """Keep all of the member's answers from the proxy until the block ends."""
        self.relay.hold_responses(True)
        yield
        self.relay.hold_responses(False)

    def disconnect(self):
        """End the proxy's connections, drop the held answers, and let the proxy connect again."""
        self.relay.delay_s = lambda _: None
        self.relay.end_refused()
        assert self.through.outcome(pb.AlarmRequest(), timeout=0.2).code in NO_CONNECTION
        self.relay.hold_responses(False)
        self.relay.delay_s = lambda _: 0

    def received(self, method):
        """Return the number of requests that the member has received for a gRPC method."""
        return self.count("grpc_server_msg_received_total", method)

    def count(self, metric, method):
        """Return the sum of one of the member's gRPC metrics for a method."""
        samples = scrape(self.server.endpoint).all_of(metric)
        return sum(value for labels, value in samples.items() if ("grpc_method", method) in labels)

    def proxy_metric(self, metric, label):
        """Return the sum of the proxy's samples of a metric that have a label with this value."""
        samples = parse(fetch(self.proxy.endpoint, "/proxy/metrics").text).all_of(metric)
        return sum(value for labels, value in samples.items() if label in dict(labels).values())

    def watchers(self):
        return scrape(self.server.endpoint).value("etcd_debugging_mvcc_watcher_total")

    def start(self, rpc, request):
        """Send a request through the proxy. Return a future, or for a stream an iterator."""
        codecs = (rpc.path, rpc.request.SerializeToString, rpc.response.FromString)
        if isinstance(rpc, rpcs.UnaryRpc):
            return self._channel.unary_unary(*codecs).future(request, timeout=WAIT_S)
        return self._channel.unary_stream(*codecs)(request, timeout=WAIT_S)

    def keep_alive(self, token=None):
        """Open a LeaseKeepAlive stream through the proxy. Return a queue for lease IDs, and the call.

        None in the queue ends the requests.
        """
        leases, rpc = queue.SimpleQueue(), rpcs.LEASE_KEEP_ALIVE
        self._stack.callback(leases.put, None)
        method = self._channel.stream_stream(rpc.path, rpc.request.SerializeToString, rpc.response.FromString)
        requests = (pb.LeaseKeepAliveRequest(ID=one) for one in iter(leases.get, None))
        return leases, method(requests, timeout=WAIT_S, metadata=[("token", token)] if token else [])

    def watch_stream(self):
        stream = self.through.watch_stream()
        self._stack.callback(stream.close)
        return stream
