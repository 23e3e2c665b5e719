"""Lease renewals and watches that expose the server's raw responses, for `etcdpyctl` commands to print.

Leases are renewed by the client library's `LeaseStream`. A broken watch is recreated on the next endpoint and
resumes after the last revision received.
"""

from __future__ import annotations

import queue
import time
from typing import TYPE_CHECKING, Any, Final, TypeVar

import grpc

from etcdpy.client import rpcs
from etcdpy.client.errors import DeadlineExceeded, EtcdError, LeaseNotFound, error_from_rpc
from etcdpy.client.lease_stream import LeaseStream, clock
from etcdpy.client.sync_async import iterate_sync, run_sync
from etcdpy.client.transport.retry import is_stream_interrupted
from etcdpy.commands.commandline.errors import EXIT_BAD_CONNECTION, CommandError
from etcdpy.commands.ctl.client import go_error_text
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Iterator

    from google.protobuf.message import Message

    from etcdpy.client.rpcs import BidirectionalRpc
    from etcdpy.commands.ctl.client import CommandClient

    Request = TypeVar("Request", bound=Message)
    Response = TypeVar("Response", bound=Message)

LEASE_NOT_FOUND: Final = "etcdserver: requested lease not found"
RETRY_SECONDS: Final = 0.5


class BidirectionalStream:
    """A bidirectional stream. `send` may be called from any thread."""

    def __init__(self, client: CommandClient, rpc: BidirectionalRpc[Any, Any]) -> None:
        caller = client.caller
        self._caller = caller
        self._endpoint = caller.current_endpoint
        token = run_sync(caller.token(caller.deadline(client.settings.dial_timeout)))
        metadata = caller.metadata(token=token, require_leader=True)
        self._stream = run_sync(client.transport.open_stream(self._endpoint, rpc, metadata))
        self._is_closed = False

    def send(self, request: Message) -> None:
        """Send a request."""
        self._stream.send(request)

    def responses(self) -> Iterator[Any]:
        """Yield the responses. Raises EtcdError, after which new streams use the next endpoint."""
        try:
            yield from iterate_sync(self._stream.responses())
        except grpc.RpcError as error:
            if not self._is_closed:  # closing the stream ourselves is not an endpoint failure
                self._caller.mark_failed(self._endpoint)
            raise error_from_rpc(error) from None
        finally:
            self.close()

    def close(self) -> None:
        """Cancel the stream."""
        self._is_closed = True
        self._stream.cancel()


def renew_once(client: CommandClient, lease: int) -> pb.LeaseKeepAliveResponse:
    """Renew a lease once.

    The response for a lease that does not exist has a TTL of 0. Raises CommandError.
    """
    request = pb.LeaseKeepAliveRequest(ID=lease)
    call = client.caller.call(rpcs.LEASE_KEEP_ALIVE, request, timeout=client.command_timeout, repeatable=True)
    try:
        return run_sync(call)
    except EtcdError as error:
        raise CommandError(go_error_text(error), EXIT_BAD_CONNECTION) from error


class PrintableLeaseStream(LeaseStream):
    """Queues the server's responses, so that a command can print them."""

    def __init__(self, client: CommandClient) -> None:
        super().__init__(client.caller)
        self.responses: queue.SimpleQueue[pb.LeaseKeepAliveResponse | None] = queue.SimpleQueue()

    def on_response(self, response: pb.LeaseKeepAliveResponse) -> None:
        super().on_response(response)
        self.responses.put(response)


def renewals(client: CommandClient, lease: int) -> Iterator[pb.LeaseKeepAliveResponse]:
    """Renew a lease periodically and yield the responses, until it has expired or was revoked.

    Raises CommandError.
    """
    stream = PrintableLeaseStream(client)
    # The TTL is unknown until the first response. Like etcdctl, wait for the dial timeout plus one second.
    seconds = int(client.settings.dial_timeout) + 1
    with stream.lock:
        handle = stream.add(lease, seconds, clock())
        handle.on_end.append(lambda: stream.responses.put(None))
    yield from iter(stream.responses.get, None)
    error = handle.loss_error
    if error is not None and not isinstance(error, LeaseNotFound | DeadlineExceeded):
        raise CommandError(go_error_text(error), EXIT_BAD_CONNECTION)


class ResumingWatch:
    """A watch that continues after the last received revision if its stream breaks."""

    def __init__(self, client: CommandClient, request: pb.WatchCreateRequest) -> None:
        self._client = client
        self._request = request
        self._stream: BidirectionalStream | None = None

    def responses(self) -> Iterator[pb.WatchResponse]:
        """Yield the responses until the server cancels the watch. The last response contains the reason.

        Responses that only confirm the creation are omitted, and fragments are joined. Raises EtcdError.
        """
        pending = pb.WatchResponse()
        while True:
            try:
                self._stream = BidirectionalStream(self._client, rpcs.WATCH)
                self._stream.send(pb.WatchRequest(create_request=self._request))
                for response in self._stream.responses():
                    if response.created and not response.canceled:
                        self._record_position(response)
                        continue
                    if response.fragment:
                        pending.events.extend(response.events)
                        continue
                    if pending.events:
                        pending.events.extend(response.events)
                        response.ClearField("events")
                        response.events.extend(pending.events)
                        pending = pb.WatchResponse()
                    self._record_position(response)
                    yield response
                    if response.canceled:
                        return
            except EtcdError as error:
                if not is_stream_interrupted(error):
                    raise
            pending = pb.WatchResponse()
            time.sleep(RETRY_SECONDS)

    def _record_position(self, response: pb.WatchResponse) -> None:
        """Update the revision at which a new stream would resume after this response."""
        if response.events:
            self._request.start_revision = response.events[-1].kv.mod_revision + 1
        elif response.created and self._request.start_revision:
            pass  # events from the requested start revision have not arrived yet
        elif response.watch_id >= 0:  # requested progress notifications (id -1) may overtake events
            # A lagging member reports an older revision. Never move back, or events would be repeated.
            self._request.start_revision = max(self._request.start_revision, response.header.revision + 1)

    def request_progress(self) -> None:
        """Request a progress notification from the server."""
        if self._stream is not None:
            self._stream.send(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))

    def close(self) -> None:
        """Cancel the watch."""
        if self._stream is not None:
            self._stream.close()
