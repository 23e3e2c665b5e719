"""What happens at once after a restart or an election, and bursts of events.

Most rows exist for each route. Those of the proxy count its CPU time and the member's.
"""

import socket
import ssl
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import batched

from benchmarks.connections import PREFACE, SETTINGS, frame
from etcdpy.client import rpcs
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.cluster import Cluster
from tests.support.client import Client

from .crowds import CLIENTS, ROUTES, Crowd, crowd_on, watch_request
from .repeats import HTTP_REQUEST
from .scene import CALLERS, FLAGS, PREFIX, PREFIX_END, WAIT_SECONDS_MAX, Scene, key
from .sizes import LEASE_SECONDS, Quantity, Work, enable_auth

# Members keep the newest events in memory. These writes push the watched ones out, as a restart does.
OTHER_WRITES = 1100
BURST_PUTS = 50
# With more, this process would need longer to answer than a member waits for a handshake.
HANDSHAKES_AT_ONCE = 100
SHORT_LEASE_SECONDS = 8


def resumed_watches(route: str, scene: Scene, size: int, *, is_prefix: bool, is_equal: bool) -> Work:
    """Each watch has missed one event. It resumes where all others do, or after its own last event."""
    with ThreadPoolExecutor(CALLERS) as pool:
        written = list(pool.map(lambda number: scene.client.put(key(number)).header.revision, range(size)))
    scene.call_all([pb.PutRequest(key=b"other")] * OTHER_WRITES)
    scene.fill(size)
    crowd = crowd_on(route, scene)
    requests = [
        watch_request(
            key=key(number),
            range_end=key(number + 1) if is_prefix else b"",
            start_revision=1 + (max(written) if is_equal else written[number]),
        )
        for number in range(size)
    ]
    return lambda: (crowd.send(rpcs.WATCH, requests), crowd.wait_for_events(1))


def burst(route: str, scene: Scene, size: int) -> Work:
    """Concurrent writers put keys that all watchers get."""
    crowd = crowd_on(route, scene)
    crowd.send(rpcs.WATCH, [watch_request(key=PREFIX, range_end=PREFIX_END)] * size)
    crowd.wait_for_responses()
    puts = [pb.PutRequest(key=key(number)) for number in range(BURST_PUTS)]
    return lambda: (scene.call_all(puts), crowd.wait_for_events(BURST_PUTS))


def grant_leases(client: Client, count: int) -> None:
    with ThreadPoolExecutor(CALLERS) as pool:
        list(pool.map(client.call, (pb.LeaseGrantRequest(ID=1 + n, TTL=LEASE_SECONDS) for n in range(count))))


def renew(crowd: Crowd, count: int) -> None:
    crowd.send(rpcs.LEASE_KEEP_ALIVE, [pb.LeaseKeepAliveRequest(ID=1 + number) for number in range(count)])
    crowd.wait_for_responses()


def keep_alives(route: str, scene: Scene, size: int) -> Work:
    grant_leases(scene.client, size)
    return partial(renew, crowd_on(route, scene), size)


def logins(route: str, scene: Scene, size: int) -> Work:
    enable_auth(scene)
    crowd = crowd_on(route, scene)
    requests = [pb.AuthenticateRequest(name="root", password="password")] * size
    return lambda: (crowd.send(rpcs.AUTHENTICATE, requests), crowd.wait_for_responses())


def handshakes(route: str, scene: Scene, size: int) -> Work:
    """Many clients send their first TLS record before any of them goes on. The connections stay open."""
    authority = scene.authority
    front = scene.server
    if route == "proxy":
        front = scene.start_proxy(
            *authority.member("proxy").server_flags, f"--trusted-ca-file={authority.ca}"
        )
    context = authority.trust(authority.client(), ["http/1.1" if route == "gateway" else "h2"])

    def begin() -> ssl.SSLSocket:
        link = socket.create_connection(("127.0.0.1", front.client_port), WAIT_SECONDS_MAX)
        secure = context.wrap_socket(link, server_hostname="127.0.0.1", do_handshake_on_connect=False)
        scene.stack.enter_context(secure).setblocking(False)
        with suppress(ssl.SSLWantReadError):
            secure.do_handshake()
        secure.settimeout(WAIT_SECONDS_MAX)
        return secure

    def finish(link: ssl.SSLSocket) -> None:
        link.sendall(HTTP_REQUEST if route == "gateway" else PREFACE + frame(SETTINGS, 0, 0, b""))
        if not link.recv(1):
            raise RuntimeError("the server has closed a connection")

    def work() -> None:
        with ThreadPoolExecutor(CLIENTS) as pool:
            for wave in batched(range(size), HANDSHAKES_AT_ONCE, strict=False):
                list(pool.map(finish, [begin() for _ in wave]))

    return work


def election(scene: Scene, size: int) -> Work:
    """The leader of three members stops, and all leases are renewed through the remaining follower."""
    cluster = Cluster(scene.server.directory / "cluster", flags=FLAGS, command=scene.server.kind.command)
    scene.stack.enter_context(cluster)
    scene.other_pids = lambda: [member.process.pid for member in cluster.members if member.process]
    with Client(cluster.leader().endpoint) as client:
        grant_leases(client, size)

    def work() -> None:
        cluster.kill(cluster.leader())
        renew(Crowd(scene, cluster.followers()[0].endpoint), size)

    return work


def expiry(scene: Scene, size: int) -> Work:
    """Leases whose clients are gone all expire at once, because a start renews them."""

    def grant(number: int) -> None:
        scene.client.put(key(number), lease=scene.call(pb.LeaseGrantRequest(TTL=SHORT_LEASE_SECONDS)).ID)

    with ThreadPoolExecutor(CALLERS) as pool:
        list(pool.map(grant, range(size)))
    scene.server.restart()
    crowd = crowd_on("grpc", scene)
    crowd.send(rpcs.WATCH, [watch_request(key=PREFIX, range_end=PREFIX_END, start_revision=1)])
    return partial(crowd.wait_for_events, 2 * size)


def on_each_route(name: str, prepare: Callable[..., Work], size: int, **fields: bool) -> dict[str, Quantity]:
    """Return a row for each route. The gateway needs a connection for each request, so it gets fewer."""
    return {
        f"{name}-{route}": Quantity(
            partial(prepare, route, **fields), min(size, 100) if route == "gateway" else size
        )
        for route in ROUTES
    }


STORMS = {
    **on_each_route("resume-keys-equal", resumed_watches, 300, is_prefix=False, is_equal=True),
    **on_each_route("resume-keys-different", resumed_watches, 300, is_prefix=False, is_equal=False),
    **on_each_route("resume-prefixes-equal", resumed_watches, 300, is_prefix=True, is_equal=True),
    **on_each_route("resume-prefixes-different", resumed_watches, 300, is_prefix=True, is_equal=False),
    **on_each_route("burst", burst, 100),
    **on_each_route("keep-alives", keep_alives, 300),
    **on_each_route("logins", logins, 50),
    **{
        f"handshakes-{route}": Quantity(partial(handshakes, route), 50, uses_tls=route != "proxy")
        for route in ROUTES
    },
    "election-leases": Quantity(election, 300),
    "expiry-leases": Quantity(expiry, 200),
}
