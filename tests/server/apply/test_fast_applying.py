"""Whole states stay equal when one applies requests by the fast path, and the other by the general one."""

import random
from collections import Counter
from types import SimpleNamespace

import pytest
from google.protobuf.message import Message

from etcdpy.api.v2.extension import V2Extension
from etcdpy.config.settings import Config
from etcdpy.proto import auth_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply.alarms import CORRUPT, NOSPACE, Alarms
from etcdpy.server.apply.requests import convert_request, decode_body
from etcdpy.server.interfaces.platform import DEFAULT_LIMITS
from etcdpy.server.interfaces.scheduler import Scheduler
from etcdpy.server.startup.bootstrap import build_state
from etcdpy.state.auth import AuthInfo
from etcdpy.state.auth.tokens import NoTokens
from etcdpy.state.lease import Lessor
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket
from tests.api.rpc.txn_operations import delete, get, nested, put

pytestmark = pytest.mark.land

KINDS = {pb.PutRequest: "put", pb.DeleteRangeRequest: "delete_range", pb.TxnRequest: "txn"}
KEYS = (b"a", b"b", b"c" * 600)
# The user may write but not read the second key, and read but not write the third one.
RIGHTS = (auth_pb2.Permission.READWRITE, auth_pb2.Permission.WRITE, auth_pb2.Permission.READ)
LEASES, MISSING_LEASE = (5, 6), 7


class Replica:
    """A state with leases and a user, and the sink of a watcher of all keys."""

    def __init__(self, path, **settings):
        self.backend = Backend.open(path, sync=False)
        platform = SimpleNamespace(
            tokens=NoTokens(),
            scheduler=Scheduler(lambda _: None),
            limits=DEFAULT_LIMITS,
            extension=V2Extension,
        )
        self.state = state = build_state(Config(**settings), self.backend, platform)
        self.delivered = []
        state.hub.watch(b"\0", b"\0", watch_id=1, sink=self, prev_kv=True)
        for lease in LEASES:
            state.lessor.grant(lease, 60)
        for name in ("root", "user"):
            options = auth_pb2.UserAddOptions(no_password=True)
            state.auth.user_add(pb.AuthUserAddRequest(name=name, options=options))
            state.auth.role_add(pb.AuthRoleAddRequest(name=name))
            state.auth.user_grant_role(pb.AuthUserGrantRoleRequest(user=name, role=name))
        for key, right in zip(KEYS, RIGHTS, strict=True):
            permission = auth_pb2.Permission(permType=right, key=key)
            state.auth.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name="user", perm=permission))

    def deliver(self, watcher, revision, events):
        self.delivered.append((revision, list(events.fields)))
        return True

    def set_obstacle(self, obstacle):
        state = self.state
        for alarm in (NOSPACE, CORRUPT):
            (state.alarms.activate if obstacle == alarm else state.alarms.deactivate)(1, alarm)
        state.quota.limit_bytes = 1 if obstacle == "quota" else -1
        state.quota.refresh()
        if obstacle == "auth":
            state.auth.enable(pb.AuthEnableRequest())
        elif state.auth.is_enabled:
            state.auth.disable(pb.AuthDisableRequest())

    def apply(self, kind, request, needs_response=True):
        if isinstance(request, Message):
            request = convert_request(kind, request)
        info = AuthInfo("user", self.state.auth.revision)
        result = self.state.applier.apply(kind, request, info, 1, needs_response, 100)
        self.state.hub.flush()
        response = result.response.SerializeToString() if needs_response and not result.error else None
        return type(result.error).__name__, result.revision, response

    def compact(self):
        store = self.state.store
        if store.revision > store.compact_revision:
            store.compact(store.revision)
        while store.compactor.step():
            pass
        self.backend.flush_sync()

    def contents(self):
        state = self.state
        counters = ("ranges", "puts", "put_bytes", "deletes", "txns")
        return (
            [list(self.backend.items(bucket)) for bucket in Bucket],
            [sorted(state.lessor.keys(lease)) for lease in LEASES],
            [getattr(state.store.metrics, name) for name in counters],
            [(kind.applied, kind.failed) for kind in state.applier.kinds.values()],
            self.delivered,
        )


@pytest.fixture
def replicas(tmp_path):
    made = [Replica(tmp_path / name) for name in ("fast", "general")]
    yield made
    for replica in made:
        replica.backend.close()


def any_write(rng):
    key = rng.choice(KEYS)
    if rng.random() < 0.4:
        return pb.DeleteRangeRequest(key=key, prev_kv=rng.random() < 0.1)
    lease = rng.choice((0, 0, *LEASES, MISSING_LEASE))
    return pb.PutRequest(key=key, value=rng.choice((b"", b"v")), lease=lease, prev_kv=rng.random() < 0.1)


def any_txn(rng):
    compares = [
        pb.Compare(key=rng.choice(KEYS), target=rng.randrange(5), result=rng.randrange(4))
        for _ in range(rng.randrange(3))
    ]
    write, other = (pb.RequestOp(**{f"request_{KINDS[type(one)]}": one}) for one in map(any_write, [rng] * 2))
    read = pb.RequestOp(request_range=pb.RangeRequest(key=rng.choice(KEYS)))
    success, failure = rng.sample([[write], rng.choice(([], [read], [other]))], 2)
    return pb.TxnRequest(compare=compares, success=success, failure=failure)


