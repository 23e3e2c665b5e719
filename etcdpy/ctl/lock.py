"""The commands `lock` and `elect`.

Both use a queue of keys with a common prefix. The oldest key holds the lock, or is the leader. Each key is
attached to a lease of its process, so that it disappears if the process dies. The commands do not use the
server's Lock and Election services but create the same keys as etcd's client libraries, and so exclude and
wait for those clients. `etcdpy.client.lock_queue` does the same for programs, but does not return the
server's responses, which these commands print. They hold the lock or the leadership only while the lease is
held, and exit with an error as soon as it is lost.
"""

from __future__ import annotations

import functools
import queue
import signal
import threading
from typing import TYPE_CHECKING, Final

from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError
from etcdpy.commandline.errors import EXIT_BAD_ARGUMENTS, EXIT_ERROR, CommandError
from etcdpy.ctl import responses
from etcdpy.ctl.client import go_error_text, open_client
from etcdpy.ctl.key_ranges import prefix_end
from etcdpy.ctl.streams import RenewedLease, ResumingWatch
from etcdpy.ctl.watch import POLL_SECONDS, run_command
from etcdpy.proto import kv_pb2 as kv
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from etcdpy.commandline.parser import Options
    from etcdpy.ctl.client import CommandClient

DEFAULT_TTL_SECONDS: Final = 60


class QueueEntry:
    """Our key in the queue for the lock or election `name`.

    Attributes:
        revision: creation revision of the key, which determines its position.
        header: header of the latest response.
    """

    def __init__(self, client: CommandClient, lease: RenewedLease, name: str, value: str = "") -> None:
        self._client = client
        self._prefix = f"{name}/".encode("utf-8", "surrogateescape")
        self.key = self._prefix + f"{lease.id:x}".encode()
        self._value = value.encode("utf-8", "surrogateescape")
        self._lease = lease.id
        self.revision = 0
        self.header = pb.ResponseHeader()

    def acquire(self) -> None:
        """Create the key unless it exists, and wait until it is the oldest. Raises CommandError."""
        absent = pb.Compare(
            key=self.key, target=pb.Compare.CREATE, result=pb.Compare.EQUAL, create_revision=0
        )
        put = pb.PutRequest(key=self.key, value=self._value, lease=self._lease)
        response = self._client.call(
            rpcs.TXN,
            pb.TxnRequest(
                compare=[absent],
                success=[pb.RequestOp(request_put=put)],
                failure=[pb.RequestOp(request_range=pb.RangeRequest(key=self.key))],
            ),
            no_timeout=True,
        )
        self.header, self.revision = response.header, response.header.revision
        if not response.succeeded:
            self.revision = response.responses[0].response_range.kvs[0].create_revision
        while (predecessor := self._find_predecessor()) is not None:
            _wait_for_delete(self._client, predecessor, self.header.revision + 1)
            self.header = self.read().header

    def _find_predecessor(self) -> bytes | None:
        """Return the youngest key that is older than ours, or None if ours is the oldest."""
        request = pb.RangeRequest(
            key=self._prefix,
            range_end=prefix_end(self._prefix),
            max_create_revision=self.revision - 1,
            sort_target=pb.RangeRequest.CREATE,
            sort_order=pb.RangeRequest.DESCEND,
            limit=1,
        )
        response = self._client.call(rpcs.RANGE, request, no_timeout=True)
        if not response.kvs:
            return None
        self.header = response.header
        return response.kvs[0].key

    def read(self) -> pb.RangeResponse:
        """Read our key. Raises CommandError if it does not exist any more."""
        response = self._client.call(rpcs.RANGE, pb.RangeRequest(key=self.key), no_timeout=True)
        if not response.kvs:
            raise CommandError("mutex: session is expired")
        return response

    def release(self) -> None:
        """Delete our key, which releases the lock or resigns from the election."""
        self._client.call(rpcs.DELETE_RANGE, pb.DeleteRangeRequest(key=self.key))

    def withdraw(self) -> None:
        """Revoke our lease, so that no key remains even if `acquire` is still writing it."""
        self._client.call(rpcs.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=self._lease))


def _wait_for_delete(client: CommandClient, key: bytes, revision: int) -> None:
    watch = ResumingWatch(client, pb.WatchCreateRequest(key=key, start_revision=revision))
    try:
        for response in watch.responses():
            if response.canceled:
                raise CommandError(response.cancel_reason or "lost watcher waiting for delete")
            if any(event.type == kv.Event.DELETE for event in response.events):
                return
    except EtcdError as error:
        raise CommandError(go_error_text(error)) from error
    finally:
        watch.close()


