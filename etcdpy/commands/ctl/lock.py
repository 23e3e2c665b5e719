"""The commands `lock` and `elect`, built on the client library's `Election`.

The lock or leadership depends on a lease, and the commands exit with an error as soon as the lease is lost.
As in etcdctl, they wait for the cluster without a timeout.
"""

import contextlib
import queue
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError, NotHeld
from etcdpy.client.recipes.election import Election
from etcdpy.client.recipes.waiting_line import LineCalls
from etcdpy.client.sync_async import SyncMixin, iterate_sync, run_sync
from etcdpy.commands.ctl import responses
from etcdpy.commands.ctl.client import CommandClient, go_error_text, open_client
from etcdpy.commands.ctl.watch import run_command
from etcdpy.foundation.systems.signals import ENDING_SIGNALS
from etcdpy.foundation.text_input import text_bytes
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, EXIT_ERROR, CommandError
from etcdpy.proto import kv_pb2 as kv
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.operations.invocation.options import Options

DEFAULT_TTL_SECONDS: Final = 60
POLL_SECONDS: Final = 0.1
KEY_IS_GONE: Final = "mutex: session is expired"


class LibraryCalls(LineCalls, SyncMixin):
    """Runs the client library's methods over a command's connection, without a timeout."""

    def __init__(self, client: CommandClient) -> None:
        self._bind(client.caller)
        self._timeout = None


class Candidate:
    """This process's entry in the wait queue of a lock or election. A lock has an empty proposal.

    Methods raise CommandError. If the lease is lost, the message is `expired_text`.
    """

    def __init__(self, client: CommandClient, name: str, ttl: int, expired_text: str) -> None:
        self._client = client
        self._expired_text = expired_text
        self._calls = LibraryCalls(client)
        with _command_errors():
            self.lease = run_sync(self._calls._lease(ttl, 0))  # `lease` would also log a loss
        self.entry = Election(self._calls, text_bytes(name), ttl, self.lease)

    def check(self) -> None:
        """Raise an error unless the lease is held."""
        if not self.lease.is_held:
            raise CommandError(self._expired_text)

    def wait_for_turn(self, proposal: str = "") -> BackgroundWork:
        """Wait until our key is the oldest in the queue. Raise CommandError on SIGINT or SIGTERM."""
        work = BackgroundWork(lambda: self._campaign(proposal))
        if work.wait(self.check) == "signal":
            # Revoking the lease guarantees that our key is removed, even if its put is still in flight.
            self._client.call(rpcs.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=self.lease.id))
            raise CommandError("context canceled")
        return work

    def hold_until_signal(self, work: BackgroundWork) -> None:
        """Print our key, wait for SIGINT or SIGTERM, then release the lock or leadership."""
        response = self._client.call(rpcs.RANGE, pb.RangeRequest(key=self.entry.key), no_timeout=True)
        if not response.kvs:
            raise CommandError(KEY_IS_GONE)
        self.check()
        self._client.printer.show(responses.get(response, self._client.printer))
        work.wait(self.check)
        self.release()

    def release(self) -> None:
        """Delete our key, giving up after `--command-timeout`. It is an error if the key is already gone."""
        self._calls._timeout = self._client.command_timeout
        with _command_errors():
            run_sync(self.entry._release_held())

    def _campaign(self, proposal: str) -> None:
        with _command_errors():
            try:
                self.entry.campaign(text_bytes(proposal))
            except EtcdError:
                self.check()
                raise


class BackgroundWork:
    """Runs a function in a thread and waits until it returns or a signal arrives."""

    def __init__(self, work: Callable[[], object]) -> None:
        self._events: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._error: CommandError | None = None
        for number in ENDING_SIGNALS:
            if number.name != "SIGHUP":  # as in etcdctl
                signal.signal(number, lambda *_: self._events.put("signal"))

        def run() -> None:
            try:
                work()
            except CommandError as error:
                self._error = error
            self._events.put("done")

        threading.Thread(target=run, daemon=True).start()

    def wait(self, check: Callable[[], None] = lambda: None) -> str:
        """Wait for the next event and return `done` or `signal`. Errors from `work` and `check` propagate."""
        # Python runs signal handlers only between blocking calls, so poll with a short timeout.
        while True:
            try:
                event = self._events.get(timeout=POLL_SECONDS)
            except queue.Empty:
                check()
                continue
            if event == "done" and self._error is not None:
                raise self._error
            check()
            return event


def lock(arguments: Sequence[str], options: Options) -> None:
    """Acquire a lock and hold it while a command runs. Without a command, hold it until a signal arrives.

    If the lock is lost, the command and its children are terminated.
    """
    if not arguments:
        text = "lock takes a lock name argument and an optional command to execute"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    client = open_client(options)
    seconds = options.number("ttl")
    candidate = Candidate(
        client, arguments[0], seconds if seconds > 0 else DEFAULT_TTL_SECONDS, "session expired"
    )
    work = candidate.wait_for_turn()
    if len(arguments) == 1:
        candidate.hold_until_signal(work)
        return
    variables = {
        "ETCD_LOCK_KEY": candidate.entry.key.decode("utf-8", "surrogateescape"),
        "ETCD_LOCK_REV": str(candidate.entry._turn_revision),
    }
    code, failure = run_command(arguments[1:], variables, may_continue=lambda: candidate.lease.is_held)
    candidate.check()
    candidate.release()
    if failure:
        raise CommandError(failure, code or EXIT_ERROR)


def elect(arguments: Sequence[str], options: Options) -> None:
    """Campaign in an election and lead until a signal arrives. With `--listen`, only print the leaders."""
    if len(arguments) not in (1, 2):
        text = "elect takes one election name argument and an optional proposal argument"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    client = open_client(options)
    is_observer = options.is_set("listen")
    if len(arguments) == 1:
        if not is_observer:
            raise CommandError("no proposal argument but -l not set", EXIT_BAD_ARGUMENTS)
        work = BackgroundWork(lambda: _print_leaders(client, arguments[0]))
        if work.wait() == "done":
            raise CommandError("elect: observer lost")
        return
    if is_observer:
        raise CommandError("proposal given but -l is set", EXIT_BAD_ARGUMENTS)
    candidate = Candidate(client, arguments[0], DEFAULT_TTL_SECONDS, "elect: session expired")
    candidate.hold_until_signal(candidate.wait_for_turn(arguments[1]))


def _print_leaders(client: CommandClient, name: str) -> None:
    """Print the proposal of each new leader until an RPC fails."""
    election = Election(LibraryCalls(client), text_bytes(name), DEFAULT_TTL_SECONDS, None)
    with _command_errors():
        for header, leader in iterate_sync(election._observe()):
            response = pb.RangeResponse(
                header=pb.ResponseHeader(**asdict(header)), kvs=[kv.KeyValue(**asdict(leader))]
            )
            client.printer.show(responses.get(response, client.printer))


@contextlib.contextmanager
def _command_errors() -> Iterator[None]:
    """Convert the client library's errors to CommandError, with etcdctl's messages."""
    try:
        yield
    except EtcdError as error:
        raise CommandError(KEY_IS_GONE if isinstance(error, NotHeld) else go_error_text(error)) from error
