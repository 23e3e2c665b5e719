"""In-process calls from the Lock and Election services to KV, Lease and Watch.

Lock and Election use the public services as a client would, with the metadata of the original RPC. Their
reads, writes and watches therefore pass the same validation, quota and permission checks. As in etcd, an
error in an internal call fails the original RPC with code Unknown and the same message.

Callbacks run while the member is applying an entry, so follow-up work after a write or an event is deferred
to the scheduler. This also spreads the load when one entry wakes thousands of waiters.
"""

from collections.abc import Callable, Iterable, Mapping

lazy from google.protobuf.message import Message

from etcdpy.api.rpc.grpc.call import Call
from etcdpy.api.rpc.grpc.errors import FAULTS, Code, RpcError
from etcdpy.api.rpc.services.watch_rights import WITHDRAWN
from etcdpy.foundation.key_prefixes import prefix_end
from etcdpy.proto import kv_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.auth import Login
lazy from etcdpy.api.rpc.grpc.router import Method
lazy from etcdpy.server.interfaces.scheduler import Scheduler

type OnError = Callable[[RpcError], None]

SESSION_TTL_S = 60
COMPACTED = "etcdserver: mvcc: required revision has been compacted"


class InternalCall(Call):
    """An in-process call from one service to another. Its responses are passed to callbacks."""

    __slots__ = ("_closed", "_on_error", "_on_response", "caller", "is_cleanup")

    def __init__(
        self, path: str, caller: Call, on_response: Callable[[bytes], None], on_error: OnError
    ) -> None:
        """Create an internal call that inherits the metadata and deadline of `caller`, the client's RPC."""
        super().__init__(path, caller.metadata, caller.peer, caller.deadline, caller.client)
        self.caller = caller
        self.is_cleanup = False
        """Whether the call removes what `caller` has written, and so must outlive it."""
        self.observation = caller.observation
        self.login = caller.login
        self._on_response = on_response
        self._on_error = on_error
        self._closed = False

    def run(self, methods: Mapping[str, Method], data: bytes) -> None:
        """Invoke the handler for this call's path with the serialized request."""
        try:
            methods[self.path].handler(self, data)
        except FAULTS as error:
            self.fail_with(error)

    def cancel(self) -> None:
        """End the call. No callback is called afterwards."""
        if not self._closed:
            on_cancel = self.on_cancel
            self.finish()
            if on_cancel is not None:
                on_cancel()

    # The `Call` methods, used by the service that handles this call.

    def reply(self, message: bytes) -> None:
        """Receive the response of a unary call."""
        if not self._closed:
            on_response = self._on_response
            self.finish()
            on_response(message)

    def send(self, message: bytes) -> None:
        """Receive one message of a stream."""
        if not self._closed:
            self._on_response(message)

    def finish(self) -> None:
        """Receive the end of a stream."""
        if self._closed:
            return
        self._closed = True
        # Break the reference cycles between this call and both services.
        self.on_message = None
        self.on_half_close = None
        self.on_cancel = None
        self.on_writable = None
        del self._on_response, self._on_error

    def fail(self, error: RpcError) -> None:
        """Receive an error, which ends the call."""
        if not self._closed:
            on_error = self._on_error
            self.finish()
            if error.message == WITHDRAWN:  # the client has to log in again, and UNAVAILABLE tells it so
                self.caller.abort(error)
            on_error(RpcError(Code.UNKNOWN, error.message))

    def pause_reading(self) -> None:
        """Do nothing: the only request has been read already."""

    def resume_reading(self) -> None:
        """Do nothing: the only request has been read already."""

    @property
    def pending_bytes(self) -> int:
        """The unsent bytes of the client's RPC, so that its backpressure applies to internal streams."""
        return self.caller.pending_bytes

    @property
    def closed(self) -> bool:
        return self._closed

    @property
    def has_unread_input(self) -> bool:
        return self.caller.has_unread_input

    @property
    def is_abandoned(self) -> bool:
        return not self.is_cleanup and self.caller.is_abandoned

    @property
    def certificate_name(self) -> str | None:
        return self.caller.certificate_name


