"""Lease renewals and watches that expose the server's raw responses, for `etcdpyctl` commands to print.

Leases are renewed by the client library's `LeaseStream`. A broken watch is recreated on the next endpoint and
resumes after the last revision received.
"""

from __future__ import annotations

import queue
import threading
from contextlib import closing
from typing import TYPE_CHECKING, Any, Final

import grpc

from etcdpy.client import rpcs
from etcdpy.client.errors import DeadlineExceeded, EtcdError, LeaseNotFound, WatchEnded, error_from_rpc
from etcdpy.client.lease_stream import LeaseStream, clock
from etcdpy.client.sync_async import iterate_sync, run_sync
from etcdpy.client.transport.retry import (
    AUTHENTICATIONS_MAX,
    is_stream_interrupted,
    is_token_refusal_text,
    is_token_refused,
)
from etcdpy.client.watch.stream import find_size_error
from etcdpy.commands.commandline.errors import EXIT_BAD_CONNECTION, CommandError
from etcdpy.commands.ctl.client import command_errors, go_error_text
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from google.protobuf.message import Message

    from etcdpy.client.rpcs import BidirectionalRpc
    from etcdpy.commands.ctl.client import CommandClient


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
        self._stream.send(request)

    def responses(self) -> Iterator[Any]:
        """Yield the responses. On failure, raise EtcdError and switch new streams to the next endpoint."""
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
    """Renew a lease once. If the lease does not exist, the response has a TTL of 0. Raises CommandError."""
    request = pb.LeaseKeepAliveRequest(ID=lease)
    call = client.caller.call(rpcs.LEASE_KEEP_ALIVE, request, timeout=client.command_timeout, repeatable=True)
    with command_errors(EXIT_BAD_CONNECTION):
        return run_sync(call)


class PrintableLeaseStream(LeaseStream):
    """Queues the server's responses, so that a command can print them."""

    def __init__(self, client: CommandClient) -> None:
        super().__init__(client.caller)
        self.responses: queue.SimpleQueue[pb.LeaseKeepAliveResponse | None] = queue.SimpleQueue()

    def on_response(self, response: pb.LeaseKeepAliveResponse) -> None:
        super().on_response(response)
        self.responses.put(response)


def renewals(client: CommandClient, lease: int) -> Iterator[pb.LeaseKeepAliveResponse]:
    """Renew a lease periodically and yield the responses until the lease expires or is revoked.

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
    """A watch that resumes after the last received revision if its stream breaks.

    It logs in again if the server rejects its token. The client library's `WatchStream` is unsuitable here,
    because it hides the responses that commands print.

    Args:
        is_limited: end the watch at a response above `--max-recv-bytes`.
    """

    def __init__(
        self, client: CommandClient, request: pb.WatchCreateRequest, *, is_limited: bool = True
    ) -> None:
        self._client = client
        self._request = request
        self._is_limited = is_limited
        self._renewals_max = 0 if client.caller.settings.user is None else AUTHENTICATIONS_MAX
        self._stream: BidirectionalStream | None = None
        self._lock = threading.Lock()
        self._closed = threading.Event()

    def responses(self) -> Generator[pb.WatchResponse]:
        """Yield responses until the watch is closed or the server cancels it. Raises EtcdError.

        The cancellation response is yielded too. Responses that only confirm the watch's creation are not.
        """
        caller = self._client.caller
        renewals = 0
        while not self._closed.is_set():
            token = ""
            may_renew = renewals < self._renewals_max
            try:
                if self._renewals_max:
                    token = run_sync(caller.token(caller.deadline(self._client.command_timeout)))
                with closing(self._read_stream()) as responses:
                    for response in responses:
                        if may_renew and is_token_refusal_text(response.cancel_reason):
                            raise WatchEnded(response.cancel_reason)
                        yield response
                        if response.canceled:
                            return
            except EtcdError as error:
                if may_renew and is_token_refused(error):
                    renewals += 1
                    caller.discard_token(token)
                    continue
                if not is_stream_interrupted(error):
                    raise
                renewals = 0
            self._closed.wait(RETRY_SECONDS)

    def _read_stream(self) -> Generator[pb.WatchResponse]:
        """Open one stream and yield its responses until it ends. Raises EtcdError."""
        with closing(BidirectionalStream(self._client, rpcs.WATCH)) as stream:
            with self._lock:
                if self._closed.is_set():
                    return
                stream.send(pb.WatchRequest(create_request=self._request))
                self._stream = stream
            for response in stream.responses():
                if self._is_limited and (error := find_size_error(self._client.settings, [response])):
                    raise error
                if not response.canceled:
                    self._record_position(response)
                if response.canceled or not response.created:
                    yield response

    def _record_position(self, response: pb.WatchResponse) -> None:
        """Update the revision at which a new stream would resume after this response."""
        if response.events:
            # The last revision of a fragment may be incomplete, so a new stream repeats it.
            self._request.start_revision = response.events[-1].kv.mod_revision + (not response.fragment)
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
        """Cancel the watch. May be called from any thread."""
        with self._lock:
            self._closed.set()
            if self._stream is not None:
                self._stream.close()
