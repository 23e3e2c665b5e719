"""Table of all RPCs of the client API: path, message types, and whether the RPC is safe to retry.

There are no generated stubs, because our messages are in their own descriptor pool.
`tests/client/test_client_rpcs.py` compares the table with the service descriptors.

`repeatable` means that the RPC is idempotent, so it can be retried when its outcome is unknown. Writes are
not repeatable: a second put would create another revision and could overwrite what another client has written
in between. A second Authenticate only creates another token, which expires unused.
"""

from dataclasses import dataclass

lazy from google.protobuf.message import Message

from etcdpy.proto import election_pb2 as election
from etcdpy.proto import health_pb2 as health
from etcdpy.proto import lock_pb2 as lock
from etcdpy.proto import rpc_pb2 as pb


@dataclass(frozen=True, slots=True, eq=False)
class UnaryRpc[Request: Message, Response: Message]:
    """An RPC with one request and one response."""

    path: str
    request: type[Request]
    response: type[Response]
    repeatable: bool = False


@dataclass(frozen=True, slots=True, eq=False)
class ServerStreamRpc[Request: Message, Response: Message]:
    """An RPC with one request and a stream of responses."""

    path: str
    request: type[Request]
    response: type[Response]


@dataclass(frozen=True, slots=True, eq=False)
class BidirectionalRpc[Request: Message, Response: Message]:
    """An RPC with a stream of requests and a stream of responses."""

    path: str
    request: type[Request]
    response: type[Response]


_KV = "/etcdserverpb.KV/"
RANGE = UnaryRpc(_KV + "Range", pb.RangeRequest, pb.RangeResponse, repeatable=True)
RANGE_STREAM = ServerStreamRpc(_KV + "RangeStream", pb.RangeRequest, pb.RangeStreamResponse)
PUT = UnaryRpc(_KV + "Put", pb.PutRequest, pb.PutResponse)
DELETE_RANGE = UnaryRpc(_KV + "DeleteRange", pb.DeleteRangeRequest, pb.DeleteRangeResponse)
TXN = UnaryRpc(_KV + "Txn", pb.TxnRequest, pb.TxnResponse)
COMPACT = UnaryRpc(_KV + "Compact", pb.CompactionRequest, pb.CompactionResponse)

WATCH = BidirectionalRpc("/etcdserverpb.Watch/Watch", pb.WatchRequest, pb.WatchResponse)

_LEASE = "/etcdserverpb.Lease/"
LEASE_GRANT = UnaryRpc(_LEASE + "LeaseGrant", pb.LeaseGrantRequest, pb.LeaseGrantResponse)
LEASE_REVOKE = UnaryRpc(_LEASE + "LeaseRevoke", pb.LeaseRevokeRequest, pb.LeaseRevokeResponse)
LEASE_KEEP_ALIVE = BidirectionalRpc(
    _LEASE + "LeaseKeepAlive", pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse
)
LEASE_TIME_TO_LIVE = UnaryRpc(
    _LEASE + "LeaseTimeToLive", pb.LeaseTimeToLiveRequest, pb.LeaseTimeToLiveResponse, repeatable=True
)
LEASE_LEASES = UnaryRpc(
    _LEASE + "LeaseLeases", pb.LeaseLeasesRequest, pb.LeaseLeasesResponse, repeatable=True
)

_CLUSTER = "/etcdserverpb.Cluster/"
MEMBER_ADD = UnaryRpc(_CLUSTER + "MemberAdd", pb.MemberAddRequest, pb.MemberAddResponse)
MEMBER_REMOVE = UnaryRpc(_CLUSTER + "MemberRemove", pb.MemberRemoveRequest, pb.MemberRemoveResponse)
MEMBER_UPDATE = UnaryRpc(_CLUSTER + "MemberUpdate", pb.MemberUpdateRequest, pb.MemberUpdateResponse)
MEMBER_LIST = UnaryRpc(_CLUSTER + "MemberList", pb.MemberListRequest, pb.MemberListResponse, repeatable=True)
MEMBER_PROMOTE = UnaryRpc(_CLUSTER + "MemberPromote", pb.MemberPromoteRequest, pb.MemberPromoteResponse)

_MAINTENANCE = "/etcdserverpb.Maintenance/"
ALARM = UnaryRpc(_MAINTENANCE + "Alarm", pb.AlarmRequest, pb.AlarmResponse)
STATUS = UnaryRpc(_MAINTENANCE + "Status", pb.StatusRequest, pb.StatusResponse, repeatable=True)
DEFRAGMENT = UnaryRpc(_MAINTENANCE + "Defragment", pb.DefragmentRequest, pb.DefragmentResponse)
HASH = UnaryRpc(_MAINTENANCE + "Hash", pb.HashRequest, pb.HashResponse, repeatable=True)
HASH_KV = UnaryRpc(_MAINTENANCE + "HashKV", pb.HashKVRequest, pb.HashKVResponse, repeatable=True)
SNAPSHOT = ServerStreamRpc(_MAINTENANCE + "Snapshot", pb.SnapshotRequest, pb.SnapshotResponse)
MOVE_LEADER = UnaryRpc(_MAINTENANCE + "MoveLeader", pb.MoveLeaderRequest, pb.MoveLeaderResponse)
DOWNGRADE = UnaryRpc(_MAINTENANCE + "Downgrade", pb.DowngradeRequest, pb.DowngradeResponse)

