"""Ends the watches of clients that have lost a right, in front of members that never do so, such as etcd's.

Such a member does not report a change of the accounts, so the proxy polls for one. Asking before each
delivery would leave no gap, but would add a write to the cluster's log to the delay of every event.

After a change, the proxy briefly creates each client's watch a second time, with that client's token. etcd
gives the same answer for an expired token as for a deleted user, so both clients have to log in again.
"""

import asyncio
import contextlib
from typing import Final

lazy from google.protobuf.message import Message

from etcdpy.client import rpcs
from etcdpy.client.errors import DeadlineExceeded, EtcdError, PermissionDenied
from etcdpy.client.transport.retry import is_token_refused
from etcdpy.client.watch.stream import Stage
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.rpcs import UnaryRpc
lazy from etcdpy.client.transport.caller import Caller
lazy from etcdpy.commands.proxy.grpc.client_watches import ClientWatch
lazy from etcdpy.commands.proxy.grpc.watches import JoinedWatches

POLL_S: Final = 1.0
# etcd logs each refused AuthStatus. So after a refusal, this many polls pass before the next attempt.
HIDDEN_POLLS: Final = 600
TIMEOUT_S: Final = 5.0
CONCURRENT_CHECKS_MAX: Final = 64
# These stand for the auth revision if authentication is off, or if only root may read it, as before etcd 3.7.
_DISABLED: Final = 0
_HIDDEN: Final = -1
_ANY_READ: Final = pb.RangeRequest(key=b"\0", serializable=True, count_only=True)
_NO_EVENTS: Final = (pb.WatchCreateRequest.NOPUT, pb.WatchCreateRequest.NODELETE)


class AccountPolls:
    """Polls the cluster for as long as a watch is on a member that does not check it again."""

    def __init__(self, watches: JoinedWatches) -> None:
        self._watches = watches
        self._checked_revision = _DISABLED
        self._polls_without_status = 0
        self._is_running = False

    def start(self, caller: Caller) -> None:
        """Start polling over a caller's connection, unless that has happened."""
        if not self._is_running and not caller.is_closed:
            self._is_running = True
            caller.transport.run_in_background(self._run(caller.with_metadata(())), "accounts")

    async def _run(self, anonymous: Caller) -> None:
        while self._watches.has_unchecked and not anonymous.is_closed:
            await asyncio.sleep(POLL_S)
            with contextlib.suppress(EtcdError):  # the next poll repeats what has failed
                revision = await self._read_auth_revision(anonymous)
                if revision not in (self._checked_revision, _DISABLED):
                    await self._check_all()
                self._checked_revision = revision
        self._is_running = False

    async def _read_auth_revision(self, anonymous: Caller) -> int:
        """Return the auth revision, `_DISABLED` or `_HIDDEN`. Raises EtcdError."""
        # AuthStatus writes to the log, so a cluster without authentication gets only a read.
        if self._checked_revision in (_DISABLED, _HIDDEN) and await _ask(anonymous, rpcs.RANGE, _ANY_READ):
            return _DISABLED
        if self._polls_without_status:
            self._polls_without_status -= 1
            return _HIDDEN
        status = await _ask(anonymous, rpcs.AUTH_STATUS, pb.AuthStatusRequest())
        if status is None:
            self._polls_without_status = HIDDEN_POLLS
            return _HIDDEN
        return status.authRevision if status.enabled else _DISABLED

    async def _check_all(self) -> None:
        watchers = self._watches.unchecked_watchers()
        for start in range(0, len(watchers), CONCURRENT_CHECKS_MAX):
            await asyncio.gather(*map(self._check, watchers[start : start + CONCURRENT_CHECKS_MAX]))

    async def _check(self, watcher: ClientWatch) -> None:
        """End a watch if the cluster would refuse to create it now. Raises EtcdError."""
        key, range_end, *_ = watcher.selection
        stream = watcher.choose_stream()
        probe = stream.add(pb.WatchCreateRequest(key=key, range_end=range_end, filters=_NO_EVENTS))
        is_answered = await probe.changed.wait_for(lambda: probe.stage is not Stage.CREATING, TIMEOUT_S)
        error = probe.error
        stream.cancel(probe)
        if not is_answered:
            raise DeadlineExceeded("the cluster has not checked a watch in time")
        if error is not None and (is_token_refused(error) or isinstance(error, PermissionDenied)):
            self._watches.refuse(watcher, error)


async def _ask[Request: Message, Response: Message](
    anonymous: Caller, rpc: UnaryRpc[Request, Response], request: Request
) -> Response | None:
    """Return the response, or None if the request needs a login. Raises EtcdError."""
    try:
        return await anonymous.call(rpc, request, timeout=TIMEOUT_S)
    except EtcdError as error:
        if not is_token_refused(error):
            raise
        return None
