"""Lease renewals and watches that expose the server's raw responses, for `etcdpyctl` commands to print.

The client library's `LeaseStream` and `WatchStream` log in, fail over and resume.
"""

import queue
from collections.abc import Generator, Iterator
from typing import Any, Final

import grpc
lazy from google.protobuf.message import Message

from etcdpy.client import rpcs
from etcdpy.client.errors import DeadlineExceeded, LeaseNotFound, error_from_rpc
from etcdpy.client.lease_stream import LeaseStream, clock
from etcdpy.client.sync_async import iterate_sync, run_sync
from etcdpy.client.watch.stream import ReceivedBatch, Stage, WatchState, WatchStream
from etcdpy.commands.ctl.client import command_errors, go_error_text
from etcdpy.operations.invocation.errors import EXIT_BAD_CONNECTION, CommandError
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.rpcs import BidirectionalRpc
lazy from etcdpy.commands.ctl.client import CommandClient

RETRY_SECONDS: Final = 0.5
# A watch stops reading its stream while the responses that wait for the command are larger than this.
BACKLOG_BYTES_MAX: Final = 8 << 20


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


class ResumingWatch(WatchStream):
    """One watch on its own stream, which queues the server's responses for a command. It must be closed.

    Args:
        is_limited: end the watch at a response above `--max-recv-bytes`.
    """

    def __init__(
        self, client: CommandClient, request: pb.WatchCreateRequest, *, is_limited: bool = True
    ) -> None:
        super().__init__(client.caller)
        self._is_limited &= is_limited
        self._current = pb.WatchResponse()
        self._backlog: list[pb.WatchResponse] = []
        self._backlog_bytes = 0
        with self.lock:
            self._watch = self.add(request)
            self._watch.needs_fragments = request.fragment

    def take(self) -> list[pb.WatchResponse]:
        """Wait for responses, and return all that have arrived. Return none once the watch has ended.

        The server's cancellation is returned too, but not its confirmation of the watch. Raises EtcdError.
        """
        watch = self._watch
        with self.lock:
            run_sync(watch.changed.wait_for(lambda: bool(self._backlog) or watch.is_ready, None))
            if not self._backlog and watch.error is not None:
                raise watch.error
            responses, self._backlog = self._backlog, []
            self._backlog_bytes = 0
            watch.changed.notify()
            return responses

    def responses(self) -> Generator[pb.WatchResponse]:
        """Yield the responses of `take` one by one."""
        for responses in iter(self.take, []):
            yield from responses

    def close(self) -> None:
        """Cancel the watch, and drop its backlog. May be called from any thread."""
        with self.lock:
            self._backlog = []
            self.cancel(self._watch)

    def on_response(self, response: pb.WatchResponse) -> None:
        self._current = response
        super().on_response(response)
        # Stop reading, so that a slow command cannot fill the memory. The server then holds the events back.
        watch = self._watch
        if self._backlog_bytes > BACKLOG_BYTES_MAX:
            run_sync(watch.changed.wait_for(lambda: not self._backlog or watch.is_ready, None))

    def _handle_events(self, watch: WatchState, response: pb.WatchResponse) -> None:
        # The base class joins fragments and makes an object for each event, which takes much memory for a
        # large response. Commands need that only to drop events that they already have.
        events = response.events
        if events and (response.fragment or events[0].kv.mod_revision >= watch.next_revision):
            # The last revision of a fragment may be incomplete, so a new stream repeats it.
            following = events[-1].kv.mod_revision + (not response.fragment)
            watch.next_revision = max(watch.next_revision, following)
            self._queue(watch, response)
        elif not response.fragment:
            super()._handle_events(watch, response)

    def _handle_cancelled(self, watch: WatchState, response: pb.WatchResponse) -> None:
        super()._handle_cancelled(watch, response)
        if watch.stage is Stage.ENDED:
            watch.error = None
            self._queue(watch, response)

    def _deliver(self, watch: WatchState, batch: ReceivedBatch) -> None:
        response = self._current
        if len(batch.events) < len(response.events):  # the others were delivered before
            response = pb.WatchResponse(header=response.header, events=batch.events)
        self._queue(watch, response)

    def _queue(self, watch: WatchState, response: pb.WatchResponse) -> None:
        self._backlog.append(response)
        # `ByteSize` encodes its message, and etcd's responses can have many megabytes.
        self._backlog_bytes += response.header.ByteSize() + sum(event.ByteSize() for event in response.events)
        watch.changed.notify()
