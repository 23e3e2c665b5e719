"""The Auth service (etcdserverpb.Auth): users, roles and login.

As in etcd, all requests go through Raft, including reads. Plaintext passwords never reach the Raft log,
because they are hashed before the request is proposed.
"""

from functools import partial

from etcdpy.api.rpc.grpc.errors import FAULTS, to_rpc_error
from etcdpy.api.rpc.grpc.permissions import auth_info
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Method, RpcType
from etcdpy.api.rpc.services.base import Service
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.names import encode_name
from etcdpy.server.apply.requests import REQUEST_TYPES
from etcdpy.state.auth import NO_USER
from etcdpy.state.auth.errors import NameTooLong
from etcdpy.storage.bolt.page import KEY_BYTES_MAX
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.server.interfaces.proposals import Result

# Methods whose request is proposed unchanged, each mapped to its field in InternalRaftRequest.
PROPOSED = {
    "AuthEnable": "auth_enable",
    "AuthDisable": "auth_disable",
    "AuthStatus": "auth_status",
    "UserGet": "auth_user_get",
    "UserList": "auth_user_list",
    "UserDelete": "auth_user_delete",
    "UserGrantRole": "auth_user_grant_role",
    "UserRevokeRole": "auth_user_revoke_role",
    "RoleGet": "auth_role_get",
    "RoleList": "auth_role_list",
    "RoleDelete": "auth_role_delete",
    "RoleGrantPermission": "auth_role_grant_permission",
    "RoleRevokePermission": "auth_role_revoke_permission",
}


class Auth(Service):
    """Handles RPCs for users, roles and authentication."""

    def methods(self) -> list[Method]:
        service = "/etcdserverpb.Auth/"
        proposed = [
            Method(service + name, RpcType.UNARY, partial(self._propose, kind))
            for name, kind in PROPOSED.items()
        ]
        return [
            *proposed,
            Method(service + "UserAdd", RpcType.UNARY, self.user_add),
            Method(service + "RoleAdd", RpcType.UNARY, self.role_add),
            Method(service + "UserChangePassword", RpcType.UNARY, self.user_change_password),
            Method(service + "Authenticate", RpcType.UNARY, self.authenticate),
        ]

    def authenticate(self, call: Call, data: bytes) -> None:
        """Check a password and respond with a token."""
        request = decode_request(pb.AuthenticateRequest, data)
        call.client.logins += 1
        self._member.authenticate(request, partial(self._end_login, call), call)

    def _end_login(self, call: Call, result: Result) -> None:
        call.client.logins -= 1
        self.send_result(call, result)

    def user_add(self, call: Call, data: bytes) -> None:
        """Add a user. The password may be empty, or disabled with the `no_password` option."""
        request = decode_request(pb.AuthUserAddRequest, data)
        _check_new_name(request.name)
        if request.options.no_password:
            request.password = ""  # unused, and must not reach the Raft log
            self.propose(call, "auth_user_add", request)
        else:
            self._hash_and_propose(call, "auth_user_add", request)

    def role_add(self, call: Call, data: bytes) -> None:
        """Add a role without permissions."""
        request = decode_request(pb.AuthRoleAddRequest, data)
        _check_new_name(request.name)
        self.propose(call, "auth_role_add", request)

    def user_change_password(self, call: Call, data: bytes) -> None:
        """Change a user's password. If `password` is empty, the client may have sent a hash instead."""
        request = decode_request(pb.AuthUserChangePasswordRequest, data)
        if request.password:
            self._hash_and_propose(call, "auth_user_change_password", request)
        else:
            self.propose(call, "auth_user_change_password", request)

    def _hash_and_propose(
        self, call: Call, field: str, request: pb.AuthUserAddRequest | pb.AuthUserChangePasswordRequest
    ) -> None:
        member = self._member
        info = auth_info(member, call) if member.state.auth.is_enabled else NO_USER

        def find_old() -> bytes:
            # The new password is compared with the stored hash, so that setting the same one ends no streams.
            # The duration of the RPC reveals whether they match, so this is done only for root.
            auth = member.state.auth
            may_compare = auth.is_admin(info) and auth.has_user(request.name)
            return (auth.stored_password(request.name) or b"") if may_compare else b""

        def hashed(password_hash: str | None, error: Exception | None) -> None:
            if password_hash is None:
                call.fail(to_rpc_error(error or RuntimeError("no hash")))
                return
            request.password = ""
            request.hashedPassword = password_hash
            try:
                self.propose(call, field, request)
            except FAULTS as fault:
                call.fail(to_rpc_error(fault))

        member.hash_password(request.password, hashed, call, find_old)

    def _propose(self, kind: str, call: Call, data: bytes) -> None:
        self.propose(call, kind, decode_request(REQUEST_TYPES[kind], data))


def _check_new_name(name: str) -> None:
    """Reject a name that is too long for a bbolt key. It would break snapshots and crash etcd members.

    The check runs before the request is proposed. If it ran when the entry is applied, members on earlier
    releases would diverge.
    """
    if len(encode_name(name)) > KEY_BYTES_MAX:
        raise NameTooLong(f"etcdserver: user or role name is longer than {KEY_BYTES_MAX} bytes")
