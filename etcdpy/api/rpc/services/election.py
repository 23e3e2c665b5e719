"""The Election service (v3electionpb.Election): leader elections and the values that leaders publish.

An election is a lock with a value. Each candidate writes a key under the election's name. The owner of the
oldest key is the leader, and the key holds the value that the leader proclaims. A leader is identified by its
key and the key's create revision, so a former leader cannot use a key that was deleted and recreated.
"""

from collections.abc import Callable
from functools import partial

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Method, RpcType
from etcdpy.api.rpc.services.internal_calls import (
    DeletionWait,
    InternalCall,
    InternalClient,
    created_at,
    key_of_lease,
    key_prefix,
    prefix_range,
)
from etcdpy.foundation.key_prefixes import prefix_end
from etcdpy.proto import kv_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.election_pb2 import (
    CampaignRequest,
    CampaignResponse,
    LeaderKey,
    LeaderRequest,
    LeaderResponse,
    ProclaimRequest,
    ProclaimResponse,
    ResignRequest,
    ResignResponse,
)
lazy from etcdpy.api.rpc.grpc.call import Call

MISSING_LEADER = '"leader" field must be provided'
NO_LEADER = "election: no leader"
NOT_LEADER = "election: not leader"
CLOSED_EARLY = "election: observe closed early"


class Election:
    """Handles election RPCs from candidates, leaders and observers."""

    def __init__(self, client: InternalClient) -> None:
        self._client = client

    def methods(self) -> list[Method]:
        service = "/v3electionpb.Election/"
        return [
            Method(service + "Campaign", RpcType.UNARY, self.campaign),
            Method(service + "Proclaim", RpcType.UNARY, self.proclaim),
            Method(service + "Leader", RpcType.UNARY, self.leader),
            Method(service + "Observe", RpcType.SERVER_STREAM, self.observe),
            Method(service + "Resign", RpcType.UNARY, self.resign),
        ]

    def campaign(self, call: Call, data: bytes) -> None:
        """Join an election, and respond once the caller has become the leader."""
        request = decode_request(CampaignRequest, data)
        self._client.with_lease(call, request.lease, _CampaignCall(self._client, call, request).start)

    def proclaim(self, call: Call, data: bytes) -> None:
        """Replace the value that the leader publishes."""
        request = decode_request(ProclaimRequest, data)
        _check_leader(request)

        def proclaimed(header: pb.ResponseHeader) -> None:
            call.reply(ProclaimResponse(header=header).SerializeToString())

        def write(lease_id: int) -> None:
            request.leader.lease = lease_id
            _proclaim(self._client, call, request.leader, request.value, proclaimed, call.fail)

        self._client.with_lease(call, request.leader.lease, write)

    def resign(self, call: Call, data: bytes) -> None:
        """Delete the key of a leader or a waiting candidate."""
        request = decode_request(ResignRequest, data)
        _check_leader(request)

        def resigned(response: pb.TxnResponse) -> None:
            call.reply(ResignResponse(header=response.header).SerializeToString())

        self._client.txn(call, _resign_txn(request.leader), resigned)

    def leader(self, call: Call, data: bytes) -> None:
        """Respond with the current leader."""

        def found(response: pb.RangeResponse) -> None:
            if response.kvs:
                message = LeaderResponse(header=response.header, kv=response.kvs[0])
                call.reply(message.SerializeToString())
            else:
                call.fail(RpcError(Code.UNKNOWN, NO_LEADER))

        prefix = key_prefix(decode_request(LeaderRequest, data).name)
        self._client.range(call, prefix_range(prefix, pb.RangeRequest.ASCEND), found)

    def observe(self, call: Call, data: bytes) -> None:
        """Stream the current leader, followed by each new leader and each newly proclaimed value."""
        prefix = key_prefix(decode_request(LeaderRequest, data).name)
        _ObserveCall(self._client, call, prefix).start()


def _check_leader(request: ProclaimRequest | ResignRequest) -> None:
    if not request.HasField("leader"):
        raise RpcError(Code.UNKNOWN, MISSING_LEADER)


def _proclaim(
    client: InternalClient,
    call: Call,
    leader: LeaderKey,
    value: bytes,
    done: Callable[[pb.ResponseHeader], None],
    on_error: Callable[[RpcError], None],
) -> None:
    def written(response: pb.TxnResponse) -> None:
        if response.succeeded:
            done(response.header)
        else:
            on_error(RpcError(Code.UNKNOWN, NOT_LEADER))

    put = pb.RequestOp(request_put=pb.PutRequest(key=leader.key, value=value, lease=leader.lease))
    txn = pb.TxnRequest(compare=[created_at(leader.key, leader.rev)], success=[put])
    client.txn(call, txn, written, on_error)


def _resign_txn(leader: LeaderKey) -> pb.TxnRequest:
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=leader.key))
    return pb.TxnRequest(compare=[created_at(leader.key, leader.rev)], success=[delete])


