"""Large calls and a change of leader in a cluster that is large in every way."""

import time

from etcdpy.proto import rpc_pb2 as pb

from .incident import FAILED, LIVEZ_WAIT, LOST, READ_WAIT, RENEWAL_WAIT, Incident, duration
from .scene import Figures, Scene, prefix_range
from .store import MANY, newest_keys

KEYS, LEASES, WATCHERS, USERS = 1_000_000, 200_000, 10_000, 2000
# etcd rebuilds the permissions of all users for each grant of a role.
USERS_WITH_ROLE = 50
ALL = prefix_range(MANY)
CALLS = {
    "count": pb.RangeRequest(**ALL, count_only=True),
    "list": pb.RangeRequest(**ALL),
    "newest": newest_keys(MANY),
    "compare": pb.TxnRequest(
        compare=[pb.Compare(**ALL, target=pb.Compare.VERSION, result=pb.Compare.GREATER, version=0)],
        success=[pb.RequestOp(request_put=pb.PutRequest(key=b"/compared"))],
    ),
    "leases": pb.LeaseLeasesRequest(),
    "permission": pb.AuthRoleGrantPermissionRequest(name="/user/00000000", perm=ALL),
    "hash": pb.HashKVRequest(),
}


def start_large(scene: Scene) -> None:
    scene.start()
    for operation in ("role", "user"):
        scene.load(operation, count=scene.sized(USERS), keys=USERS, prefix="/user/", callers=8)
    with scene.client(scene.members()[0]) as client:
        for number in range(scene.sized(USERS_WITH_ROLE)):
            client.call(pb.AuthUserGrantRoleRequest(user=f"/user/{number:08}", role=f"/user/{number:08}"))
    scene.fill(MANY, scene.sized(KEYS))
    scene.load("grant", count=scene.sized(LEASES), callers=500)
    scene.enable_auth()


def make_large_calls(scene: Scene) -> Figures:
    members, figures, seen = scene.members(), {}, {}
    watchers = {"watchers": scene.sized(WATCHERS), "keys": KEYS, "prefix": MANY}
    with scene.bystanders(members[:2], "livez,read,renew", **watchers) as suffered:
        for name, request in CALLS.items():
            figures[f"{name}_s"] = scene.timed(members[0], request)
            seen[name] = suffered()
        scene.move_leader()
        time.sleep(1)  # the new leader takes over the leases
        seen["move"] = {**suffered(), "renew_wait_ms": 0}  # renewals wait for a leader
        figures["delete_s"] = scene.timed(members[1], pb.DeleteRangeRequest(**ALL))
        if scene.call(members[1], pb.RangeRequest(**ALL, count_only=True)).count:
            raise RuntimeError("the keys were not deleted")
        seen["delete"] = suffered()
    for limit in (READ_WAIT, LIVEZ_WAIT, RENEWAL_WAIT):
        figures[limit.figure] = max(one[limit.figure] for one in seen.values())
    for limit in (LOST, FAILED):
        figures[limit.figure] = sum(one[limit.figure] for one in seen.values())
    return {**figures, "during": seen}


INCIDENTS = (
    Incident(
        "large_cluster",
        "large calls and a new leader with a million keys, 200,000 leases, 10,000 watchers, 2,000 users",
        start_large,
        make_large_calls,
        (
            *(LIVEZ_WAIT, READ_WAIT, RENEWAL_WAIT, LOST, FAILED),
            duration("count_s", "counting all keys"),
            duration("list_s", "listing them"),
            duration("newest_s", "listing the newest 10"),
            duration("compare_s", "comparing all in a Txn that writes"),
            duration("leases_s", "listing the leases"),
            duration("permission_s", "granting a permission"),
            duration("hash_s", "HashKV"),
            duration("delete_s", "deleting all keys"),
        ),
    ),
)
