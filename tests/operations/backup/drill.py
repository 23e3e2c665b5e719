"""The restore drill, for any archive and any cluster: write, lose all members, restore and compare.

    with Writes(cluster.endpoints) as writes:
        writes.wait_for_moments(20)        # faults of the cluster or the store go here
        wait_until_archived(url, writes.moments[-1].revision)
        lose_members(cluster, writes)
    check_moments(url, writes, directory, count=50)
    check_restored_cluster(url, writes, MixedCluster(...), application=application)

What is expected comes from the responses of the running cluster, never from the archive. `flags` are those of
`etcdpyutl backup`, such as `--identity`; the credentials of a store are read from the environment.
"""

import contextlib
import io
import itertools
import json
import random
import shlex
import shutil
import time
from dataclasses import dataclass

import grpc

from etcdpy.commands.utl.main import main
from etcdpy.operations.backup.applying import offline_state
from etcdpy.operations.offline.database import open_lmdb
from etcdpy.proto import auth_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.storage.backend import Bucket
from tests.support.application import TTL_S
from tests.support.client import Client
from tests.support.waiting import eventually
from tests.support.writers import Writer

LOSS_SECONDS_MAX = 10
CALL_SECONDS_MAX = 5
WAIT_SECONDS_MAX = 120
WRITERS = 2
# Leases with an even id outlive the drill. The others expire by themselves.
LONG_TTL, SHORT_TTL = TTL_S, 2
# The server chooses a higher id for the lease of the `Application`.
OWN_LEASES_END = 1 << 20


@dataclass(frozen=True)
class Moment:
    """What the cluster had at one revision. Users map to their roles."""

    revision: int
    keys: list[KeyValue]
    leases: set[int]
    users: dict[str, list[str]]


@dataclass(frozen=True)
class Acknowledged:
    """A write that a client has seen succeed. Its key is never written again."""

    at: float
    revision: int
    key: bytes


class FailoverWriter(Writer):
    """Repeats `step(client)` at one member, and continues at the next one after an error."""

    def __init__(self, step, endpoints, first, pause_s):
        super().__init__(lambda _: self._call(step), pause_s)
        self._endpoints = itertools.islice(itertools.cycle(endpoints), first, None)
        self._client = Client(next(self._endpoints))

    def __exit__(self, *exception):
        try:
            super().__exit__(*exception)
        finally:
            self._client.close()

    def _call(self, step):
        try:
            return step(self._client)
        except grpc.RpcError:
            self._client.close()
            self._client = Client(next(self._endpoints))
            raise


