"""Incidents of members and of the network between them."""

import asyncio
import contextlib
import statistics
import time
from threading import Thread
from typing import Any

import dns.message
import dns.rdatatype
import dns.rrset

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.ports import free_ports
from tests.support.client import Refusal
from tests.support.quorum import MixedCluster
from tests.support.relay import Relay
from tests.support.waiting import eventually

from .incident import FAILED, Incident, Limit, NotRun
from .scene import Figures, Scene

# The system's resolver only uses port 53, so the name server has a loopback address of its own.
NAME_SERVER = "127.53.0.1"
QUORUM_S_MAX = 40
# No further leader is killed after this time, because each kill can cost etcd seven seconds.
KILLING_S_MAX = 25


class NameServer(asyncio.DatagramProtocol):
    """Resolves every name to the loopback address, but does not answer for those in `silent`."""

    def __init__(self) -> None:
        self.silent: set[str] = set()

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def datagram_received(self, data: bytes, address: Any) -> None:
        response = dns.message.make_response(dns.message.from_wire(data), recursion_available=True)
        question = response.question[0]
        if question.name.to_text(omit_final_dot=True) not in self.silent:
            if question.rdtype == dns.rdatatype.A:
                response.answer.append(dns.rrset.from_text(question.name, 0, "IN", "A", "127.0.0.1"))
            self.transport.sendto(response.to_wire(), address)


def serve_names(scene: Scene) -> NameServer:
    loop = scene.resources.enter_context(contextlib.closing(asyncio.new_event_loop()))
    try:
        endpoint = loop.create_datagram_endpoint(NameServer, local_addr=(NAME_SERVER, 53))
        transport, server = loop.run_until_complete(endpoint)
    except OSError as error:
        raise NotRun(f"needs port 53 of {NAME_SERVER}: {error}") from error
    thread = Thread(target=loop.run_forever, daemon=True)
    thread.start()
    scene.resources.callback(thread.join)
    scene.resources.callback(
        loop.call_soon_threadsafe, lambda: (transport.close(), loop.call_soon(loop.stop))
    )
    return server


def lose_name(scene: Scene) -> Figures:
    files = {
        "/etc/resolv.conf": scene.write("resolv.conf", f"nameserver {NAME_SERVER}"),
        "/etc/nsswitch.conf": scene.write("nsswitch.conf", "hosts: files dns"),
    }
    prefix = (*scene.covering(files), "env", "NO_PROXY=*", "no_proxy=*")
    names, cluster = serve_names(scene), MixedCluster(scene.directory, scene.kinds)
    for member in cluster.members:
        member.peer_host, member.command_prefix = f"{member.name}.cluster.test", prefix
        cluster.peer_listen_ports[member.name] = member.peer_port
    scene.start(cluster=cluster)
    survivor, restarted, gone = scene.members()
    names.silent.add(gone.peer_host)
    cluster.kill(gone)
    time.sleep(6)  # the look-ups of its name pile up
    cluster.kill(restarted)
    began = time.monotonic()
    cluster.launch(restarted)
    deadline = began + QUORUM_S_MAX
    eventually(
        lambda: time.monotonic() > deadline or (scene.serves(restarted) and scene.serves(survivor)),
        2 * QUORUM_S_MAX,
    )
    return {"quorum_s": time.monotonic() - began}


def cut_one_direction(scene: Scene) -> Figures:
    cluster, relays = MixedCluster(scene.directory, scene.kinds), {}
    for member, port in zip(cluster.members, free_ports(len(cluster.members)), strict=True):
        cluster.peer_listen_ports[member.name] = port
        relays[member.name] = scene.resources.enter_context(contextlib.ExitStack())
        relays[member.name].enter_context(Relay(member.peer_port, port))
    scene.start(cluster=cluster)
    leader, *followers = scene.members()
    time.sleep(0.5)  # until the streams of both directions are open
    relays[leader.name].close()
    time.sleep(0.5)  # a write that is in the relay when it ends is lost with any server
    failed = 0
    for follower in followers:
        with scene.client(follower) as client:
            for _ in range(5):
                failed += isinstance(client.outcome(pb.PutRequest(key=b"/put"), 1), Refusal)
                time.sleep(0.2)
    return {"failed": failed}


def move_leaders(scene: Scene) -> Figures:
    with scene.bystanders(scene.members(), "put,grant,ttl") as suffered:
        for _ in range(scene.sized(24)):
            scene.move_leader()
            time.sleep(0.1)
        return suffered()


def kill_leaders(scene: Scene) -> Figures:
    gaps: list[float] = []
    hasty_gaps: list[float] = []
    deadline = time.monotonic() + KILLING_S_MAX
    while len(gaps) < scene.sized(10) and time.monotonic() < deadline:
        leader, follower, _ = scene.members()
        with scene.bystanders([follower], "put,hasty_put") as suffered:
            time.sleep(0.3)
            scene.cluster.kill(leader)
            seen = suffered()
        gaps.append(seen["put_gap_ms"] / 1000)
        hasty_gaps.append(seen["hasty_put_gap_ms"] / 1000)
        scene.cluster.start_member(leader)
    medians = {"gap_s": statistics.median(gaps), "hasty_gap_s": statistics.median(hasty_gaps)}
    return {**medians, "gaps_s": gaps, "hasty_gaps_s": hasty_gaps}


INCIDENTS = (
    Incident(
        "name_hangs",
        "a member is gone and DNS does not answer for its name; a second one restarts",
        None,
        lose_name,
        (Limit("quorum_s", "time without a quorum, s", 5, noise=3),),
    ),
    Incident(
        "one_direction",
        "followers cannot connect to the leader, but it can connect to them",
        None,
        cut_one_direction,
        (Limit("failed", "of ten puts at followers: failed, or slower than 1 s", 0),),
    ),
    Incident("leader_moves", "the leadership is moved 24 times", Scene.start, move_leaders, (FAILED,)),
    Incident(
        "leader_killed",
        "the leader's process is killed",
        Scene.start,
        kill_leaders,
        (
            Limit("gap_s", "time without a write at a follower, median, s", 0.5),
            Limit("hasty_gap_s", "the same with deadlines of 250 ms", 0.5),
        ),
    ),
)