class InternalClient:
    """Calls KV, Lease and Watch on behalf of a client's RPC. By default, an error fails that RPC."""

    def __init__(self, methods: Iterable[Method], scheduler: Scheduler) -> None:
        self._methods = {method.path: method for method in methods}
        self._scheduler = scheduler

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Schedule a callback for a later iteration of the event loop."""
        self._scheduler.add(callback)

    def txn(
        self,
        caller: Call,
        request: pb.TxnRequest,
        done: Callable[[pb.TxnResponse], None],
        on_error: OnError | None = None,
    ) -> None:
        """Call KV.Txn."""
        on_response = _decoding(pb.TxnResponse, done)
        call = InternalCall("/etcdserverpb.KV/Txn", caller, on_response, on_error or caller.fail)
        call.run(self._methods, request.SerializeToString())

    def range(
        self,
        caller: Call,
        request: pb.RangeRequest,
        done: Callable[[pb.RangeResponse], None],
        on_error: OnError | None = None,
    ) -> None:
        """Call KV.Range."""
        on_response = _decoding(pb.RangeResponse, done)
        call = InternalCall("/etcdserverpb.KV/Range", caller, on_response, on_error or caller.fail)
        call.run(self._methods, request.SerializeToString())

    def delete(self, caller: Call, key: bytes, done: Callable[[pb.DeleteRangeResponse], None]) -> None:
        """Call KV.DeleteRange with one key."""
        on_response = _decoding(pb.DeleteRangeResponse, done)
        call = InternalCall("/etcdserverpb.KV/DeleteRange", caller, on_response, caller.fail)
        call.run(self._methods, pb.DeleteRangeRequest(key=key).SerializeToString())

    def clean_up(self, caller: Call, method: str, request: Message) -> None:
        """Call a method of KV that removes a waiter's key, even if the client's RPC has ended."""
        call = InternalCall("/etcdserverpb.KV/" + method, caller, lambda _: None, caller.fail)
        call.is_cleanup = True
        if caller.login is not None:  # after a new password, the key would block all later waiters
            call.login = Login(caller.login.username)
        call.run(self._methods, request.SerializeToString())

    def with_lease(self, caller: Call, lease_id: int, done: Callable[[int], None]) -> None:
        """Call `done` with `lease_id`, or with a new lease if it is 0. The new lease is never renewed."""
        if lease_id:
            done(lease_id)
            return
        on_response = _decoding(pb.LeaseGrantResponse, lambda response: done(response.ID))
        call = InternalCall("/etcdserverpb.Lease/LeaseGrant", caller, on_response, caller.fail)
        call.run(self._methods, pb.LeaseGrantRequest(TTL=SESSION_TTL_S).SerializeToString())

    def watch(
        self,
        caller: Call,
        request: pb.WatchCreateRequest,
        on_events: Callable[[pb.WatchResponse], None],
        on_error: OnError,
    ) -> InternalCall:
        """Start a watch. Cancel the returned call to stop it. If the watch fails, `on_error` runs."""

        def received(response: pb.WatchResponse) -> None:
            if response.canceled:
                call.cancel()
                reason = COMPACTED if response.compact_revision else response.cancel_reason
                on_error(RpcError(Code.UNKNOWN, reason))
            elif response.events:
                on_events(response)

        call = InternalCall(
            "/etcdserverpb.Watch/Watch", caller, _decoding(pb.WatchResponse, received), on_error
        )
        call.run(self._methods, b"")
        if call.on_message is not None:
            call.on_message(pb.WatchRequest(create_request=request).SerializeToString())
        return call


class DeletionWait:
    """Waits for the deletion of all keys under a prefix that were created before a given revision.

    Only the newest of these keys is watched, so that each deletion wakes one waiter.
    """

    def __init__(self, client: InternalClient, caller: Call, prefix: bytes, revision: int) -> None:
        """Prepare to wait. `revision` is the create revision of the waiter's own key."""
        self._client = client
        self._caller = caller
        self._request = prefix_range(prefix, pb.RangeRequest.DESCEND)
        self._request.max_create_revision = revision - 1
        self._watch: InternalCall | None = None
        self._done: Callable[[], None]
        self._on_error: OnError

    def start(self, done: Callable[[], None], on_error: OnError) -> None:
        """Start waiting. `done` is called when no older key is left."""
        self._done = done
        self._on_error = on_error
        self._client.call_soon(self._find_newest)

    def cancel(self) -> None:
        """Stop waiting."""
        if self._watch is not None:
            self._watch.cancel()

    def _find_newest(self) -> None:
        if not self._caller.closed:
            self._client.range(self._caller, self._request, self._on_newest, self._on_error)

    def _on_newest(self, response: pb.RangeResponse) -> None:
        if self._caller.closed:
            return
        if not response.kvs:
            self._done()
            return
        request = pb.WatchCreateRequest(
            key=response.kvs[0].key,
            start_revision=response.header.revision + 1,
            filters=[pb.WatchCreateRequest.NOPUT],
        )
        self._watch = self._client.watch(self._caller, request, self._on_deleted, self._on_error)

    def _on_deleted(self, response: pb.WatchResponse) -> None:
        assert response.events[0].type == kv_pb2.Event.DELETE, response.events[0].type
        if self._watch is not None:
            self._watch.cancel()
            self._watch = None
        self._client.call_soon(self._find_newest)


def key_prefix(name: bytes) -> bytes:
    """Return the key prefix for a lock or an election."""
    return name + b"/"


def key_of_lease(name: bytes, lease_id: int) -> bytes:
    """Return the key that represents a lease holder in a lock or an election."""
    return b"%b/%b" % (name, f"{lease_id:x}".encode())


def prefix_range(prefix: bytes, order: pb.RangeRequest.SortOrder) -> pb.RangeRequest:
    """Return a request for the oldest (ASCEND) or the newest (DESCEND) key under a prefix."""
    return pb.RangeRequest(
        key=prefix,
        range_end=prefix_end(prefix),
        sort_order=order,
        sort_target=pb.RangeRequest.CREATE,
        limit=1,
    )


def created_at(key: bytes, revision: int) -> pb.Compare:
    """Return a compare that checks a key's create revision. Revision 0 means that the key is absent."""
    return pb.Compare(key=key, target=pb.Compare.CREATE, result=pb.Compare.EQUAL, create_revision=revision)


def _decoding[M: Message](response_type: type[M], done: Callable[[M], None]) -> Callable[[bytes], None]:
    """Return a callback that decodes a response and passes it to `done`."""
    return lambda data: done(response_type.FromString(data))
