"""Lease renewals that expose the server's raw responses, for `etcdpyctl` commands to print.

The client library's `LeaseStream` logs in, fails over and resumes.
"""

import queue
from collections.abc import Iterator

from etcdpy.client import rpcs
from etcdpy.client.errors import DeadlineExceeded, LeaseNotFound
from etcdpy.client.lease_stream import LeaseStream, clock
from etcdpy.client.sync_async import run_sync
from etcdpy.commands.ctl.client import CommandClient, command_errors, go_error_text
from etcdpy.operations.invocation.errors import EXIT_BAD_CONNECTION, CommandError
from etcdpy.proto import rpc_pb2 as pb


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
