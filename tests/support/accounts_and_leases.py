"""Changes users, roles and leases in the ways in which the members of a healthy cluster could differ."""

from functools import partial
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Permission, UserAddOptions
from tests.support.client import Client
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from etcdpy.testing.cluster import ClusterMember


def change_accounts_and_leases(member: ClusterMember, number: int) -> None:
    """Make changes that no other `number` makes, and check only that the member has answered each."""
    name = f"name{number}"
    # Go sorts more than 12 permissions with equal keys differently in each release. The last one is invalid.
    permissions = [Permission(key=b"%d" % (end % 2), range_end=b"z%d" % end) for end in range(14)]
    permissions += [*permissions[:4], Permission(key=b"z", range_end=b"a")]
    requests = [
        pb.AuthUserAddRequest(name=name, password="secret"),
        pb.AuthUserAddRequest(name=f"gone{number}", options=UserAddOptions(no_password=True)),
        pb.AuthRoleAddRequest(name=name),
        *(pb.AuthRoleGrantPermissionRequest(name=name, perm=permission) for permission in permissions),
        pb.AuthUserGrantRoleRequest(user=name, role=name),
        pb.AuthUserDeleteRequest(name=f"gone{number - 1}"),
        pb.LeaseGrantRequest(ID=2 * number + 1, TTL=1),  # each member raises it to its own minimum
        pb.LeaseGrantRequest(ID=2 * number + 2, TTL=3600),
    ]
    with Client(member.endpoint) as client:
        for request in requests:
            eventually(partial(_is_answered, client, request))


def _is_answered(client: Client, request: Message) -> bool:
    return getattr(client.outcome(request), "code", "") != "UNAVAILABLE"
