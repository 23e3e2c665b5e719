"""The merged audit logs of three members, against an independent watch."""

import asyncio
import contextlib
import itertools
import json
import random
from collections import defaultdict
from functools import partial

import aiohttp
import grpc
import pytest
from google.protobuf import json_format

from etcdpy.client import prefix
from etcdpy.proto import lock_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.servers import Servers
from tests.operations.audit.auditing import PASSWORD, delete, never, put, read_lines, require_login
from tests.support.client import OPTIONS, UNARY, Client
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


USERS = ("ann", "bob", "eve")
# The gateway's path for each type of request.
ROUTES = {
    pb.PutRequest: "kv/put",
    pb.DeleteRangeRequest: "kv/deleterange",
    pb.TxnRequest: "kv/txn",
    pb.LeaseGrantRequest: "lease/grant",
    pb.LeaseRevokeRequest: "lease/revoke",
    lock_pb2.LockRequest: "lock/lock",
}


class Stage:
    """Three members with an audit log each, and users who send them requests in three ways."""

    def __init__(self, cluster, root, seed):
        self.cluster, self.root, self.rng = cluster, root, random.Random(seed)
        self.numbers = itertools.count(1)
        self.tokens = {}
        for user in USERS:
            with Client(cluster.members[0].endpoint) as client:
                self.tokens[user] = client.log_in(user, PASSWORD).token
        self.remotes = {}
        """The client's address of each put over a WebSocket, by key."""

    def key(self, user):
        """Return a key that is written only once, and names its user."""
        return f"/app/{user}/{next(self.numbers):05}".encode()

    def requests(self, user):
        """Return some requests that belong together."""
        key, lease, rng = partial(self.key, user), next(self.numbers), self.rng
        old = f"/app/{user}/{rng.randrange(lease):05}".encode()
        nested = {"request_txn": {"compare": [never()], "success": [put(key())], "failure": [put(key())]}}
        granted = pb.LeaseGrantRequest(ID=lease, TTL=2)
        return rng.choice(
            [
                [pb.PutRequest(key=key())],
                [pb.DeleteRangeRequest(key=old, range_end=old[:-1] + b":")],
                [pb.TxnRequest(compare=[never()], success=[put(key())], failure=[put(key())])],
                [pb.TxnRequest(compare=[never()], success=[put(key())])],
                [pb.TxnRequest(success=[put(key()), nested, delete(old)])],
                [granted, pb.PutRequest(key=key(), lease=lease)],
                [granted, pb.PutRequest(key=key(), lease=lease), pb.LeaseRevokeRequest(ID=lease)],
                [granted, lock_pb2.LockRequest(name=key(), lease=lease)],
            ]
        )

    async def work(self, user, rounds, timeouts_s):
        async with contextlib.AsyncExitStack() as stack:
            session = await stack.enter_async_context(aiohttp.ClientSession())
            channels = {
                member.name: await stack.enter_async_context(
                    grpc.aio.insecure_channel(member.endpoint, OPTIONS)
                )
                for member in self.cluster.members
            }
            for _ in range(rounds):
                member, token = self.rng.choice(self.cluster.members), self.tokens[user]
                send = self.rng.choice(
                    [
                        partial(over_grpc, channels[member.name]),
                        partial(over_gateway, session, member.url),
                        partial(self.over_websocket, session, member.url),
                    ]
                )
                for request in self.requests(user):
                    with contextlib.suppress(TimeoutError, grpc.RpcError, aiohttp.ClientError):
                        await asyncio.wait_for(send(request, token), self.rng.choice(timeouts_s))

    async def over_websocket(self, session, url, request, token):
        address = f"{url}/v3/{ROUTES[type(request)]}"
        async with session.ws_connect(address, headers={"Authorization": token}) as socket:
            if isinstance(request, pb.PutRequest):
                self.remotes[request.key.decode()] = "{}:{}".format(*socket.get_extra_info("sockname"))
            await socket.send_str(json_format.MessageToJson(request, indent=None))
            await socket.receive()

    def run(self, rounds, timeouts_s=(60,), meanwhile=None):
        async def everybody():
            others = [asyncio.to_thread(meanwhile)] if meanwhile else []
            await asyncio.gather(*(self.work(user, rounds, timeouts_s) for user in USERS * 2), *others)

        asyncio.run(everybody())

    def change_in_each_way(self, user):
        """Make each kind of change once. Which of them `run` makes depends on the order of its callers."""
        member, token = self.cluster.members[0], self.tokens[user]
        deleted = self.key(user)
        revoked, expiring = next(self.numbers), next(self.numbers)
        requests = [
            pb.PutRequest(key=deleted),
            pb.DeleteRangeRequest(key=deleted),
            pb.LeaseGrantRequest(ID=revoked, TTL=600),
            pb.TxnRequest(success=[put(self.key(user))]),
            lock_pb2.LockRequest(name=self.key(user), lease=revoked),
            pb.LeaseRevokeRequest(ID=revoked),
            pb.LeaseGrantRequest(ID=expiring, TTL=2),
            pb.PutRequest(key=self.key(user), lease=expiring),
        ]

        async def send():
            async with aiohttp.ClientSession() as session:
                for request in requests:
                    await self.over_websocket(session, member.url, request, token)

        asyncio.run(send())

    def finish(self):
        """Wait until the leases have expired. Return the events by revision, and all members' lines."""
        eventually(lambda: not self.leases())
        last, events = self.root.revision(), defaultdict(list)
        client = self.cluster.client(user="root", password=PASSWORD, timeout=30)
        with client, client.watch(prefix("/app/"), start_revision=1) as watch:
            while last not in events:
                for event in watch.next_batch(30).events:
                    events[event.revision].append(event)
        for member in self.cluster.members:
            self.cluster.stop_member(member)
        return events, [line for one in self.cluster.members for line in read_lines(self.path(one))]

    def leases(self):
        return self.root.call(pb.LeaseLeasesRequest()).leases

    def path(self, member):
        return member.working_directory / "audit.log"


