"""Three simulated members that compare their data, and ways to make one of them go wrong."""

from unittest.mock import patch

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Permission, UserAddOptions
from etcdpy.server.interfaces.comparison_messages import Answer
from etcdpy.storage.backend import Bucket
from tests.server.repair.damaged_cluster import (
    Cluster,
)
from tests.simulation import divergence
from tests.simulation.database import Database

KEY, OTHER_KEY = divergence.KEYS[:2]


class ComparingCluster(Cluster):
    """Three members that have compared their data. Only a disagreement starts their scrubbers."""

    def __init__(self, **settings):
        super().__init__(scrub_period_s=0, feature_gates="", **settings)
        self.first_leader, self.wrong, self.right = self.roles
        # The store checker must allow a copy of a database that once had a wrong record.
        self.first_leader.world.has_divergence = True
        for process in self.processes:
            process.backend._digested = process.backend._digested - {Bucket.KEY}
        self.put(self.first_leader, KEY, b"1")
        self.run_for(3)

    def write(self, *keys, at=None):
        """Write keys in one Txn, through a member that is right."""
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=b"new")) for key in keys]
        self.propose(at or self.right, "txn", pb.TxnRequest(success=puts))

    def go_wrong(self, process, fault, at=None):
        """Make a member write something else than the others."""
        database = process.machine.database
        database.is_faulty = True
        if fault == "hidden key":
            process.backend.damage(Bucket.INDEX, KEY, None)
        else:
            divergence.skip_next_change(process)
        self.write(*([OTHER_KEY, KEY] if fault == "skipped key" else [KEY]), at=at)
        return database

    def stop(self, process):
        process.machine.crash()
        self.processes.remove(process)

    def start(self, process):
        self.processes.append(process.machine.start())
        return self.processes[-1]

    def run_without_outage(self, condition, *serving):
        """Run until a condition holds. Some members must serve all the time."""
        self.run_until(lambda: condition() or any(map(refusal, serving)))
        assert not any(map(refusal, serving))

    def move_file_away(self, process):
        self.stop(process)
        process.machine.database = Database()
        return self.start(process)

    def await_agreement(self):
        self.await_repair()
        self.run_until(lambda: not any(damage(one).opponents for one in self.processes))


def damage(process):
    return process.member.state.damage


def refusal(process):
    error = process.api.guard.refusal
    return error and type(error)


def ids(*processes):
    return sorted(process.machine.id for process in processes)


def act_as_etcd(process):
    """Make a member answer as if it did not know the route."""
    return patch.object(process.peer_api, "compare", lambda _, done: done(404, b"404 page not found"))


def without_own_comparisons(process):
    return patch.object(process.peers.calls, "compare", lambda _id, _question, done: done(Answer()))


def tie(process):
    return process.runtime.background.comparison.standing.tie


def store_wrongly(scene, process):
    """Change a record after a member has applied it, as bad memory would."""
    put, process.machine.database.is_faulty = process.backend.put, True

    def changing(bucket, key, data):
        put(bucket, key, data.replace(b"new", b"bad") if bucket == Bucket.KEY else data)

    with patch.object(process.backend, "put", changing):
        scene.write(KEY)
        scene.run_for(0.2)


NO_PASSWORD = UserAddOptions(no_password=True)
READING = pb.AuthRoleGrantPermissionRequest(name="reader", perm=Permission(key=b"a"))
WRITING = pb.AuthRoleGrantPermissionRequest(
    name="reader", perm=Permission(key=b"a", permType=Permission.WRITE)
)
ACCOUNTS = [
    ("auth_user_add", pb.AuthUserAddRequest(name="root", options=NO_PASSWORD)),
    ("auth_user_grant_role", pb.AuthUserGrantRoleRequest(user="root", role="root")),
    *divergence.PREPARATIONS,
    ("auth_role_grant_permission", READING),
]
LOST_CHANGES = [
    *divergence.CHANGES["lost account"],
    *divergence.CHANGES["lost lease"],
    ("auth_enable", pb.AuthEnableRequest()),
    ("auth_role_grant_permission", WRITING),
]


def scene_with_accounts(**settings):
    scene = ComparingCluster(**settings)
    for change in ACCOUNTS:
        scene.propose(scene.right, *change)
    return scene


def lose(scene, process, kind, request):
    process.machine.database.is_faulty = True
    divergence.lose_change(process, kind, request)
    scene.propose(scene.right, kind, request)
