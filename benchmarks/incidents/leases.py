"""Incidents of leases."""

import time

from benchmarks.cluster import SecureCluster
from etcdpy.proto import auth_pb2
from etcdpy.proto import rpc_pb2 as pb
from tests.support.waiting import eventually

from .incident import FAILED, LOST, READ_WAIT, Incident, Limit
from .scene import CALL_S_MAX, PASSWORD, Figures, Scene, prefix_range

PUTS = 50


def start_with_tls(scene: Scene) -> None:
    scene.start(cluster=SecureCluster(scene.directory, scene.kinds))


def pause_leader(scene: Scene) -> Figures:
    leader, *followers = scene.members()
    with scene.bystanders(followers, "renew", renewers=scene.sized(1500), ttl=10, connections=10) as suffered:
        scene.cluster.pause(leader)
        time.sleep(0.5)
        scene.cluster.resume(leader)
        # The report waits for one more renewal of each lease, which is after the TTL for those of the pause.
        time.sleep(7.5)
        return suffered()


def expire_leases(scene: Scene) -> Figures:
    members, ttl_s = scene.members(), 2
    with scene.bystanders(members[:2]) as suffered, scene.client(members[0]) as client:

        def count() -> int:
            return len(client.ask(pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse).leases)

        renewed = count()
        scene.load("grant", count=scene.sized(5000), ttl=ttl_s, callers=200)
        time.sleep(ttl_s)
        began = time.monotonic()
        eventually(lambda: count() <= renewed, CALL_S_MAX)
        return {"late_s": time.monotonic() - began, **suffered()}


def start_for_users(scene: Scene) -> None:
    scene.start()
    scene.add_user("agent")
    permission = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, **prefix_range("/agent/"))
    scene.call(scene.members()[0], pb.AuthRoleGrantPermissionRequest(name="agent", perm=permission))


def put_on_large_lease(scene: Scene) -> Figures:
    members = scene.members()
    lease = scene.call(members[0], pb.LeaseGrantRequest(TTL=3600)).ID
    scene.fill("/agent/", scene.sized(20_000), lease=lease)
    scene.enable_auth()
    with scene.bystanders(members[:2]) as suffered, scene.client(members[0]) as agent:
        agent.log_in("agent", PASSWORD)
        began = time.monotonic()
        for number in range(PUTS):
            agent.put(b"/agent/new/%d" % number, lease=lease)
        return {"put_ms": (time.monotonic() - began) * 1000 / PUTS, **suffered()}


INCIDENTS = (
    Incident(
        "leader_paused",
        "1,500 clients renew at followers, with peer TLS; the leader pauses for 0.5 s",
        start_with_tls,
        pause_leader,
        (LOST, Limit("renew_wait_ms", "longest renewal, ms", 2000, noise=1000)),
    ),
    Incident(
        "leases_expire",
        "5,000 leases expire together",
        Scene.start,
        expire_leases,
        (Limit("late_s", "delay of the last one, s", 2, noise=1), LOST, FAILED),
    ),
    Incident(
        "large_lease",
        "a user who is not root adds keys to a lease with 20,000",
        start_for_users,
        put_on_large_lease,
        (Limit("put_ms", "one put, ms", 20, noise=10), READ_WAIT),
    ),
)
