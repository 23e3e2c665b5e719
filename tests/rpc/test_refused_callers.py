"""A refused caller learns nothing about the data and changes nothing, also when the volumes are full."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.rpc.services import Health, make_router
from etcdpy.server.space import volumes
from tests.rpc.fakes import RecordingCall
from tests.server.space_cluster import SpaceCluster
from tests.server.test_volumes import MB, set_free

pytestmark = pytest.mark.patches  # the simulator puts its own disk under the member

KV, LEASE, AUTH = "/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Auth/"
NO_LOGIN, DENIED = "etcdserver: user name is empty", "etcdserver: permission denied"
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
        self.router.start(self.router.method(path), call, request.SerializeToString())
        self.leader.run_pending()
        self.cluster.run_until(lambda: call.closed)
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


@pytest.mark.parametrize("name", DELETES)
def test_the_size_of_a_delete_is_estimated_only_for_a_caller_with_permission(nearly_full, name) -> None:
    path, request = DELETES[name]
    with patch.object(volumes, "estimate_delete", wraps=volumes.estimate_delete) as estimate:
        for caller, refusal in REFUSALS.items():
            assert nearly_full.call(path, request, caller).error.message == refusal
    estimate.assert_not_called()
    for caller in ("owner", "root"):
        assert "at a time" in nearly_full.call(path, request, caller).error.message
