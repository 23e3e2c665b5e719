"""A refused caller learns nothing about the data and changes nothing, also when the volumes are full."""

from unittest.mock import patch

import pytest

from etcdpy.api.rpc.services import Health, make_router
from etcdpy.proto import election_pb2, lock_pb2, overload_pb2, top_pb2, usage_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.space import volumes
from tests.api.rpc.fakes import RecordingCall
from tests.server.space_cluster import MB, SpaceCluster, set_free

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member

KV, LEASE, AUTH = "/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Auth/"
NO_LOGIN, DENIED = "etcdserver: user name is empty", "etcdserver: permission denied"
NO_SPACE = "etcdserver: mvcc: database space exceeded"
LEASE_ID = 1
SECRETS = {"key": b"secret/", "range_end": b"secret0"}
PUBLIC = {"key": b"public/", "range_end": b"public0"}


class Guarded:
    """Three members with authentication. "owner" may use all keys, and "guest" only the public ones."""

    def __init__(self) -> None:
        self.cluster = SpaceCluster(bcrypt_cost=4)
        self.leader = self.cluster.elect()
        self.leader.member.state.store.rows_max = 1024
        self.router = make_router(self.leader.api, Health())
        self.tokens = {"nobody": None, "forger": "forged.1"}
        self.succeed(LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=LEASE_ID, TTL=100_000))
        for prefix, lease in ((b"secret/", LEASE_ID), (b"public/", 0)):
            puts = [{"request_put": {"key": prefix + b"%03000d" % n, "lease": lease}} for n in range(120)]
            self.succeed(KV + "Txn", pb.TxnRequest(success=puts))
        for name, keys in (("root", {}), ("owner", {"key": b"\0", "range_end": b"\0"}), ("guest", PUBLIC)):
            self.succeed(AUTH + "UserAdd", pb.AuthUserAddRequest(name=name, password="password"))
            self.succeed(AUTH + "RoleAdd", pb.AuthRoleAddRequest(name=name))
            self.succeed(AUTH + "UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role=name))
            if keys:
                grant = pb.AuthRoleGrantPermissionRequest(name=name, perm={"permType": "READWRITE", **keys})
                self.succeed(AUTH + "RoleGrantPermission", grant)
        self.succeed(AUTH + "AuthEnable", pb.AuthEnableRequest())
        for name in ("root", "owner", "guest"):
            data = self.succeed(AUTH + "Authenticate", pb.AuthenticateRequest(name=name, password="password"))
            self.tokens[name] = pb.AuthenticateResponse.FromString(data).token

    def call(self, path, request, caller="nobody") -> RecordingCall:
        token = self.tokens[caller]
        call = RecordingCall(path, {"token": token} if token else {})
        method = self.router.method(path)
        self.router.start(method, call, request.SerializeToString() if method.kind.has_one_request else b"")
        if not method.kind.has_one_request:
            call.on_message(request.SerializeToString())
        self.leader.run_pending()
        self.cluster.run_until(lambda: call.closed or call.sent)
        return call

    def succeed(self, path, request, caller="nobody") -> bytes:
        call = self.call(path, request, caller)
        assert call.error is None
        return call.sent[0]

    def set_free(self, size_bytes: int) -> None:
        for process in self.cluster.processes:
            set_free(process, size_bytes)
        self.cluster.run_for(5)


def nested(*operations) -> pb.TxnRequest:
    return pb.TxnRequest(success=[{"request_txn": {"failure": operations}}])


DELETES = {
    "range": (KV + "DeleteRange", pb.DeleteRangeRequest(**SECRETS)),
    "txn": (KV + "Txn", pb.TxnRequest(success=[{"request_delete_range": SECRETS}])),
    "nested txn": (KV + "Txn", nested({"request_delete_range": SECRETS})),
    "beside permitted keys": (
        KV + "Txn",
        nested({"request_delete_range": PUBLIC}, {"request_delete_range": SECRETS}),
    ),
    "lease": (LEASE + "LeaseRevoke", pb.LeaseRevokeRequest(ID=LEASE_ID)),
}
REFUSALS = {"nobody": NO_LOGIN, "forger": "etcdserver: invalid auth token", "guest": DENIED}


@pytest.fixture(scope="module")
def nearly_full() -> Guarded:
    guarded = Guarded()
    guarded.set_free(2 * MB)
    return guarded


@pytest.mark.release
@pytest.mark.parametrize("name", DELETES)
def test_the_size_of_a_delete_is_estimated_only_for_a_caller_with_permission(nearly_full, name) -> None:
    path, request = DELETES[name]
    with patch.object(volumes, "estimate_delete", wraps=volumes.estimate_delete) as estimate:
        for caller, refusal in REFUSALS.items():
            assert nearly_full.call(path, request, caller).error.message == refusal
    estimate.assert_not_called()
    for caller in ("owner", "root"):
        assert "at a time" in nearly_full.call(path, request, caller).error.message


LARGE = {"key": b"secret/large", "value": bytes(MB)}
LARGE_WRITES = {
    "put": (KV + "Put", pb.PutRequest(**LARGE)),
    "put with previous value": (KV + "Put", pb.PutRequest(**LARGE, prev_kv=True)),
    "put on a foreign lease": (KV + "Put", pb.PutRequest(key=b"public/a", value=bytes(MB), lease=LEASE_ID)),
    "txn": (KV + "Txn", pb.TxnRequest(compare=[{"key": LARGE["key"]}], success=[{"request_put": LARGE}])),
    "nested txn": (KV + "Txn", nested({"request_put": LARGE})),
    "delete": (KV + "DeleteRange", pb.DeleteRangeRequest(key=b"secret/" + bytes(MB))),
    "lock": ("/v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=b"secret/" + bytes(MB // 10), lease=LEASE_ID)),
    "campaign": (
        "/v3electionpb.Election/Campaign",
        election_pb2.CampaignRequest(name=b"secret", value=bytes(MB), lease=2),
    ),
    "proclaim": (
        "/v3electionpb.Election/Proclaim",
        election_pb2.ProclaimRequest(leader={"key": b"secret/1", "lease": LEASE_ID}, value=bytes(MB)),
    ),
    "role": (
        AUTH + "RoleGrantPermission",
        pb.AuthRoleGrantPermissionRequest(name="guest", perm={"key": bytes(MB)}),
    ),
}


def short_of_disk() -> Guarded:
    """Return a cluster that needs its leader for the quorum, whose volume has no room for a large write."""
    guarded = Guarded()
    cluster = guarded.cluster
    lost = cluster.others(guarded.leader)[0]
    cluster.disconnect(lost, *cluster.others(lost))
    set_free(guarded.leader, 21 * MB)
    cluster.run_for(3)
    assert guarded.leader.member.is_short_of_disk
    assert not cluster.alarms()
    return guarded


@pytest.fixture(scope="module")
def guarded() -> Guarded:
    return short_of_disk()


@pytest.mark.release
@pytest.mark.parametrize("name", LARGE_WRITES)
def test_a_refused_write_raises_no_alarm_and_does_not_fill_the_log(guarded, name) -> None:
    path, request = LARGE_WRITES[name]
    committed = guarded.leader.api.commit_index
    for caller, refusal in REFUSALS.items():
        assert guarded.call(path, request, caller).error.message == refusal
    guarded.cluster.run_for(0.2)
    assert not guarded.cluster.alarms()
    assert guarded.leader.api.commit_index == committed


def test_a_permitted_write_raises_the_alarm() -> None:
    guarded = short_of_disk()
    guarded.succeed(KV + "Put", pb.PutRequest(key=b"public/small"), "guest")
    assert guarded.call(*LARGE_WRITES["put"], "owner").error.message == NO_SPACE
    guarded.cluster.run_until(guarded.cluster.alarms)
    # As in etcd, the alarm is checked before the user.
    assert guarded.call(*LARGE_WRITES["put"], "nobody").error.message == NO_SPACE


METHODS = {
    f"/{service.full_name}/{method.name}": method
    for module in (pb, lock_pb2, election_pb2, overload_pb2, top_pb2, usage_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
METHODS["/etcdpy.Learner/CatchUp"] = METHODS["/etcdserverpb.Maintenance/Snapshot"]  # it has the same messages
METHODS["/etcdpy.Recovery/Describe"] = METHODS["/etcdpy.Learner/CatchUp"]
# As in etcd, these tell every user whether a lease exists.
SHOW_LEASES = {LEASE + name for name in ("LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive")}


def request_about(method, *, exists: bool, member_id: int):
    """Return a request whose keys, lease, user, role, member and revision all exist, or all do not."""
    prefix, name, lease = (b"secret", "owner", LEASE_ID) if exists else (b"absent", "absent", 77)
    key, keys = prefix + b"/%03000d" % 0, {"key": prefix + b"/", "range_end": prefix + b"0"}
    operations = [{"request_range": keys}, {"request_txn": {"success": [{"request_delete_range": keys}]}}]
    fields = method.input_type.fields_by_name
    member_id = member_id if exists else 77
    values = {
        **(keys if "range_end" in fields else {"key": key}),
        "name": name if method.containing_service.name == "Auth" else prefix,
        "user": name,
        "role": name,
        "password": "wrong",
        "ID": member_id if method.containing_service.name == "Cluster" else lease,
        "targetID": member_id,
        "peerURLs": ["http://127.0.0.1:1"],
        "lease": lease,
        "keys": True,
        "ignore_value": True,
        "revision": 2 if exists else 10**9,
        "compare": [{"key": key}],
        "success": operations,
        "create_request": keys,
        "leader": {"key": key, "rev": 2, "lease": lease},
        "perm": keys,
    }
    return method.input_type._concrete_class(**{name: values[name] for name in values.keys() & fields.keys()})


@pytest.fixture(scope="module")
def roomy() -> Guarded:
    return Guarded()


def test_all_methods_are_compared(roomy) -> None:
    assert {path for path in roomy.router.paths if not path.startswith("/grpc.health.")} == set(METHODS)


@pytest.mark.release
@pytest.mark.parametrize("path", METHODS)
@pytest.mark.parametrize("state", ["roomy", "nearly_full"])
def test_the_answer_does_not_depend_on_what_exists(request, state, path) -> None:
    guarded = request.getfixturevalue(state)

    def answer(caller: str, *, exists: bool):
        message = request_about(METHODS[path], exists=exists, member_id=guarded.leader.member.member_id)
        call = guarded.call(path, message, caller)
        return call.sent, str(call.error)

    for caller in REFUSALS:
        if caller != "guest" or path not in SHOW_LEASES:
            assert answer(caller, exists=True) == answer(caller, exists=False), caller
