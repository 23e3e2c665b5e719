"""The gRPC services of etcd, one module each.

    kv, watch, lease, cluster, maintenance, auth    etcd's core API
    lock, election       built on KV, Lease and Watch through `internal_calls`
    health               the standard gRPC health service
    usage, top, overload    etcdpy's extensions: database usage, traffic and throttled clients
    base                 response headers, proposals and their results
    range_call           one Range RPC, and all that it waits for
    range_stream         one RangeStream RPC
    read_only_txn        one Txn without writes
    long_read            runs the generators of those three: waiting, cancelling and checking
    readable             the check of a read's permission, and for known damage
    checked_write        the waits before a write, if no peer could repair this member
    request_fetch        the wait for an RPC's pages, if the file is larger than memory
    shared_list          lets identical Ranges wait for one response
    large_response       reads and sends a large Range or Txn response in steps
    list_buffer          a large list between its read and its sending
    read_sizes           estimates the size of a read that has to wait
    unfinished_reply     ends a partly sent response with a status
    long_calls           ends other streams and waiting locks when their login ends
    watch_rights         checks the permissions of new and open watches
    watch_starts         ends the watches that start far ahead of the cluster

A method receives a call and the serialized request. It responds before it returns, or later from a callback.
"""

from collections.abc import Iterable
from functools import partial

from etcdpy.api.rpc.grpc.permissions import busiest_user
from etcdpy.api.rpc.grpc.router import CallTracing, Method, Router
from etcdpy.api.rpc.services.auth import Auth
from etcdpy.api.rpc.services.cluster import Cluster
from etcdpy.api.rpc.services.election import Election
from etcdpy.api.rpc.services.health import Health
from etcdpy.api.rpc.services.internal_calls import InternalClient
from etcdpy.api.rpc.services.kv import KV
from etcdpy.api.rpc.services.lease import Lease
from etcdpy.api.rpc.services.lock import Lock
from etcdpy.api.rpc.services.long_calls import LongCalls
from etcdpy.api.rpc.services.maintenance import Maintenance
from etcdpy.api.rpc.services.overload import Overload
from etcdpy.api.rpc.services.top import Top
from etcdpy.api.rpc.services.usage import Usage
from etcdpy.api.rpc.services.watch import Watch
lazy from etcdpy.api.rpc.grpc.member_view import MemberView


def make_router(
    member: MemberView,
    health: Health,
    *,
    stops_on_defragment: bool = False,
    is_rewound: bool = False,
    tracing: CallTracing | None = None,
    further: Iterable[Method] = (),
) -> Router:
    """Return the router of a client port, with all services of this package.

    Args:
        stops_on_defragment: whether the health service reports NOT_SERVING during defragmentation.
        is_rewound: see `watch_starts.StartChecks`.
        further: additional gRPC methods from other packages.
    """
    maintenance = Maintenance(member, health if stops_on_defragment else None)
    watch = Watch(member, is_rewound=is_rewound)
    top = Top(member, watch.streams)
    services = (KV(member), watch, Lease(member), Cluster(member), maintenance, Auth(member))
    methods = [method for service in services for method in service.methods()]
    if tracing is not None:
        methods = [tracing.trace_method(method) for method in methods]
    client = InternalClient(methods, member.work)
    methods += [*health.methods(), *Lock(client).methods(), *Election(client).methods()]
    methods += [*Usage(member).methods(), *top.methods(), *Overload(member).methods(), *further]
    long_calls = LongCalls(member)
    methods = [long_calls.track(method) for method in methods]
    router = Router(member, methods) if tracing is None else tracing.make_router(member, methods)
    router.backpressure.busiest_user = partial(busiest_user, member)
    top.paths = router.paths
    router.checks += (health.notify, long_calls.forget_ended)
    return router


__all__ = ["Health", "make_router"]
