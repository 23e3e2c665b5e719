"""What the audit log records of each RPC. Only the fields that are named here reach a line."""

import json
from collections.abc import Callable
from typing import Any, Final

from etcdpy.foundation.redaction import hide_in_message
from etcdpy.operations.audit.lines import LENGTH_MAX, id_field, key_field, range_fields, text_field
from etcdpy.operations.audit.recorder import ADMIN, ALL, WRITES
from etcdpy.proto import election_pb2 as election
from etcdpy.proto import lock_pb2 as lock
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply.alarms import name_of
from etcdpy.server.member.account_log import permission_name

type Subject = Callable[[Any], str]

URLS_MAX: Final = 8


class Operation:
    """An RPC's name in the log, and the lowest level that records it.

    Attributes:
        subject: encodes the fields that say what a request is about.
        changes: whether a call changes something if it succeeds.
    """

    def __init__(
        self, name: str, level: int, request_type: Any = None, *subject: Subject, changes: bool = False
    ) -> None:
        self.name = name
        self.level = level
        self.request_type = request_type
        self.changes = changes
        self._subject = subject

    def subject(self, request: Any) -> str:
        return "" if request is None else "".join([encode(request) for encode in self._subject])


def _change(name: str, request_type: Any = None, *subject: Subject) -> Operation:
    return Operation(name, ADMIN, request_type, *subject, changes=True)


def _write(name: str, request_type: Any, *subject: Subject) -> Operation:
    return Operation(name, WRITES, request_type, *subject, changes=True)


def _user(attribute: str) -> Subject:
    return lambda request: text_field("target_user", getattr(request, attribute))


def _role(attribute: str) -> Subject:
    return lambda request: text_field("role", getattr(request, attribute))


def _member(attribute: str) -> Subject:
    return lambda request: id_field("target_member", getattr(request, attribute))


def _lease(attribute: str) -> Subject:
    return lambda request: id_field("lease", getattr(request, attribute))


def _key(request: Any) -> str:
    return key_field("key", request.key)


def _range(request: Any) -> str:
    return range_fields(request.key, request.range_end)


def _name(request: Any) -> str:
    return key_field("key", request.name)


def _leader_key(request: Any) -> str:
    return _key(request.leader)


def _permission(request: pb.AuthRoleGrantPermissionRequest) -> str:
    return text_field("permission", permission_name(request.perm)) + _range(request.perm)


def _peer_urls(request: Any) -> str:
    urls = [hide_in_message(url)[:LENGTH_MAX] for url in request.peerURLs[:URLS_MAX]]
    return f',"peer_urls":{json.dumps(urls, separators=(",", ":"))}'


def _learner(request: pb.MemberAddRequest) -> str:
    return ',"learner":true' if request.isLearner else ""


def _ttl(request: pb.LeaseGrantRequest) -> str:
    return f',"ttl":{request.TTL}'


def _compacted(request: pb.CompactionRequest) -> str:
    return f',"compact_revision":{request.revision}'


def _alarm(request: pb.AlarmRequest) -> str:
    return text_field("alarm", name_of(request.alarm)) + id_field("target_member", request.memberID)


def _version(request: pb.DowngradeRequest) -> str:
    return text_field("version", request.version)


PUT: Final = _write("put", pb.PutRequest, _key, _lease("lease"))
DELETE: Final = _write("delete", pb.DeleteRangeRequest, _range)
TXN: Final = _write("txn", pb.TxnRequest)
LEASE_GRANT: Final = _write("lease_grant", pb.LeaseGrantRequest, _lease("ID"), _ttl)
LEASE_REVOKE: Final = _write("lease_revoke", pb.LeaseRevokeRequest, _lease("ID"))
GET: Final = Operation("get", ALL, pb.RangeRequest, _range)
WATCH: Final = Operation("watch", ALL)
LOGIN: Final = Operation("login", ADMIN, pb.AuthenticateRequest)
MEMBER_ADD: Final = _change("member_add", pb.MemberAddRequest, _peer_urls, _learner)
MEMBER_REMOVE: Final = _change("member_remove", pb.MemberRemoveRequest, _member("ID"))
MEMBER_UPDATE: Final = _change("member_update", pb.MemberUpdateRequest, _member("ID"), _peer_urls)
ALARM: Final = _change("alarm", pb.AlarmRequest, _alarm)
DOWNGRADE: Final = _change("downgrade", pb.DowngradeRequest, _version)

# These RPCs do one of several things, depending on the field `action`.
_BY_ACTION: Final[dict[Operation, dict[int, Operation]]] = {
    ALARM: {
        pb.AlarmRequest.GET: Operation("alarm_list", ALL),
        pb.AlarmRequest.ACTIVATE: _change("alarm_raise", pb.AlarmRequest, _alarm),
        pb.AlarmRequest.DEACTIVATE: _change("alarm_disarm", pb.AlarmRequest, _alarm),
    },
    DOWNGRADE: {
        pb.DowngradeRequest.VALIDATE: Operation("downgrade_validate", ADMIN, pb.DowngradeRequest, _version),
        pb.DowngradeRequest.ENABLE: _change("downgrade_enable", pb.DowngradeRequest, _version),
        pb.DowngradeRequest.CANCEL: _change("downgrade_cancel"),
    },
}