class _CampaignCall:
    """One Campaign RPC. If the caller cancels while waiting, its candidate key is deleted."""

    def __init__(self, client: InternalClient, call: Call, request: CampaignRequest) -> None:
        self._client = client
        self._call = call
        self._request = request
        self._leader = LeaderKey(name=request.name)
        self._header = pb.ResponseHeader()

    def start(self, lease_id: int) -> None:
        """Write the candidate's key, unless it exists."""
        key = key_of_lease(self._request.name, lease_id)
        self._leader.key = key
        self._leader.lease = lease_id
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=self._request.value, lease=lease_id))
        get = pb.RequestOp(request_range=pb.RangeRequest(key=key))
        txn = pb.TxnRequest(compare=[created_at(key, 0)], success=[put], failure=[get])
        self._client.txn(self._call, txn, self._on_key_written)

    def _on_key_written(self, response: pb.TxnResponse) -> None:
        call = self._call
        self._header = response.header
        self._leader.rev = response.header.revision
        existing = None if response.succeeded else response.responses[0].response_range.kvs[0]
        if existing is not None:
            self._leader.rev = existing.create_revision
        if call.closed:
            if not self._request.lease:
                self._resign()
            return
        call.on_cancel = self._resign
        if existing is not None and existing.value != self._request.value:
            value = self._request.value
            _proclaim(self._client, call, self._leader, value, lambda _: self._wait(), self._resign_and_fail)
        else:
            self._wait()

    def _wait(self) -> None:
        if self._call.closed:
            return
        prefix = key_prefix(self._request.name)
        deletions = DeletionWait(self._client, self._call, prefix, self._leader.rev)
        self._call.on_cancel = partial(self._on_cancel, deletions)
        deletions.start(self._elected, self._call.fail)

    def _elected(self) -> None:
        message = CampaignResponse(header=self._header, leader=self._leader)
        self._call.reply(message.SerializeToString())

    def _resign_and_fail(self, error: RpcError) -> None:
        if not self._call.closed:
            self._resign()
            self._call.fail(error)

    def _on_cancel(self, deletions: DeletionWait) -> None:
        deletions.cancel()
        self._resign()

    def _resign(self) -> None:
        self._client.clean_up(self._call, "Txn", _resign_txn(self._leader))


class _ObserveCall:
    """One Observe RPC, which streams the leader's proclaimed values and follows leader changes.

    Each watch starts right after the last revision sent, so the client sees every value of a leader that it
    is observing. It can miss a leader that is elected and gone between a deletion and our next read. The
    client's backpressure applies to the watch.
    """

    def __init__(self, client: InternalClient, call: Call, prefix: bytes) -> None:
        self._client = client
        self._call = call
        self._prefix = prefix
        self._watch: InternalCall | None = None

    def start(self) -> None:
        self._call.on_cancel = self._cancel_watch
        self._call.on_writable = self._on_writable
        self._find_leader()

    def _find_leader(self) -> None:
        if not self._call.closed:
            request = prefix_range(self._prefix, pb.RangeRequest.ASCEND)
            self._client.range(self._call, request, self._on_leader_read, self._fail)

    def _on_leader_read(self, response: pb.RangeResponse) -> None:
        if self._call.closed:
            return
        if response.kvs:
            self._send(response.header, response.kvs[0])
            self._watch_leader(response.kvs[0].key, response.header.revision)
            return
        request = pb.WatchCreateRequest(
            key=self._prefix,
            range_end=prefix_end(self._prefix),
            start_revision=response.header.revision + 1,
            filters=[pb.WatchCreateRequest.NODELETE],
        )
        self._watch = self._client.watch(self._call, request, self._on_new_leader, self._fail)

    def _on_new_leader(self, response: pb.WatchResponse) -> None:
        self._cancel_watch()
        kv = response.events[0].kv
        response.header.revision = kv.mod_revision
        self._send(response.header, kv)
        self._client.call_soon(lambda: self._watch_leader(kv.key, kv.mod_revision))

    def _watch_leader(self, key: bytes, revision: int) -> None:
        if not self._call.closed:
            request = pb.WatchCreateRequest(key=key, start_revision=revision + 1)
            self._watch = self._client.watch(self._call, request, self._on_leader_events, self._fail)

    def _on_leader_events(self, response: pb.WatchResponse) -> None:
        for event in response.events:
            if event.type == kv_pb2.Event.DELETE:
                self._cancel_watch()
                self._client.call_soon(self._find_leader)
                return
            response.header.revision = event.kv.mod_revision
            self._send(response.header, event.kv)

    def _send(self, header: pb.ResponseHeader, kv: kv_pb2.KeyValue) -> None:
        self._call.send(LeaderResponse(header=header, kv=kv).SerializeToString())

    def _on_writable(self) -> None:
        watch = self._watch
        if watch is not None and watch.on_writable is not None:
            watch.on_writable()

    def _cancel_watch(self) -> None:
        if self._watch is not None:
            self._watch.cancel()
            self._watch = None

    def _fail(self, error: RpcError) -> None:
        self._cancel_watch()
        self._call.fail(RpcError(Code.UNKNOWN, CLOSED_EARLY))
