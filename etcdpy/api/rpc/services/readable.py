"""The one check that precedes each read of a client's keys: its permission, and known damage.

Other requests are applied whenever a read waits. They may revoke the caller's permission or replace the
store, and damage may be found. So a service gets the store only from `readable_store`, and opens its readers
before it waits again. An open reader stays at its revision, so it shows nothing that is written after the
check. It can still meet a damaged key, which `LongRead` looks for before each step.
"""

from typing import TYPE_CHECKING

from etcdpy.api.rpc.grpc.permissions import check_read
from etcdpy.proto.wire.kv_requests import keys_read

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.proto.wire.kv_requests import Read
    from etcdpy.state.mvcc import Store


def readable_store(member: MemberView, call: Call, read: Read) -> Store:
    """Return the store, or raise if the caller may not read the keys or they are known to be damaged."""
    state = member.state
    if state.auth.is_enabled:
        check_read(member, call, read)
    if not state.damage.is_healthy:
        member.guard.check_keys(keys_read(read))
    return state.store