_BY_SERVICE: Final[dict[str, dict[str, Operation]]] = {
    "etcdserverpb.KV": {
        "Range": GET,
        "RangeStream": GET,
        "Put": PUT,
        "DeleteRange": DELETE,
        "Txn": TXN,
        "Compact": _change("compact", pb.CompactionRequest, _compacted),
    },
    "etcdserverpb.Watch": {"Watch": WATCH},
    "etcdserverpb.Lease": {
        "LeaseGrant": LEASE_GRANT,
        "LeaseRevoke": LEASE_REVOKE,
        "LeaseTimeToLive": Operation("lease_get", ALL, pb.LeaseTimeToLiveRequest, _lease("ID")),
        "LeaseLeases": Operation("lease_list", ALL),
    },
    "etcdserverpb.Cluster": {
        "MemberAdd": MEMBER_ADD,
        "MemberRemove": MEMBER_REMOVE,
        "MemberUpdate": MEMBER_UPDATE,
        "MemberPromote": _change("member_promote", pb.MemberPromoteRequest, _member("ID")),
        "MemberList": Operation("member_list", ALL),
    },
    "etcdserverpb.Maintenance": {
        "Alarm": ALARM,
        "Status": Operation("status", ALL),
        "Defragment": _change("defragment"),
        "Hash": Operation("hash", ADMIN),
        "HashKV": Operation("hash_kv", ADMIN),
        "Snapshot": Operation("snapshot", ADMIN),
        "MoveLeader": _change("move_leader", pb.MoveLeaderRequest, _member("targetID")),
        "Downgrade": DOWNGRADE,
    },
    "etcdserverpb.Auth": {
        "Authenticate": LOGIN,
        "AuthEnable": _change("auth_enable"),
        "AuthDisable": _change("auth_disable"),
        "AuthStatus": Operation("auth_status", ALL),
        "UserAdd": _change("user_add", pb.AuthUserAddRequest, _user("name")),
        "UserDelete": _change("user_delete", pb.AuthUserDeleteRequest, _user("name")),
        "UserChangePassword": _change(
            "user_change_password", pb.AuthUserChangePasswordRequest, _user("name")
        ),
        "UserGrantRole": _change(
            "user_grant_role", pb.AuthUserGrantRoleRequest, _user("user"), _role("role")
        ),
        "UserRevokeRole": _change(
            "user_revoke_role", pb.AuthUserRevokeRoleRequest, _user("name"), _role("role")
        ),
        "UserGet": Operation("user_get", ALL, pb.AuthUserGetRequest, _user("name")),
        "UserList": Operation("user_list", ALL),
        "RoleAdd": _change("role_add", pb.AuthRoleAddRequest, _role("name")),
        "RoleDelete": _change("role_delete", pb.AuthRoleDeleteRequest, _role("role")),
        "RoleGrantPermission": _change(
            "role_grant_permission", pb.AuthRoleGrantPermissionRequest, _role("name"), _permission
        ),
        "RoleRevokePermission": _change(
            "role_revoke_permission", pb.AuthRoleRevokePermissionRequest, _role("role"), _range
        ),
        "RoleGet": Operation("role_get", ALL, pb.AuthRoleGetRequest, _role("role")),
        "RoleList": Operation("role_list", ALL),
    },
    "v3lockpb.Lock": {
        "Lock": _write("lock", lock.LockRequest, _name),
        "Unlock": _write("unlock", lock.UnlockRequest, _key),
    },
    "v3electionpb.Election": {
        "Campaign": _write("campaign", election.CampaignRequest, _name),
        "Proclaim": _write("proclaim", election.ProclaimRequest, _leader_key),
        "Resign": _write("resign", election.ResignRequest, _leader_key),
        "Leader": Operation("leader", ALL, election.LeaderRequest, _name),
        "Observe": Operation("observe", ALL, election.LeaderRequest, _name),
    },
    "etcdpy.Backup": {"MakeBase": _change("backup_base")},
    "etcdpy.Replica": {"BecomeReplica": _change("become_replica")},
    "etcdpy.Learner": {"CatchUp": Operation("catch_up", ALL)},
    "etcdpy.Recovery": {"Describe": Operation("describe_recovery", ALL)},
    "etcdpy.Usage": {"Scan": Operation("usage", ALL)},
    "etcdpy.Top": {"Count": Operation("top", ALL)},
    "etcdpy.Overload": {"SlowedClients": Operation("slowed_clients", ALL)},
}
# Keep-alives and health checks have no entry, because clients repeat them all the time.
BY_PATH: Final = {
    f"/{service}/{method}": operation
    for service, methods in _BY_SERVICE.items()
    for method, operation in methods.items()
}


def with_action(operation: Operation, request: Any) -> Operation:
    """Return the operation that a request selects, which is `operation` for most RPCs."""
    actions = _BY_ACTION.get(operation)
    return operation if actions is None or request is None else actions.get(request.action, operation)
