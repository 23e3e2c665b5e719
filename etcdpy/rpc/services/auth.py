"""The Auth service (etcdserverpb.Auth): users, roles and login.

All requests are proposed, reads included, as in etcd. Passwords are never written to the log: they are hashed
before the request is proposed.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from etcdpy.auth import NameTooLong
from etcdpy.bolt.page import KEY_BYTES_MAX
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.names import encode_name
from etcdpy.rpc.grpc.errors import FAULTS, to_rpc_error
from etcdpy.rpc.grpc.request_decoding import decode_request
from etcdpy.rpc.grpc.router import Kind, Method
from etcdpy.rpc.services.base import Service
from etcdpy.server.apply.requests import REQUEST_TYPES

if TYPE_CHECKING:
    from etcdpy.rpc.grpc.call import Call

# Methods that propose their request unchanged, with its field in InternalRaftRequest.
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
    """Requests on users, roles and authentication."""

    def methods(self) -> list[Method]:
        """Return the methods of this service for the router."""
        service = "/etcdserverpb.Auth/"
        proposed = [
            Method(service + name, Kind.UNARY, partial(self._propose, kind))
            for name, kind in PROPOSED.items()
        ]
        return [
            *proposed,
            Method(service + "UserAdd", Kind.UNARY, self.user_add),
            Method(service + "RoleAdd", Kind.UNARY, self.role_add),
            Method(service + "UserChangePassword", Kind.UNARY, self.user_change_password),
            Method(service + "Authenticate", Kind.UNARY, self.authenticate),
        ]

    def authenticate(self, call: Call, data: bytes) -> None:
        """Check a password and respond with a token."""
        request = decode_request(pb.AuthenticateRequest, data)
        self._member.authenticate(request, partial(self.send_result, call), call)

    def user_add(self, call: Call, data: bytes) -> None:
        """Add a user, with a password that may be empty, or without one."""
        request = decode_request(pb.AuthUserAddRequest, data)
        _check_new_name(request.name)
        if request.options.no_password:
            request.password = ""  # it is not used, and must not be written to the log
            self.propose(call, "auth_user_add", request)
        else:
            self._hash_and_propose(call, "auth_user_add", request)

    def role_add(self, call: Call, data: bytes) -> None:
        """Add a role without permissions."""
        request = decode_request(pb.AuthRoleAddRequest, data)
        _check_new_name(request.name)
        self.propose(call, "auth_role_add", request)

    def user_change_password(self, call: Call, data: bytes) -> None:
        """Change the password of a user. A request without a password may have one hashed by the client."""
        request = decode_request(pb.AuthUserChangePasswordRequest, data)
        if request.password:
            self._hash_and_propose(call, "auth_user_change_password", request)
        else:
            self.propose(call, "auth_user_change_password", request)

    def _hash_and_propose(
        self, call: Call, field: str, request: pb.AuthUserAddRequest | pb.AuthUserChangePasswordRequest
    ) -> None:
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

        self._member.hash_password(request.password, hashed, call)

    def _propose(self, kind: str, call: Call, data: bytes) -> None:
        self.propose(call, kind, decode_request(REQUEST_TYPES[kind], data))


def _check_new_name(name: str) -> None:
    """Refuse a name that is too long for a bbolt key. No snapshot can have it, and it ends members of etcd.

    Applying an entry does not check this, because members of earlier releases would then have another state.
    """
    if len(encode_name(name)) > KEY_BYTES_MAX:
        raise NameTooLong(f"etcdserver: user or role name is longer than {KEY_BYTES_MAX} bytes")
