"""Authentication and permission checks for calls, done by the services before they respond.

A caller is identified by a token in the metadata, or by the common name in a verified certificate.
Certificates are used only with `--client-cert-auth`. They are never used for calls through a gateway, because
the certificate would belong to the gateway and not to the caller (CVE-2018-16886).

Except for `check_user`, `check_admin`, `may_write` and `busiest_user`, call these functions only while auth
is enabled. Writes are checked again when they are applied (`server.apply.permissions`).
"""

from collections import Counter
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.proto.rpc_pb2 import DeleteRangeRequest, LeaseRevokeRequest
from etcdpy.proto.wire.kv_requests import (
    DecodedDelete,
    DecodedPut,
    DecodedRange,
    DecodedTxn,
    MessageTxn,
    convert_delete,
)
from etcdpy.state.auth import NO_USER, AuthError, AuthInfo
from etcdpy.state.auth.errors import AuthOldRevision, InvalidAuthToken, UserEmpty

if TYPE_CHECKING:
    from collections.abc import Sequence

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.proto.wire.kv_requests import Operation, Read
    from etcdpy.server.space.delete_size import DeletingRequest
    from etcdpy.state.auth.tokens import Session

# The metadata key that JSON gateways add to every forwarded RPC.
GATEWAY_MARK: Final = "grpcgateway-accept"
# The text must not name a token's error. A client without a password would treat that as permanent.
LOGIN_ENDED: Final = "etcdserver: the user of this call was deleted or has another password"

# Cached, because creating an AuthInfo takes 5% of the time of a put, and a few users make most requests.
_named_user: Final = lru_cache(maxsize=64)(AuthInfo)


def token_of(call: Call) -> str | None:
    """Return the caller's token, or None."""
    token = call.metadata.get("token")
    return call.metadata.get("authorization") if token is None else token


def auth_info(member: MemberView, call: Call, session: Session | None = None) -> AuthInfo:
    """Return the caller's identity, or `NO_USER` if there is no token or certificate.

    This also assigns the connection to that user for fair scheduling, unless it has waiting calls. Then it
    belongs to their `busiest_user`.

    Args:
        session: identifies the caller if the token has expired, as `call.login` does.

    Raises:
        InvalidAuthToken: the token is invalid.
    """
    auth = member.state.auth
    token = token_of(call)
    if token is not None:
        login = call.login
        known = login.username if login is not None and auth.accepts(login) else ""
        try:
            info = auth.identify(token)
            if known:  # any change of the accounts makes a JWT stale
                info = _named_user(known, auth.revision)
        except InvalidAuthToken:
            if session is not None and not session.is_revoked:
                known = session.username
            if not known:
                member.failure_log.rejected_token(call.peer)
                raise
            info = _named_user(known, auth.revision)
    elif member.config.client_cert_auth and GATEWAY_MARK not in call.metadata:
        name = call.certificate_name
        # An empty common name is treated as an unknown user.
        info = NO_USER if name is None else _named_user(name, auth.revision)
    else:
        return NO_USER
    client = call.client
    if not client.waiting:
        client.user = info.username
    if call.observation is not None:
        call.observation.identified(info.username)
    return info


def busiest_user(member: MemberView, calls: Sequence[Call]) -> str:
    """Return the user whose token is in most of these calls, or "" if it is invalid or there is none."""
    if not member.state.auth.is_enabled:
        return ""
    tokens = [token_of(call) for call in calls]
    token: str | None = Counter(tokens).most_common(1)[0][0]
    try:
        if token is not None:  # `auth_info` would log an expired token again at each tick
            return member.state.auth.identify(token).username
        return auth_info(member, calls[tokens.index(None)]).username
    except AuthError:
        return ""


def user_info(member: MemberView, call: Call) -> AuthInfo:
    """Return the caller's identity, and reject anonymous callers.

    Raises:
        InvalidAuthToken: the token is invalid.
        UserEmpty: there is neither a token nor a certificate.
    """
    info = auth_info(member, call)
    if info is NO_USER:
        raise UserEmpty
    return info


def check_user(member: MemberView, call: Call) -> None:
    """Raise an error if auth is enabled and the caller is anonymous or has an invalid token."""
    if member.state.auth.is_enabled:
        user_info(member, call)


def check_admin(member: MemberView, call: Call) -> None:
    """Raise an error if auth is enabled and the caller lacks the root role."""
    if member.state.auth.is_enabled:
        member.state.auth.check_admin(auth_info(member, call))


def check_read(member: MemberView, call: Call, read: Read) -> None:
    """Raise an error unless the caller may read all keys of a range or of a read-only Txn."""
    info = auth_info(member, call)
    if isinstance(read, DecodedRange):
        member.state.auth.check_read(info, read.key, read.range_end)
    else:
        member.state.permissions.check_txn(info, read)
    _check_revision(member, info)


def may_delete(member: MemberView, call: Call, request: DeletingRequest) -> bool:
    """Return whether the caller has all permissions for a request, according to this member's state.

    Raises:
        InvalidAuthToken: the token is invalid.
    """
    if isinstance(request, DeleteRangeRequest):
        return may_write(member, call, convert_delete(request))
    if not isinstance(request, LeaseRevokeRequest):
        return may_write(member, call, MessageTxn(request))
    info = auth_info(member, call)
    try:
        member.state.permissions.check_revoke(info, request)
    except AuthError:
        return False
    return True


def may_write(member: MemberView, call: Call, request: Operation) -> bool:
    """Like `may_delete`, for a decoded put, delete or Txn. Authentication may be disabled."""
    if not member.state.auth.is_enabled:
        return True
    info = auth_info(member, call)
    permissions = member.state.permissions
    try:
        if isinstance(request, DecodedPut):
            permissions.check_put(info, request)
        elif isinstance(request, DecodedDelete):
            permissions.check_delete(info, request)
        elif isinstance(request, DecodedTxn):
            permissions.check_txn(info, request)
    except AuthError:
        return False
    return True


def check_renewal(member: MemberView, call: Call, lease_id: int) -> None:
    """Raise an error unless the caller may keep a lease alive. The first renewal records its login."""
    state = member.state
    auth = state.auth
    login = call.login
    if login is not None and not auth.accepts(login):
        raise RpcError(Code.UNAVAILABLE, LOGIN_ENDED)
    info = user_info(member, call)
    state.permissions.check_lease(info, lease_id)
    # An older JWT without a password ID may be from before a new password.
    if login is None and token_of(call) is not None and (info.password_id or info.revision == auth.revision):
        call.login = auth.login_of(info.username)


def check_lease_keys(member: MemberView, call: Call, lease_ids: list[int]) -> None:
    """Raise an error unless the caller may see the keys attached to the leases."""
    member.state.permissions.check_lease_keys(user_info(member, call), lease_ids)


def _check_revision(member: MemberView, info: AuthInfo) -> None:
    """Raise AuthOldRevision unless a signed token matches this member's auth revision.

    The token may be newer than this member's state, in which case its permissions are not known here.
    """
    if info.revision not in (0, member.state.auth.revision):
        raise AuthOldRevision
