"""Confirms that a member has all acknowledged writes. The Snapshot RPC does not check that."""

from contextlib import suppress
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.errors import FailedPrecondition, Unimplemented
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.transport.caller import Caller, Timeout

# A learner refuses all linearizable reads of etcd's API. The gRPC proxy must not forward this RPC, so it is
# not in `rpcs`.
_AT_LEARNER: Final = rpcs.UnaryRpc(
    "/etcdpy.Learner/CatchUp", pb.SnapshotRequest, pb.SnapshotResponse, repeatable=True
)


async def catch_up(caller: Caller, endpoint: str | None, timeout: Timeout) -> str:
    """Make a linearizable read at an endpoint, or at any that responds, and return it. Raises EtcdError."""
    # Unlike a Range, this read needs no permission for a key, and works during any alarm.
    request = pb.MemberListRequest(linearizable=True)
    if endpoint is None and len(caller.endpoints) > 1:
        with suppress(FailedPrecondition):  # this call only moves on to a member that responds
            await caller.call(rpcs.MEMBER_LIST, request, timeout=timeout)
    endpoint = endpoint or caller.current_endpoint.text
    try:
        await caller.call(rpcs.MEMBER_LIST, request, timeout=timeout, endpoint=endpoint)
    except FailedPrecondition as refusal:
        try:
            await caller.call(_AT_LEARNER, pb.SnapshotRequest(), timeout=timeout, endpoint=endpoint)
        except Unimplemented:
            raise refusal from None
    return endpoint