_AUTH = "/etcdserverpb.Auth/"
AUTH_ENABLE = UnaryRpc(_AUTH + "AuthEnable", pb.AuthEnableRequest, pb.AuthEnableResponse)
AUTH_DISABLE = UnaryRpc(_AUTH + "AuthDisable", pb.AuthDisableRequest, pb.AuthDisableResponse)
AUTH_STATUS = UnaryRpc(_AUTH + "AuthStatus", pb.AuthStatusRequest, pb.AuthStatusResponse, repeatable=True)
AUTHENTICATE = UnaryRpc(
    _AUTH + "Authenticate", pb.AuthenticateRequest, pb.AuthenticateResponse, repeatable=True
)
USER_ADD = UnaryRpc(_AUTH + "UserAdd", pb.AuthUserAddRequest, pb.AuthUserAddResponse)
USER_GET = UnaryRpc(_AUTH + "UserGet", pb.AuthUserGetRequest, pb.AuthUserGetResponse, repeatable=True)
USER_LIST = UnaryRpc(_AUTH + "UserList", pb.AuthUserListRequest, pb.AuthUserListResponse, repeatable=True)
USER_DELETE = UnaryRpc(_AUTH + "UserDelete", pb.AuthUserDeleteRequest, pb.AuthUserDeleteResponse)
USER_CHANGE_PASSWORD = UnaryRpc(
    _AUTH + "UserChangePassword", pb.AuthUserChangePasswordRequest, pb.AuthUserChangePasswordResponse
)
USER_GRANT_ROLE = UnaryRpc(_AUTH + "UserGrantRole", pb.AuthUserGrantRoleRequest, pb.AuthUserGrantRoleResponse)
USER_REVOKE_ROLE = UnaryRpc(
    _AUTH + "UserRevokeRole", pb.AuthUserRevokeRoleRequest, pb.AuthUserRevokeRoleResponse
)
ROLE_ADD = UnaryRpc(_AUTH + "RoleAdd", pb.AuthRoleAddRequest, pb.AuthRoleAddResponse)
ROLE_GET = UnaryRpc(_AUTH + "RoleGet", pb.AuthRoleGetRequest, pb.AuthRoleGetResponse, repeatable=True)
ROLE_LIST = UnaryRpc(_AUTH + "RoleList", pb.AuthRoleListRequest, pb.AuthRoleListResponse, repeatable=True)
ROLE_DELETE = UnaryRpc(_AUTH + "RoleDelete", pb.AuthRoleDeleteRequest, pb.AuthRoleDeleteResponse)
ROLE_GRANT_PERMISSION = UnaryRpc(
    _AUTH + "RoleGrantPermission", pb.AuthRoleGrantPermissionRequest, pb.AuthRoleGrantPermissionResponse
)
ROLE_REVOKE_PERMISSION = UnaryRpc(
    _AUTH + "RoleRevokePermission", pb.AuthRoleRevokePermissionRequest, pb.AuthRoleRevokePermissionResponse
)

LOCK = UnaryRpc("/v3lockpb.Lock/Lock", lock.LockRequest, lock.LockResponse)
UNLOCK = UnaryRpc("/v3lockpb.Lock/Unlock", lock.UnlockRequest, lock.UnlockResponse)

_ELECTION = "/v3electionpb.Election/"
CAMPAIGN = UnaryRpc(_ELECTION + "Campaign", election.CampaignRequest, election.CampaignResponse)
PROCLAIM = UnaryRpc(_ELECTION + "Proclaim", election.ProclaimRequest, election.ProclaimResponse)
LEADER = UnaryRpc(_ELECTION + "Leader", election.LeaderRequest, election.LeaderResponse, repeatable=True)
OBSERVE = ServerStreamRpc(_ELECTION + "Observe", election.LeaderRequest, election.LeaderResponse)
RESIGN = UnaryRpc(_ELECTION + "Resign", election.ResignRequest, election.ResignResponse)

_HEALTH = "/grpc.health.v1.Health/"
HEALTH_CHECK = UnaryRpc(
    _HEALTH + "Check", health.HealthCheckRequest, health.HealthCheckResponse, repeatable=True
)
HEALTH_LIST = UnaryRpc(_HEALTH + "List", health.HealthListRequest, health.HealthListResponse, repeatable=True)
HEALTH_WATCH = ServerStreamRpc(_HEALTH + "Watch", health.HealthCheckRequest, health.HealthCheckResponse)
