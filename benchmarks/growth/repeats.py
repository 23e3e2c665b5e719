"""The changes and short connections that are repeated on a state that does not grow.

Each row prepares a new server, and returns one repetition.
"""

import socket
import ssl
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.connections import SOCKET_SECONDS_MAX, Connection
from etcdpy.proto import lock_pb2
from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client

from .scene import Scene, get, key, put, wait_for_responses
from .sizes import LEASE_SECONDS, Work, enable_auth, exists, grant_roles, permission

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

# A message that is edited in place leaks in proportion to its size, so users and roles are large.
GRANTS = 200
HTTP_REQUEST = b"GET /version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"


def in_order(scene: Scene, *requests: Message) -> Work:
    return lambda: [scene.call(request) for request in requests]


def keys(scene: Scene) -> Work:
    txn = pb.TxnRequest(compare=[exists(key(0))], success=[put(0), get(0)])
    return in_order(scene, pb.PutRequest(key=key(0)), txn, pb.DeleteRangeRequest(key=key(0)))


def leases(scene: Scene) -> Work:
    def work() -> None:
        lease = scene.call(pb.LeaseGrantRequest(TTL=LEASE_SECONDS)).ID
        scene.client.put(key(0), lease=lease)
        scene.client.keep_alive(lease)
        scene.call(pb.LeaseRevokeRequest(ID=lease))

    return work


def watchers(scene: Scene) -> Work:
    stream = scene.watch(0)

    def work() -> None:
        stream.create(key=key(0))
        wait_for_responses(stream, 1)
        stream.cancel_watch(stream.responses.pop().watch_id)
        wait_for_responses(stream, 1)
        stream.responses.clear()

    return work


def locks(scene: Scene) -> Work:
    lease = scene.call(pb.LeaseGrantRequest(TTL=LEASE_SECONDS)).ID
    return lambda: scene.client.delete(scene.call(lock_pb2.LockRequest(name=b"lock", lease=lease)).key)


def users(scene: Scene) -> Work:
    add = pb.AuthUserAddRequest(name="user", password="password")
    return in_order(scene, add, pb.AuthUserDeleteRequest(name="user"))


def passwords(scene: Scene) -> Work:
    grant_roles(scene, GRANTS)
    return in_order(scene, pb.AuthUserChangePasswordRequest(name="user", password="password"))


def roles(scene: Scene) -> Work:
    return in_order(scene, pb.AuthRoleAddRequest(name="role"), pb.AuthRoleDeleteRequest(role="role"))


def role_grants(scene: Scene) -> Work:
    grant_roles(scene, GRANTS)
    revoke = pb.AuthUserRevokeRoleRequest(name="user", role="role-0")
    return in_order(scene, revoke, pb.AuthUserGrantRoleRequest(user="user", role="role-0"))


def permissions(scene: Scene) -> Work:
    grant_roles(scene, 1)
    scene.call_all(map(permission, range(GRANTS)))
    return in_order(scene, pb.AuthRoleRevokePermissionRequest(role="role-0", key=key(0)), permission(0))


def logins(scene: Scene) -> Work:
    enable_auth(scene)
    return partial(scene.client.log_in, "root", "password")


def members(scene: Scene) -> Work:
    member = scene.call(pb.MemberListRequest()).members[0]
    return in_order(scene, pb.MemberUpdateRequest(ID=member.ID, peerURLs=member.peerURLs))


def alarms(scene: Scene) -> Work:
    member_id = scene.call(pb.MemberListRequest()).members[0].ID
    actions = (pb.AlarmRequest.ACTIVATE, pb.AlarmRequest.DEACTIVATE)
    return in_order(
        scene, *(pb.AlarmRequest(action=a, memberID=member_id, alarm=pb.NOSPACE) for a in actions)
    )


def connect(scene: Scene) -> socket.socket:
    return socket.create_connection(("127.0.0.1", scene.server.client_port), SOCKET_SECONDS_MAX)


def read_version(link: socket.socket) -> None:
    with link, link.makefile("rb") as response:
        link.sendall(HTTP_REQUEST)
        if b" 200 " not in (text := response.read()):
            raise RuntimeError(f"unexpected response: {text!r}")


def tcp_connections(scene: Scene) -> Work:
    return lambda: connect(scene).close()


def http_connections(scene: Scene) -> Work:
    return lambda: read_version(connect(scene))


def grpc_connections(scene: Scene) -> Work:
    def work() -> None:
        with Client(scene.server.endpoint) as client:
            client.range(key(0))

    return work


def watch_connections(scene: Scene) -> Work:
    """Each connection closes while its watch is open."""

    def work() -> None:
        with Connection(scene.server.client_port) as connection:
            connection.watch(key(0))

    return work


def tls_connections(version: ssl.TLSVersion, scene: Scene) -> Work:
    context = scene.authority.trust(scene.authority.client())
    context.maximum_version = version
    return lambda: read_version(context.wrap_socket(connect(scene), server_hostname="127.0.0.1"))


class Repeat(NamedTuple):
    """A row. If it `writes_keys`, its history is compacted regularly."""

    prepare: Callable[[Scene], Work]
    writes_keys: bool = False
    uses_tls: bool = False
    flags: tuple[str, ...] = ()


REPEATS = {
    "repeat-keys": Repeat(keys, writes_keys=True),
    "repeat-leases": Repeat(leases, writes_keys=True),
    "repeat-watchers": Repeat(watchers),
    "repeat-locks": Repeat(locks, writes_keys=True),
    "repeat-users": Repeat(users),
    "repeat-passwords": Repeat(passwords),
    "repeat-roles": Repeat(roles),
    "repeat-role-grants": Repeat(role_grants),
    "repeat-permissions": Repeat(permissions),
    # A token is state until it expires, which by default takes longer than all rounds.
    "repeat-logins": Repeat(logins, flags=("--auth-token-ttl=2",)),
    "repeat-members": Repeat(members),
    "repeat-alarms": Repeat(alarms),
    "connect-tcp": Repeat(tcp_connections),
    "connect-http": Repeat(http_connections),
    "connect-grpc": Repeat(grpc_connections),
    "connect-watch": Repeat(watch_connections),
    "connect-tls12": Repeat(partial(tls_connections, ssl.TLSVersion.TLSv1_2), uses_tls=True),
    "connect-tls13": Repeat(partial(tls_connections, ssl.TLSVersion.TLSv1_3), uses_tls=True),
}