async def over_grpc(channel, request, token):
    await channel.unary_unary(UNARY[type(request)][0])(
        request.SerializeToString(), metadata=[("token", token)]
    )


async def over_gateway(session, url, request, token):
    body = json.loads(json_format.MessageToJson(request))
    async with session.post(
        f"{url}/v3/{ROUTES[type(request)]}", json=body, headers={"Authorization": token}
    ) as response:
        await response.read()


@pytest.fixture
def stage(tmp_path, seed):
    flags = ("--bcrypt-cost=4", "--unsafe-no-fsync", "--snapshot-count=20", "--snapshot-catchup-entries=5")
    with Servers() as servers, servers.cluster(3, *flags, "--election-timeout=2000") as cluster:
        for member in cluster.members:
            cluster.stop_member(member)
            member.working_directory = tmp_path / member.name
            member.working_directory.mkdir()
        cluster.flags = (*cluster.flags, "--audit-log-path=audit.log")
        cluster.start()
        with Client(cluster.members[0].endpoint) as root:
            require_login(root, *USERS)
            yield Stage(cluster, root, seed)


def changes(lines):
    """Return the lines that have changed keys, by revision."""
    found = defaultdict(list)
    for line in lines:
        if line.get("outcome") == "changed" and "revision" in line:
            found[line["revision"]].append(line)
    return found


def check_change(lines, events):
    """Check that the lines of one revision describe its events, each of them once."""
    puts = sorted(event.key.decode() for event in events if event.type == "put")
    assert sorted(line["key"] for line in lines if line["op"] == "put") == puts
    assert sum(line.get("deleted", 0) for line in lines) == len(events) - len(puts)
    owner = events[0].key.split(b"/")[2].decode()
    for line in lines:
        assert line.get("user") == (None if line["op"] == "lease_expire" else owner), line


def test_changed_lines_are_the_revisions_of_a_watch(stage):
    stage.change_in_each_way("ann")
    stage.run(25)
    eventually(lambda: not stage.leases())
    # Its restart replays the log, and then it needs a snapshot.
    follower = next(one for one in stage.cluster.followers() if one is not stage.cluster.members[0])
    stage.cluster.stop_member(follower)
    for _ in range(60):
        stage.root.put(stage.key("root"))
    stage.cluster.start_member(follower)
    events, lines = stage.finish()
    changed = changes(lines)
    assert sorted(changed) == sorted(events)
    for revision, same in changed.items():
        check_change(same, events[revision])
    assert {line.get("via") for line in lines} == {None, "txn", "lock"}
    assert {"lease_expire", "lease_revoke", "delete"} <= {
        one["op"] for same in changed.values() for one in same
    }
    remotes = {
        line["key"]: line["remote"]
        for line in lines
        if line.get("key") in stage.remotes and line["op"] == "put"
    }
    assert remotes
    assert remotes.items() <= stage.remotes.items()


def cancel_calls(stage):
    stage.run(40, timeouts_s=(0.001, 0.003, 0.01, 0.03, 60))


def kill_leader(stage):
    cluster, leader = stage.cluster, stage.cluster.leader()

    def kill():
        eventually(lambda: stage.root.revision() > 20)
        cluster.kill(leader)
        cluster.leader()
        cluster.start_member(leader)

    stage.run(40, timeouts_s=(3,), meanwhile=kill)
    login = pb.AuthenticateRequest(name="root", password=PASSWORD)
    eventually(lambda: isinstance(stage.root.outcome(login), pb.AuthenticateResponse))
    stage.root.log_in("root", PASSWORD)


@pytest.mark.parametrize("fault", [cancel_calls, kill_leader])
def test_no_line_denies_a_write_that_happened(stage, fault):
    fault(stage)
    events, lines = stage.finish()
    for revision, same in changes(lines).items():
        if fault is cancel_calls:  # a killed member loses the lines that it has queued
            check_change(same, events[revision])
        assert revision in events
    if fault is cancel_calls:
        assert sorted(changes(lines)) == sorted(events)
    written = {event.key.decode() for same in events.values() for event in same if event.type == "put"}
    denied = [
        line for line in lines if line["op"] in ("put", "txn") and line["outcome"] in ("unchanged", "refused")
    ]
    assert denied
    assert [line for line in denied if line.get("key") in written] == []
