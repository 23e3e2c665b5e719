"""Runs the client's tests with something between the client and the server.

`ETCDPY_TEST_VIA` selects it: `grpc-proxy` or `gateway` of etcd in front of each single server, `latency` for
a relay that adds 50 ms to each round trip to a member, or `opentelemetry` for its instrumentation of grpcio.
`test_intermediaries.py` sets the variable.
"""

import contextlib
import os

from etcdpy.client import AsyncClient, Client
from etcdpy.client.transport.routes import Routes
from etcdpy.testing.ports import free_ports
from etcdpy.testing.servers import Servers
from tests.support.programs import reference_kind
from tests.support.proxies import Gateway, GrpcProxy
from tests.support.relay import Relay

VIA = os.environ.get("ETCDPY_TEST_VIA", "")
PROXIES = {"grpc-proxy": GrpcProxy, "gateway": Gateway}
ROUND_TRIP_S = 0.05
# The delay in each direction, for the tests that have relays of their own.
DELAY_S = ROUND_TRIP_S / 2 if VIA == "latency" else 0
# By intermediary and by what it does differently from a member, the tests that cannot pass through it.
LIMITS = {
    "grpc-proxy": {
        "ignores requests for progress": [
            "test_requested_progress_is_a_batch_without_events",
            "test_async_watches_deliver_events_and_progress",
            "test_progress_and_closing_reach_watches_with_and_without_previous_values",
            "test_waits_for_a_revision_that_changed_no_key_without_listing_again",
        ],
        "answers renewals of a lease only once in a third of its real TTL": [
            "test_lease_is_renewed_until_its_block_ends",
            "test_release_of_one_object_leaves_the_others_of_the_same_lease",
            "test_async_lease_is_renewed_and_reports_its_loss",
            "test_callbacks_that_raise_or_block_disturb_nothing",
            "test_async_callback_that_raises_disturbs_nothing",
            "test_concurrent_renewals_share_a_stream",
            "test_blocking_and_async_clients_attach_leases_through_the_stream",
        ],
        "shares upstream watch streams between clients, and never renews their tokens": [
            "test_watches_and_leases_continue_after_their_token_is_lost",
            "test_async_calls_and_streams_continue_after_their_token_is_lost",
            "test_view_outlives_its_token_and_its_permission",
        ],
        "keeps streams open when the member stops": ["test_list_does_not_mix_two_histories"],
        "never sends fragments": [
            "test_revision_above_a_limit_arrives",
            "test_previous_values_do_not_interrupt_other_watches",
        ],
        "drops status codes": ["test_error_has_code_and_text"],
        "lists itself as the only member": ["test_learner_is_added_updated_and_removed"],
    },
    "opentelemetry": {
        "does not pass the cancellation of an asyncio call on": [
            "test_call_that_is_given_up_ends_at_the_server"
        ],
        "raises in a finalizer if the event loop is closed": [
            "test_client_whose_event_loop_is_closed_sends_nothing"
        ],
    },
}

_relay_ports = {}  # by the port of a member


class ProxiedServer:
    """A single server whose clients connect to a proxy."""

    def __init__(self, server, port):
        self._server = server
        self.endpoint, self.port, self.url = f"127.0.0.1:{port}", port, f"http://127.0.0.1:{port}"

    def __getattr__(self, name):
        return getattr(self._server, name)

    def client(self, **settings):
        return Client(self.endpoint, **settings)

    def async_client(self, **settings):
        return AsyncClient(self.endpoint, **settings)


@contextlib.contextmanager
def distant_port(port):
    """Yield a port that leads to `port` with the latency."""
    with Relay(*free_ports(1), port) as relay:
        relay.delay_s = lambda _: ROUND_TRIP_S / 2
        yield relay.port


@contextlib.contextmanager
def with_latency(ports):
    """If `latency` is selected, send this process's clients through relays to these ports.

    The endpoints stay the same, because clients also learn them from the member list.
    """
    with contextlib.ExitStack() as stack:
        for port in ports if VIA == "latency" else ():
            _relay_ports[port] = stack.enter_context(distant_port(port))
            stack.callback(_relay_ports.pop, port)
        yield


def route_through_relays():
    """Make all channels that this process opens from now on use the relays of `with_latency`."""
    find = Routes.find

    def find_relay(routes, endpoint):
        target, options, credentials = find(routes, endpoint)
        if target == endpoint.target and not endpoint.is_unix and endpoint.port in _relay_ports:
            target = f"{endpoint.host}:{_relay_ports[endpoint.port]}"
        return target, options, credentials

    Routes.find = find_relay


class ServersVia(Servers):
    """Starts servers behind the selected proxy or relay, if there is one."""

    @contextlib.contextmanager
    def cluster(self, size=3, *flags):
        with (
            super().cluster(size, *flags) as cluster,
            with_latency([member.client_port for member in cluster.members]),
        ):
            yield cluster

    @contextlib.contextmanager
    def single(self, *flags):
        with super().single(*flags) as server:
            if VIA == "latency":  # also for the clients in other processes
                with distant_port(server.port) as port:
                    yield ProxiedServer(server, port)
                return
            if VIA not in PROXIES:
                yield server
                return
            # A gateway gives up a stopped server for a minute by default.
            options = ["--retry-delay=50ms"] if VIA == "gateway" else []
            with PROXIES[VIA](
                reference_kind(), server.data_dir.parent / "proxy", [server.endpoint], options
            ) as proxy:
                yield ProxiedServer(server, proxy.client_port)


def instrument_grpc():
    """Trace all channels that this process opens from now on."""
    from opentelemetry import trace
    from opentelemetry.instrumentation.grpc import GrpcAioInstrumentorClient, GrpcInstrumentorClient
    from opentelemetry.sdk.trace import TracerProvider

    trace.set_tracer_provider(TracerProvider())
    GrpcInstrumentorClient().instrument()
    GrpcAioInstrumentorClient().instrument()