class BackgroundWork:
    """Runs a function in a thread, and waits for its end or for a signal."""

    def __init__(self, work: Callable[[], object]) -> None:
        self._events: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._error: CommandError | None = None
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda *_: self._events.put("signal"))

        def run() -> None:
            try:
                work()
            except CommandError as error:
                self._error = error
            self._events.put("done")

        threading.Thread(target=run, daemon=True).start()

    def wait(self, check: Callable[[], None] = lambda: None) -> str:
        """Return the next event, `done` or `signal`. Raises the CommandError of `work` or of `check`."""
        # Python runs signal handlers only between blocking calls, so each call has to be short.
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


def _wait_for_turn(entry: QueueEntry, check: Callable[[], None]) -> BackgroundWork:
    """Wait until the entry is the oldest. Raises CommandError after a signal, or if `check` does."""
    work = BackgroundWork(entry.acquire)
    if work.wait(check) == "signal":
        entry.withdraw()
        raise CommandError("context canceled")
    return work


def _hold_until_signal(
    client: CommandClient, entry: QueueEntry, work: BackgroundWork, check: Callable[[], None]
) -> None:
    """Print our key, wait for a signal and release. Raises CommandError if `check` does."""
    response = entry.read()
    check()
    client.printer.show(responses.get(response, client.printer))
    work.wait(check)
    entry.release()


def _check_lease(lease: RenewedLease, text: str) -> None:
    if not lease.is_held():
        raise CommandError(text)


def lock(arguments: Sequence[str], options: Options) -> None:
    """Acquire a lock and hold it while a command runs, or without a command until a signal arrives.

    If the lock is lost, the command is terminated.
    """
    if not arguments:
        text = "lock takes a lock name argument and an optional command to execute"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    client = open_client(options)
    seconds = options.number("ttl")
    lease = RenewedLease(client, seconds if seconds > 0 else DEFAULT_TTL_SECONDS)
    entry = QueueEntry(client, lease, arguments[0])
    check = functools.partial(_check_lease, lease, "session expired")
    work = _wait_for_turn(entry, check)
    if len(arguments) == 1:
        _hold_until_signal(client, entry, work, check)
        return
    variables = {
        "ETCD_LOCK_KEY": entry.key.decode("utf-8", "surrogateescape"),
        "ETCD_LOCK_REV": str(entry.header.revision),
    }
    code, failure = run_command(arguments[1:], variables, may_continue=lease.is_held)
    check()
    entry.release()
    if failure:
        raise CommandError(failure, code or EXIT_ERROR)


def elect(arguments: Sequence[str], options: Options) -> None:
    """Take part in an election and lead until a signal arrives, or with `--listen` print the leaders."""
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
    lease = RenewedLease(client, DEFAULT_TTL_SECONDS)
    entry = QueueEntry(client, lease, arguments[0], arguments[1])
    check = functools.partial(_check_lease, lease, "elect: session expired")
    _hold_until_signal(client, entry, _wait_for_turn(entry, check), check)


def _print_leaders(client: CommandClient, name: str) -> None:
    """Print the proposal of each leader, until a watch fails."""
    prefix = f"{name}/".encode("utf-8", "surrogateescape")
    end = prefix_end(prefix)
    while True:
        oldest = pb.RangeRequest(
            key=prefix,
            range_end=end,
            sort_target=pb.RangeRequest.CREATE,
            sort_order=pb.RangeRequest.ASCEND,
            limit=1,
        )
        response = client.call(rpcs.RANGE, oldest, no_timeout=True)
        if response.kvs:
            key, revision = response.kvs[0].key, response.header.revision
            _print_leader(client, response.header, response.kvs[0])
        else:
            key, revision = _wait_for_leader(client, prefix, end, response.header.revision)
        if not _print_proposals(client, key, revision + 1):
            return


def _wait_for_leader(client: CommandClient, prefix: bytes, end: bytes, revision: int) -> tuple[bytes, int]:
    request = pb.WatchCreateRequest(key=prefix, range_end=end, start_revision=revision)
    watch = ResumingWatch(client, request)
    try:
        for response in watch.responses():
            for event in response.events:
                if event.type == kv.Event.PUT:
                    response.header.revision = event.kv.mod_revision
                    _print_leader(client, response.header, event.kv)
                    return event.kv.key, event.kv.mod_revision
    finally:
        watch.close()
    raise CommandError("elect: observer lost")


def _print_proposals(client: CommandClient, key: bytes, revision: int) -> bool:
    """Print each new proposal of the leader.

    Return True when it has resigned, False if the watch has ended.
    """
    watch = ResumingWatch(client, pb.WatchCreateRequest(key=key, start_revision=revision))
    try:
        for response in watch.responses():
            for event in response.events:
                if event.type == kv.Event.DELETE:
                    return True
                _print_leader(client, response.header, event.kv)
    finally:
        watch.close()
    return False


def _print_leader(client: CommandClient, header: pb.ResponseHeader, pair: kv.KeyValue) -> None:
    client.printer.show(responses.get(pb.RangeResponse(header=header, kvs=[pair]), client.printer))