class Writes:
    """Threads that write to a cluster during a `with` block, and go on through failures of members.

    One changes keys, leases and users, compacts, and records `moments`. The others only add keys.
    """

    def __init__(self, endpoints, seed=1, pause_s=0.05):
        self.moments = []
        self.cluster_id = 0
        self.lost_at = None
        self._endpoints = list(endpoints)
        self._rng = random.Random(seed)
        self._pause_s = pause_s
        self._numbers = itertools.count(1)
        self._running = contextlib.ExitStack()

    def __enter__(self):
        steps = [self._change_and_record, *[self._add_key] * WRITERS]
        self._recorder, *self._adders = (
            self._running.enter_context(FailoverWriter(step, self._endpoints, first, self._pause_s))
            for first, step in enumerate(steps)
        )
        return self

    def __exit__(self, *exception):
        for writer in (self._recorder, *self._adders):
            writer.request_stop()
        self._running.__exit__(*exception)

    @property
    def acknowledged(self):
        """The added keys, oldest first."""
        writes = [write for writer in self._adders for write in list(writer.acknowledged.values())]
        return sorted(writes, key=lambda write: write.at)

    def wait_for_moments(self, count):
        """Wait until so many more moments have been recorded."""
        for before in range(len(self.moments), len(self.moments) + count):
            eventually(lambda had=before: len(self.moments) > had or self._recorder.failure, WAIT_SECONDS_MAX)

    def _add_key(self, client):
        key = b"added/%08d" % next(self._numbers)
        header = client.call(pb.PutRequest(key=key, value=key), CALL_SECONDS_MAX).header
        self.cluster_id = header.cluster_id
        return Acknowledged(time.monotonic(), header.revision, key)

    def _change_and_record(self, client):
        for request in self._next_requests():
            client.outcome(request, CALL_SECONDS_MAX)  # some are refused, and must be in a replay too
        # Leases and users have no history. If they are equal around a write, they were so at its revision.
        before = read_leases_and_users(client)
        revision = client.call(pb.PutRequest(key=b"moment"), CALL_SECONDS_MAX).header.revision
        keys = client.call(pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision), CALL_SECONDS_MAX)
        if read_leases_and_users(client) == before:
            self.moments.append(Moment(revision, list(keys.kvs), *before))

    def _next_requests(self):
        rng, number = self._rng, next(self._numbers)
        key, value = b"changed/%d" % rng.randrange(20), rng.randbytes(rng.randrange(50))
        user, role = f"user{rng.randrange(4)}", f"role{rng.randrange(3)}"
        last = self.moments[-1] if self.moments else Moment(1, [], set(), {})
        lease = rng.choice(sorted(one for one in last.leases if one < OWN_LEASES_END) or [1])
        put = pb.RequestOp(request_put=pb.PutRequest(key=key + b"/txn", value=value))
        delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))
        is_new = pb.Compare(key=key, target=pb.Compare.VERSION, result=pb.Compare.LESS, version=2)
        return rng.choice(
            (
                [pb.PutRequest(key=key, value=value)],
                [pb.TxnRequest(compare=[is_new], success=[put], failure=[delete, put])],
                [pb.DeleteRangeRequest(key=key, range_end=key + b"~")],
                [pb.LeaseGrantRequest(ID=number, TTL=ttl_of(number)), pb.PutRequest(key=key, lease=number)],
                [pb.PutRequest(key=key, lease=lease), pb.LeaseRevokeRequest(ID=lease)],
                [
                    pb.AuthUserAddRequest(name=user, options=auth_pb2.UserAddOptions(no_password=True)),
                    pb.AuthRoleAddRequest(name=role),
                    pb.AuthUserGrantRoleRequest(user=user, role=role),
                ],
                [rng.choice((pb.AuthUserDeleteRequest(name=user), pb.AuthRoleDeleteRequest(role=role)))],
                [pb.CompactionRequest(revision=last.revision)],
            )
        )


def ttl_of(lease):
    return SHORT_TTL if lease % 2 and lease < OWN_LEASES_END else LONG_TTL


def read_leases_and_users(client):
    client.call(pb.RangeRequest(key=b"moment"), CALL_SECONDS_MAX)  # the list of leases is not linearizable
    leases = {lease.ID for lease in client.call(pb.LeaseLeasesRequest(), CALL_SECONDS_MAX).leases}
    names = client.call(pb.AuthUserListRequest(), CALL_SECONDS_MAX).users
    gets = [client.call(pb.AuthUserGetRequest(name=name), CALL_SECONDS_MAX) for name in names]
    return leases, {name: list(got.roles) for name, got in zip(names, gets, strict=True)}


@dataclass(frozen=True)
class Outcome:
    """Exit code and output of `etcdpyutl`."""

    code: int
    output: str
    errors: str


def run_utl(*arguments):
    """Run `etcdpyutl` in this process."""
    output, errors = io.StringIO(), io.StringIO()
    with contextlib.redirect_stdout(output), contextlib.redirect_stderr(errors):
        code = main([str(argument) for argument in arguments])
    return Outcome(code, output.getvalue(), errors.getvalue())


def backup_json(*arguments):
    """Run a command of `etcdpyutl backup` that must succeed, and return its result."""
    done = run_utl("backup", *arguments, "-w", "json")
    assert done.code == 0, done.errors
    return json.loads(done.output)


def archived_revision(url):
    """Return the newest revision that can be restored."""
    timelines = backup_json("list", url)["timelines"]
    return max(span["last_revision"] for timeline in timelines for span in timeline["spans"])