def test_states_and_results_are_equal(replicas):
    fast, general = replicas
    rng, outcomes = random.Random(1), Counter()
    for obstacle in (None, "auth", None, "quota", NOSPACE, None, CORRUPT) * 3:
        for replica in replicas:
            replica.compact()
            replica.set_obstacle(obstacle)
        for _ in range(60):
            request = rng.choice((any_write, any_txn, any_txn))(rng)
            kind, needs_response = KINDS[type(request)], rng.random() < 0.8
            decoded = decode_body(kind, request.SerializeToString())
            result = fast.apply(kind, decoded, needs_response)
            assert result == general.apply(kind, request, needs_response), request
            outcomes[type(decoded).__name__, result[0]] += 1
        assert fast.contents() == general.contents()
    assert fast.delivered
    for error in ("NoneType", "PermissionDenied", "Corrupt"):
        assert all(outcomes[form, error] for form in ("DecodedPut", "DecodedDelete", "ShortTxn")), outcomes
    assert all(outcomes["ShortTxn", error] for error in ("NoSpace", "LeaseNotFound")), outcomes


GUARDED_BY_VALUE = pb.TxnRequest(
    compare=[pb.Compare(key=b"a", target=pb.Compare.VALUE, value=b"v")],
    success=[pb.RequestOp(request_put=pb.PutRequest(key=b"b"))],
)


@pytest.mark.parametrize(
    ("kind", "reading"),
    [
        ("txn", GUARDED_BY_VALUE),
        ("txn", decode_body("txn", GUARDED_BY_VALUE.SerializeToString())),
        ("put", pb.PutRequest(key=b"a", ignore_value=True)),
    ],
    ids=["general txn", "fast txn", "ignore_value"],
)
def test_missing_record_halts_the_member(replicas, kind, reading):
    """If this member refused the request, it would lack a write that the other members make."""
    replica = replicas[0]
    _, revision, _ = replica.apply("put", pb.PutRequest(key=b"a", value=b"v"))
    replica.backend.delete(Bucket.KEY, encode_revision(revision))
    with pytest.raises(BackendCorrupt, match="record at revision"):
        replica.apply(kind, reading)


@pytest.mark.parametrize("alarm", [NOSPACE, CORRUPT])
def test_an_alarm_blocks_only_its_kinds_of_requests(replicas, alarm):
    replica = replicas[0]
    replica.set_obstacle(alarm)
    for kind, request, blocking in [
        ("txn", pb.TxnRequest(failure=[put(b"a")]), (NOSPACE, CORRUPT)),
        ("txn", pb.TxnRequest(success=[nested(failure=[nested(put(b"a"))])]), (NOSPACE, CORRUPT)),
        ("txn", pb.TxnRequest(success=[get(b"a"), nested(delete(b"a", b"z"))]), (CORRUPT,)),
        ("lease_grant", pb.LeaseGrantRequest(ID=9, TTL=60), (NOSPACE, CORRUPT)),
        ("lease_revoke", pb.LeaseRevokeRequest(ID=LEASES[0]), (CORRUPT,)),
        ("compaction", pb.CompactionRequest(revision=1), (CORRUPT,)),
        ("lease_checkpoint", pb.LeaseCheckpointRequest(), ()),
    ]:
        error = {NOSPACE: "NoSpace", CORRUPT: "Corrupt"}[alarm] if alarm in blocking else "NoneType"
        assert replica.apply(kind, request)[0] == error, request


def test_alarms_are_listed_by_type_and_stored_until_they_are_cleared(replicas):
    replica = replicas[0]
    for action, member_id, alarm, expected in [
        ("ACTIVATE", 1, NOSPACE, [1]),
        ("ACTIVATE", 2, NOSPACE, [2]),
        ("ACTIVATE", 3, CORRUPT, [3]),
        ("ACTIVATE", 4, "NONE", []),
        ("DEACTIVATE", 1, NOSPACE, [1]),
        ("DEACTIVATE", 2, CORRUPT, []),
        ("GET", 0, NOSPACE, [2]),
        ("GET", 0, "NONE", [2, 3]),
    ]:
        *_, response = replica.apply("alarm", pb.AlarmRequest(action=action, memberID=member_id, alarm=alarm))
        assert [one.memberID for one in pb.AlarmResponse.FromString(response).alarms] == expected
        assert Alarms(replica.backend).active == replica.state.alarms.active


def test_a_txn_that_exceeds_the_quota_does_not_hold_up_compactions(replicas):
    replica, store = replicas[0], replicas[0].state.store
    replica.apply("txn", pb.TxnRequest(success=[put(b"%d" % number) for number in range(9)]))
    replica.set_obstacle("quota")
    store.rows_max = 4
    txn = pb.TxnRequest(success=[get(b"0", range_end=b"z"), put(b"a")])
    assert replica.apply("txn", txn)[0] == "AppliedWithoutSpace"
    store.compact(store.revision)
    assert not store.compactor.is_held


@pytest.mark.parametrize(
    ("version", "gate", "is_stored"), [("3.5.0", False, False), ("3.5.0", True, True), ("3.6.0", False, True)]
)
def test_checkpoints_are_stored_since_3_6_or_with_their_feature_gate(tmp_path, version, gate, is_stored):
    replica = Replica(tmp_path / "db", feature_gates=f"LeaseCheckpoint=true,LeaseCheckpointPersist={gate}")
    replica.state.membership.set_cluster_version(version)
    checkpoint = pb.LeaseCheckpoint(ID=LEASES[0], remaining_TTL=20)
    replica.apply("lease_checkpoint", pb.LeaseCheckpointRequest(checkpoints=[checkpoint]))
    restarted = Lessor(replica.backend, 2)
    restarted.load([])
    restarted.load_some()
    replica.backend.close()
    assert restarted.lookup(LEASES[0]).next_ttl == (20 if is_stored else 60)
