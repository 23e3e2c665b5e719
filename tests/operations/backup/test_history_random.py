"""`history --from-backup` equals what the clients of a mixed cluster and an independent watch have seen."""

import base64
import random
from collections import defaultdict
from contextlib import ExitStack, closing

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.tools.history.changes import LISTED_DELETIONS_MAX
from tests.operations.backup.histories import history
from tests.operations.backup.rolling_back import OFTEN, PATIENT, PrefixScene, wait_until_archived
from tests.support.client import Client
from tests.support.programs import Kind
from tests.support.quorum import MixedCluster
from tests.support.tiers import sized
from tests.support.waiting import eventually

pytestmark = pytest.mark.release

USERS = ("root", "ann", "bob")
START, END = b"/app/", b"/app0"


class RandomSenders:
    """Makes random writes, and records who has sent each.

    Attributes:
        senders: the user and the member of each put, Txn and deletion, by revision.
        revokers: the same for revocations, by the key that only that lease has.
    """

    def __init__(self, clients, seed):
        self.senders, self.revokers, self.leased = {}, {}, []
        self._clients, self._random, self._leases = clients, random.Random(seed), []

    def write(self):
        sender = self._random.choice(list(self._clients))
        actions = (self._put, self._txn, self._delete, self._grant, self._revoke)
        (action,) = self._random.choices(actions, (55, 25, 8, 7, 5))
        if response := action(self._clients[sender], sender):
            self.senders[response.header.revision] = sender

    def _key(self):
        prefix = self._random.choices((START + b"k/", b"/other/"), (9, 1))[0]
        return b"%b%03d" % (prefix, self._random.randrange(200))

    def _put(self, client, _):
        return client.put(self._key(), lease=self._random.choice([0, 0, *self._leases[-1:]]))

    def _txn(self, client, _):
        first, *others = dict.fromkeys(self._key() for _ in range(4))
        put = pb.RequestOp(request_put=pb.PutRequest(key=first))
        deletes = [pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key)) for key in others]
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=key)) for key in others]
        exists = pb.Compare(key=first, target=pb.Compare.VERSION, result=pb.Compare.GREATER, version=0)
        return client.call(pb.TxnRequest(compare=[exists], success=[put, *deletes], failure=[*puts, put]))

    def _delete(self, client, _):
        key = self._key()
        response = client.delete(key, key[:-3] + b"%03d" % (int(key[-3:]) + self._random.randrange(1, 40)))
        return response if response.deleted else None

    def _grant(self, client, _):
        lease, expires = len(self.leased) + 1, self._random.random() < 0.3
        client.call(pb.LeaseGrantRequest(ID=lease, TTL=4 if expires else 3600))
        self.leased.append((START + b"leased/%d" % lease, expires))
        self._leases += [] if expires else [lease]
        return client.put(self.leased[-1][0], lease=lease)

    def _revoke(self, client, sender):
        if self._leases:
            lease = self._leases.pop(self._random.randrange(len(self._leases)))
            client.call(pb.LeaseRevokeRequest(ID=lease))
            self.revokers[self.leased[lease - 1][0]] = sender


def enable_auth(client):
    everything = {"permType": "READWRITE", "key": b"/", "range_end": b"0"}
    for name in USERS:
        client.call(pb.AuthUserAddRequest(name=name, password="pw"))
        client.call(pb.AuthRoleAddRequest(name=name))
        client.call(pb.AuthUserGrantRoleRequest(user=name, role=name))
        client.call(pb.AuthRoleGrantPermissionRequest(name=name, perm=everything))
    client.call(pb.AuthEnableRequest())


