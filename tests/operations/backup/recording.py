"""Runs a script on a real server, and makes archives of its log and snapshots, without an archiver.

So the entries may be those of etcd, and the state after each step is known from the server's own responses.
"""

from contextlib import closing
from dataclasses import dataclass

from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.format import BaseState, Mark, Timeline
from etcdpy.operations.backup.store import open_store
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.stopped_member import read_member
from etcdpy.proto import auth_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.raft.messages import Entry, EntryType
from etcdpy.storage import bolt
from etcdpy.storage.backend import Bucket
from tests.support.backups import write_base
from tests.support.client import Client
from tests.support.server import Server
from tests.support.v2_client import V2Client
from tests.support.waiting import eventually

TIMELINE = "00000000000000aa"
START_S = 1_700_000_000  # 2023-11-14T22:13:20Z; each step takes a minute
BASES = ("start", "compacted", "auth")


@dataclass(frozen=True)
class Content:
    """The replicated state. Leases map to their TTL, and users to their roles."""

    keys: list[KeyValue]
    leases: dict[int, int]
    users: dict[str, list[str]]
    alarms: list[int]

    @classmethod
    def of_server(cls, client):
        leases = [lease.ID for lease in client.call(pb.LeaseLeasesRequest()).leases]
        users = client.call(pb.AuthUserListRequest()).users
        return cls(
            list(client.range(b"\0", b"\0").kvs),
            {lease: client.call(pb.LeaseTimeToLiveRequest(ID=lease)).grantedTTL for lease in leases},
            {name: list(client.call(pb.AuthUserGetRequest(name=name)).roles) for name in users},
            sorted(alarm.alarm for alarm in client.call(pb.AlarmRequest()).alarms),
        )

    @classmethod
    def of_state(cls, state):
        users = [auth_pb2.User.FromString(user) for _, user in state.backend.items(Bucket.AUTH_USERS)]
        return cls(
            [KeyValue.FromString(kv) for kv in state.store.range(b"\0", b"\0").kvs],
            {lease.id: lease.ttl for lease in state.lessor.leases()},
            {user.name.decode(): [role.decode() for role in user.roles] for user in users},
            sorted(alarm for alarm, _ in state.alarms.active),
        )


@dataclass(frozen=True)
class Point:
    """The server after one step."""

    mark: Mark
    content: Content
    hash: int
    snapshot: bytes


@dataclass(frozen=True)
class Recording:
    """The points by the names of their steps, and the log."""

    points: dict[str, Point]
    entries: list[Entry]
    cluster_id: int

    def write(self, directory, *, until="end", timeline_id=TIMELINE, recipients=None, **changes):
        """Write an archive with one segment for each step, or continue it. Return its URL.

        `changes` may have `cluster_id`, and `gap`: a Gap that ends at the last base.
        """
        directory.mkdir(parents=True, exist_ok=True)
        archive = Archive(open_store(directory.as_uri()), recipients=recipients)
        cluster_id, gap = changes.get("cluster_id", self.cluster_id), changes.get("gap")
        timeline = Timeline(
            id=timeline_id, cluster_id=cluster_id, created_ns=int(timeline_id, 16), reason="new"
        )
        archive.create_timeline(timeline)
        header, before = None, None
        for name, point in self.points.items():
            mark = point.mark
            is_lost = gap is not None and gap.after_index < mark.index <= self.points[BASES[-1]].mark.index
            if before is not None and not is_lost:
                header = archive.write_segment(
                    timeline_id,
                    [entry for entry in self.entries if before.index < entry.index <= mark.index],
                    revision_before=before.revision,
                    marks=[mark],
                    previous=header if header and header.last_index == before.index else None,
                    release="0.0.1",
                    lease_ttl_min_s=2,
                )
            if name in BASES:
                state = BaseState(
                    index=_index_of(point.snapshot),
                    term=2,
                    revision=mark.revision,
                    time_ns=mark.time_ns,
                    release="0.0.1",
                    lease_ttl_min_s=2,
                    gap=gap if name == BASES[-1] else None,
                )
                write_base(archive, timeline, state, [point.snapshot])
            before = mark
            if name == until:
                break
        return directory.as_uri()


