"""Runs the client's tests with something between the client and the server.

`ETCDPY_TEST_VIA` selects it: `grpc-proxy` or `gateway` of etcd in front of each single server, or
`opentelemetry` for its instrumentation of grpcio. `test_intermediaries.py` sets the variable.
"""

from __future__ import annotations

import contextlib
import os

from etcdpy.client import AsyncClient, Client
from etcdpy.testing.servers import Servers
from tests.support.programs import reference_kind
from tests.support.proxies import Gateway, GrpcProxy

VIA = os.environ.get("ETCDPY_TEST_VIA", "")
PROXIES = {"grpc-proxy": GrpcProxy, "gateway": Gateway}


class ProxiedServer:
    """A single server whose clients connect to a proxy."""

    def __init__(self, server, proxy):
        self._server = server
        self.endpoint, self.port, self.url = proxy.endpoint, proxy.client_port, f"http://{proxy.endpoint}"

    def __getattr__(self, name):
        return getattr(self._server, name)

    def client(self, **settings):
        return Client(self.endpoint, **settings)

    def async_client(self, **settings):
        return AsyncClient(self.endpoint, **settings)


class ServersVia(Servers):
    """Starts each single server behind the selected proxy, if there is one."""

    @contextlib.contextmanager
    def single(self, *flags):
        with super().single(*flags) as server:
            if VIA not in PROXIES:
                yield server
                return
            # A gateway gives up a stopped server for a minute by default.
            options = ["--retry-delay=50ms"] if VIA == "gateway" else []
            with PROXIES[VIA](
                reference_kind(), server.data_dir.parent / "proxy", [server.endpoint], options
            ) as proxy:
                yield ProxiedServer(server, proxy)


def instrument_grpc():
    """Trace all channels that this process opens from now on."""
    from opentelemetry import trace
    from opentelemetry.instrumentation.grpc import GrpcAioInstrumentorClient, GrpcInstrumentorClient
    from opentelemetry.sdk.trace import TracerProvider

    trace.set_tracer_provider(TracerProvider())
    GrpcInstrumentorClient().instrument()
    GrpcAioInstrumentorClient().instrument()