def wait_until_archived(url, revision):
    def is_archived():
        time.sleep(0.2)  # a listing costs more than most conditions
        return archived_revision(url) >= revision

    eventually(is_archived, WAIT_SECONDS_MAX)


def put_through_elections(cluster, key):
    """Repeat a put until it succeeds, and return its revision. A busy machine causes elections."""
    responses = []

    def put():
        with Client(cluster.leader().endpoint) as client:
            responses.append(client.put(key))
        return True

    eventually(put, WAIT_SECONDS_MAX)
    return responses[-1].header.revision


def lose_members(cluster, writes):
    """Kill all members of a `MixedCluster` at once, and delete their data."""
    writes.lost_at = time.monotonic()
    cluster.kill_all()
    for member in cluster.members:
        shutil.rmtree(cluster.directory / member.name)


def check_moments(url, writes, directory, count, flags=()):
    """Restore so many random revisions, and compare keys, leases and users with those of the time."""
    (timeline,) = backup_json("list", url)["timelines"]
    spans = [range(span["first_revision"] + 1, span["last_revision"] + 1) for span in timeline["spans"]]
    archived = [moment for moment in writes.moments if any(moment.revision in span for span in spans)]
    for moment in random.Random(1).sample(archived, count):
        data = directory / f"at-{moment.revision}"
        chosen = backup_json("restore", url, f"--data-dir={data}", f"--revision={moment.revision}", *flags)
        assert chosen["revision"] == moment.revision
        with open_lmdb(data / "member" / "snap" / "db") as backend:
            state = offline_state(backend, 1)
            keys = [KeyValue.FromString(kv) for kv in state.store.range(b"\0", b"\0").kvs]
            leases = {lease.id: lease.ttl for lease in state.lessor.leases()}
            users = [auth_pb2.User.FromString(user) for _, user in backend.items(Bucket.AUTH_USERS)]
        roles = {user.name.decode(): [role.decode() for role in user.roles] for user in users}
        assert Moment(moment.revision, keys, set(leases), roles) == moment
        assert all(ttl == ttl_of(lease) for lease, ttl in leases.items()), leases
        shutil.rmtree(data)


def restore_cluster(url, cluster, flags=()):
    """Restore the newest state for all members of a stopped cluster, by the commands that are printed."""
    first = cluster.members[0]
    asked = run_utl(
        *("backup", "restore", url, *flags, "-w", "json"),
        f"--name={first.name}",
        f"--data-dir={cluster.directory / first.name}",
        f"--initial-advertise-peer-urls={first.peer_url}",
        "--initial-cluster=" + ",".join(f"{one.name}={one.peer_url}" for one in cluster.members),
    )
    assert asked.code == 128, asked.errors
    commands = json.loads(asked.output)["commands"]
    assert sorted(commands) == sorted(member.name for member in cluster.members)
    return [backup_json(*shlex.split(command)[2:]) for command in commands.values()]


def check_restored_cluster(url, writes, cluster, flags=(), loss_s=LOSS_SECONDS_MAX, *, application):
    """Restore into a `MixedCluster` without data and start it. Only the last `loss_s` may be missing."""
    results = restore_cluster(url, cluster, flags)
    (revision,) = {result["revision"] for result in results}
    lost = [write for write in writes.acknowledged if write.revision > revision]
    assert all(write.at > writes.lost_at - loss_s for write in lost), (lost[0], writes.lost_at)
    with cluster:
        cluster.leader()
        for member in cluster.members:
            with Client(member.endpoint) as client:
                found = client.range(b"added/", b"added0")
            kept = {write.key for write in writes.acknowledged if write.revision <= revision}
            assert kept
            assert kept <= {kv.key for kv in found.kvs}
            assert found.header.revision > max(write.revision for write in writes.acknowledged)
            assert found.header.cluster_id == int(results[0]["cluster_id"], 16) != writes.cluster_id
        written = put_through_elections(cluster, b"after the restore")
        cluster.wait_for_revision(written)
        assert len(cluster.hashes(written)) == 1
        application.check()