def record(kind, directory, *, has_v2=False):
    points = {}
    flags = ["--bcrypt-cost=4", *(["--enable-v2"] if has_v2 else [])]
    with Server(kind, directory, flags) as server, Client(server.endpoint) as client:
        # The cluster version is the last thing that a new member proposes by itself.
        eventually(lambda: "cluster version" in server.log)
        for number, name in enumerate(_script(client, server.endpoint if has_v2 else "")):
            content = Content.of_server(client)  # this also appends entries
            status = client.call(pb.StatusRequest())
            mark = Mark(status.raftIndex, status.header.revision, (START_S + 60 * number) * 10**9 - 1)
            snapshot = client.snapshot() if name in BASES else b""
            points[name] = Point(mark, content, client.hash_kv().hash, snapshot)
        server.stop()
    logged = read_member(resolve_layout(str(server.data_directory), "")).entries
    entries = [Entry(one.Term, one.Index, EntryType(one.Type), one.Data) for one in logged]
    return Recording(points, entries, status.header.cluster_id)


def _script(client, v2_endpoint):
    """Yield the name of each step after it."""
    yield "start"
    client.put(b"a", b"1")
    client.put(b"long/" + b"k" * 1500, bytes(100_000))
    client.put(b"a", b"2", prev_kv=True)
    yield "keys"
    client.call(pb.LeaseGrantRequest(ID=1, TTL=3600))
    client.call(pb.LeaseGrantRequest(ID=2, TTL=3600))
    client.put(b"leased", b"1", lease=1)
    client.outcome(pb.PutRequest(key=b"refused", lease=99))
    yield "leases"
    for start in range(0, 1200, 120):  # more than one step of a large entry
        puts = [pb.PutRequest(key=b"many/%04d" % number, lease=2) for number in range(start, start + 120)]
        client.call(pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts]))
    yield "many"
    client.delete(b"many/", b"many0", prev_kv=True)
    yield "deleted"
    client.call(pb.LeaseRevokeRequest(ID=1))
    client.call(pb.CompactionRequest(revision=client.put(b"a", b"3").header.revision, physical=True))
    yield "compacted"
    learner = client.call(pb.MemberAddRequest(peerURLs=["http://127.0.0.1:1"], isLearner=True)).member
    client.call(pb.MemberRemoveRequest(ID=learner.ID))
    if v2_endpoint:
        with closing(V2Client(v2_endpoint)) as v2:
            v2.call("PUT", "/v2/keys/old", {"value": "api"})
    alarm = {"memberID": 7, "alarm": pb.AlarmType.NOSPACE}
    client.call(pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, **alarm))
    client.outcome(pb.PutRequest(key=b"refused"))
    client.delete(b"a")
    yield "full"
    client.call(pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, **alarm))
    if v2_endpoint:  # the bases are plain snapshots, without the v2 store
        with closing(V2Client(v2_endpoint)) as v2:
            v2.call("DELETE", "/v2/keys/old")
    yield from _auth_script(client)


def _auth_script(client):
    for name in ("root", "ann", "bob"):
        client.call(pb.AuthUserAddRequest(name=name, password="first"))
    client.call(pb.AuthRoleAddRequest(name="root"))
    client.call(pb.AuthUserGrantRoleRequest(user="root", role="root"))
    client.put(b"b", b"1")
    yield "users"
    client.call(pb.AuthEnableRequest())
    client.log_in("ann", "first").outcome(pb.PutRequest(key=b"refused"))
    client.log_in("root", "first").put(b"b", b"2")
    yield "auth"
    client.call(pb.AuthUserChangePasswordRequest(name="ann", password="second"))
    client.call(pb.AuthUserDeleteRequest(name="bob"))
    client.put(b"c", b"1")
    yield "password"
    client.put(b"c", b"2")
    yield "last put"
    client.call(pb.LeaseGrantRequest(ID=3, TTL=3600))
    client.call(pb.AuthUserAddRequest(name="eve", password="first"))
    yield "end"


def _index_of(snapshot):
    return int.from_bytes(dict(bolt.BoltFile(snapshot).items(b"meta"))[b"consistent_index"], "big")