def expected_rows(events, writers):
    """Return the sorted rows, each with the kinds, the user and the member that are correct for it."""
    by_revision, rows = defaultdict(list), []
    for event in events:
        by_revision[event.kv.mod_revision].append(event)
    for revision, group in by_revision.items():
        deleted = sorted(event.kv.key for event in group if event.type == event.DELETE)
        kinds, sender = {"delete"}, writers.senders.get(revision)
        if sender is None:
            sender = next((writers.revokers[key] for key in deleted if key in writers.revokers), None)
            if sender is None:
                kinds, sender = {"expire-or-revoke"}, ("root", None)
            else:
                kinds = {"revoke", "expire-or-revoke"} if sender[0] == "root" else {"revoke"}
        rows += [((revision, one.kv.key, 1), {"put"}, sender) for one in group if one.type == one.PUT]
        if len(deleted) > LISTED_DELETIONS_MAX:
            rows.append(((revision, deleted[0], len(deleted)), kinds, sender))
        else:
            rows += [((revision, key, 1), kinds, sender) for key in deleted]
    return sorted(rows, key=lambda row: row[0])


def row_of(change):
    return change["revision"], base64.b64decode(change["key"]), change["count"]


@pytest.mark.timeout(900)
def test_history_equals_an_independent_record(candidate, reference, seed, tmp_path, capfd, monkeypatch):
    url = (tmp_path / "archive").as_uri()
    archiving = Kind(candidate.name, (*candidate.command, OFTEN, f"--backup-url={url}"))
    flags = ("--unsafe-no-fsync", "--bcrypt-cost=4", "--election-timeout=2500")
    with MixedCluster(tmp_path / "cluster", [archiving, reference], flags) as cluster, ExitStack() as stack:
        wait_until_archived(url, 1)
        clients = {
            (user, member.name): stack.enter_context(Client(member.endpoint))
            for user in USERS
            for member in cluster.members
        }
        root = clients["root", cluster.members[0].name]
        enable_auth(root)
        for (user, _), client in clients.items():
            client.log_in(user, "pw")
        watch, writers = stack.enter_context(closing(root.watch_stream())), RandomSenders(clients, seed)
        watch.create(key=START, range_end=END)
        assert watch.wait(lambda: watch.responses)

        def have_expired():
            gone = {one.kv.key for response in watch.responses for one in response.events if one.type}
            return all(key in gone for key, expires in writers.leased if expires)

        for leader in cluster.members:
            leader_id = clients["root", leader.name].range(b"a").header.member_id
            for member in cluster.members:  # the follower refuses
                clients["root", member.name].outcome(pb.MoveLeaderRequest(targetID=leader_id))
            for _ in range(sized(150, 5000)):
                writers.write()
            eventually(have_expired)
            last = root.put(START + b"last").header.revision
            writers.senders[last] = ("root", cluster.members[0].name)
            assert watch.wait(lambda last=last: watch.responses[-1].events[-1].kv.mod_revision == last)
            root.call(pb.CompactionRequest(revision=last))
            scene = PrefixScene(cluster.members[0].endpoint, None, "/app/", capfd, monkeypatch)
            if leader is cluster.members[0]:
                scene.run(f"--endpoints={scene.endpoint}", *PATIENT, "--user=root:pw", "backup", "now")
        found = history(scene, f"--from-backup={url}", "--user=ann:pw", "--limit=0")
        expected = expected_rows((one for response in watch.responses for one in response.events), writers)

    revisions = [change["revision"] for change in found["changes"]]
    assert (found["gaps"], revisions) == ([], sorted(revisions, reverse=True))
    changes = sorted(found["changes"], key=row_of)
    assert list(map(row_of, changes)) == [row for row, _, _ in expected]
    expiring_leaders = set()
    for change, (_, kinds, (user, member)) in zip(changes, expected, strict=True):
        assert (change["kind"] in kinds, change["user"]) == (True, user), change
        if member is None:
            expiring_leaders.add(change["member"])
        else:
            assert change["member"] == member, change
    assert expiring_leaders == {member.name for member in cluster.members}
    assert {change["kind"] for change in changes} == {"put", "delete", "revoke", "expire-or-revoke"}
