"""Leases that are renewed in the background, and the other RPCs of the Lease service."""

import math
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import grpc

from etcdpy.client import lease_stream, rpcs
from etcdpy.client.arguments import checked_timeout, checked_ttl
from etcdpy.client.base import Calls
from etcdpy.client.errors import Cancelled, EtcdError, ForkError, LeaseNotFound, NotHeld
from etcdpy.client.lease_stream import RENEWALS_PER_TTL, TEXT_NOT_FOUND, WAIT_S_MAX, LeaseHandle, LeaseStream
from etcdpy.client.op import SupportsLease, lease_id
from etcdpy.client.sync_async import (
    AsyncMixin,
    AsyncResource,
    SyncResource,
    sync_or_async,
    sync_or_async_resource,
)
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.renewal_stream import RenewalStream

# A receipt key records that a write was applied. It exists for at least 90 s after the write, which is long
# enough to retry the write on five members.
RECEIPT_TTL_S: Final = 120
RECEIPT_USE_S: Final = 30
# Maximum receipt keys per lease, because a server deletes all keys of an expired lease in one transaction.
RECEIPTS_PER_LEASE: Final = 1000


@dataclass(slots=True)
class TimeToLive:
    """A lease's remaining time to live in seconds. Includes the attached keys if they were requested."""

    id: int
    ttl: int
    granted_ttl: int
    keys: list[bytes]


class BaseLease:
    """Base class of `Lease` and `AsyncLease`: a lease that is renewed in the background.

    Attributes:
        id: the lease's id. Methods that take an id also accept this object, as in `put(..., lease=lease)`.
    """

    def __init__(self, client: LeaseCalls, stream: LeaseStream, handle: LeaseHandle) -> None:
        self._client = client
        self._stream = stream
        self._handle = handle
        self._reporter = stream.caller.problems.reporter(f"lease {self.id:x}")

    @property
    def id(self) -> int:
        """The lease's id."""
        return self._handle.lease.id

    @property
    def ttl(self) -> int:
        """The number of seconds for which the lease stays alive after each renewal."""
        return self._handle.lease.ttl_s

    @property
    def is_held(self) -> bool:
        """True if the lease is not revoked and its last confirmed renewal was sent less than one TTL ago."""
        return self._stream.is_held(self._handle)

    @property
    def is_lost(self) -> bool:
        """Whether the lease was not renewed in time, or was revoked by anything other than this object.

        The keys of a lost lease have been deleted, or will be. In a forked child, all of the parent's leases
        count as lost.
        """
        return self._stream.find_loss(self._handle) is not None

    def check(self) -> None:
        """If the lease is lost, raise the error that caused the loss."""
        if (error := self._stream.find_loss(self._handle)) is not None:
            self._handle.is_end_known = True
            self._reporter.close()
            raise error

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Call `callback` when the lease is lost, or immediately if the lease is already lost.

        With `Client`, each callback runs in its own thread. With `AsyncClient`, it runs on the event loop and
        must not block. Any exception that it raises is logged. It is not called after `release` or `revoke`.
        """
        with self._stream.lock:
            if not self.is_lost:
                self._handle.on_lost.append(callback)
                return
        callback()

    @sync_or_async
    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait up to `timeout` seconds for renewals to stop. Return True if the lease was lost."""
        handle = self._handle
        timeout = checked_timeout(timeout)
        end = math.inf if timeout is None else lease_stream.clock() + timeout
        while handle.is_renewed and self.is_held and (now := lease_stream.clock()) < end:
            wait_s = min(end - now, handle.lease.deadline - now, WAIT_S_MAX)
            await handle.changed.wait_for(lambda: not handle.is_renewed, max(wait_s, 0.0))
        if handle.is_released or not self.is_lost:
            return False
        self._stream.expire_if_due(self.id)
        await self._stream.caller.transport.finish_callbacks()
        self._handle.is_end_known = True
        self._reporter.close()
        return True

    @sync_or_async
    async def time_to_live(self, *, keys: bool = False) -> TimeToLive:
        """Return the lease's remaining time to live. Raises LeaseNotFound."""
        return await self._client._time_to_live(self.id, keys=keys)

    @sync_or_async
    async def release(self) -> None:
        """Stop renewing the lease without revoking it, so that it expires."""
        self._reporter.close()
        self._stream.remove(self._handle)

    @sync_or_async
    async def revoke(self) -> None:
        """Revoke the lease and delete its keys. Does nothing if the lease is already lost."""
        await self._revoke()

    async def _exit(self, error: BaseException | None) -> None:
        is_relied_on = not (self._handle.is_released or self._handle.is_given_up or self._handle.is_end_known)
        loss = await self._revoke()
        # A forked child counts its parent's lease as lost.
        if loss is not None and error is None and is_relied_on and not isinstance(loss, ForkError):
            raise NotHeld(f"lease {self.id:x} was lost before the end of its block") from loss

    async def _revoke(self, *, repeatable: bool = False) -> EtcdError | None:
        """Revoke the lease. Return the error with which it had been lost before, if any."""
        self._handle.is_given_up = True
        self._reporter.close()
        self._stream.remove(self._handle)
        error = self._stream.find_loss(self._handle)
        # The server may still have the lease if it was released, or if asyncio cancelled its renewals at
        # exit.
        may_exist = error is None or self._handle.is_released or isinstance(error, Cancelled)
        if isinstance(error, ForkError) or not may_exist:
            return error
        try:
            await self._client._revoke(self.id, repeatable=repeatable)
        except LeaseNotFound as gone:  # it expired or was revoked since the last renewal
            error = gone
        self._handle.is_revoked = True
        return error


class Lease(BaseLease, SyncResource):
    """A lease that is renewed in the background.

    Leaving its `with` block revokes it. If it was lost, and neither `check` nor `wait_lost` has
    reported that, leaving raises NotHeld.
    """


class AsyncLease(BaseLease, AsyncResource):
    """A lease that is renewed in the background.

    Leaving its `async with` block revokes it. If it was lost, and neither `check` nor `wait_lost` has
    reported that, leaving raises NotHeld.
    """


class LeaseCalls(Calls):
    """The Lease service. Most programs need only `lease`; the other methods map to single RPCs."""

    _lease_stream: LeaseStream
    _renewal_stream: RenewalStream

    @sync_or_async_resource(Lease, AsyncLease)
    async def lease(self, ttl: int, *, id: int = 0) -> Lease | AsyncLease:
        """Grant a lease and renew it in the background until it is released, revoked or lost.

        Args:
            ttl: seconds until the lease expires if it is not renewed. The server may grant a longer TTL.
            id: the id of the new lease; 0 lets the server choose.

        Raises:
            LeaseExists: the id is in use.
        """
        return _reporting_loss(await self._lease(ttl, id))

    async def _lease(self, ttl: int, id: int, *, repeatable: bool = False) -> Lease | AsyncLease:
        granted_at = lease_stream.clock()
        response = await self._grant(ttl, id, repeatable=repeatable)
        if lease_stream.clock() - granted_at > response.TTL / RENEWALS_PER_TTL:
            # The grant was slow, and the client counts the TTL from when the request was sent. Renew now to
            # get a full TTL.
            granted_at = lease_stream.clock()
            response.TTL = await self._keep_alive_once(response.ID)
        return self._start_renewing(response.ID, response.TTL, granted_at)

    async def _receipt_lease(self) -> int:
        """Return the id of a lease for one receipt key. The lease lasts for at least another 90 s."""
        receipts = self._lease_stream.receipts
        now = lease_stream.clock()
        receipts.uses += 1
        if now >= receipts.usable_until or receipts.uses % RECEIPTS_PER_LEASE == 0:
            receipts.id = (await self._grant(RECEIPT_TTL_S, 0, repeatable=True)).ID
            receipts.usable_until = now + RECEIPT_USE_S
        return receipts.id

    async def _grant(self, ttl: int, id: int, *, repeatable: bool = False) -> pb.LeaseGrantResponse:
        request = pb.LeaseGrantRequest(TTL=checked_ttl(ttl), ID=id)
        response = await self._send(rpcs.LEASE_GRANT, request, repeatable=repeatable)
        # Any earlier lease with this id is gone, and so are its keys
        self._lease_stream.mark_gone(response.ID)
        return response

    @sync_or_async_resource(Lease, AsyncLease)
    async def keep_alive(self, lease: SupportsLease | int) -> Lease | AsyncLease:
        """Renew an existing lease now, then keep renewing it in the background. Raises LeaseNotFound."""
        # Behind etcd's gRPC proxy, this can time out for a lease that is already being renewed.
        renewed_at = lease_stream.clock()
        ttl = await self._keep_alive_once(lease_id(lease))
        return _reporting_loss(self._start_renewing(lease_id(lease), ttl, renewed_at))

    @sync_or_async
    async def grant(self, ttl: int, *, id: int = 0) -> int:
        """Grant a lease that is not renewed, and return its id."""
        return (await self._grant(ttl, id)).ID

    @sync_or_async
    async def revoke(self, lease: SupportsLease | int) -> None:
        """Revoke a lease and delete its keys. Raises LeaseNotFound."""
        self._lease_stream.expect_end(lease_id(lease))
        await self._revoke(lease_id(lease))

    async def _revoke(self, lease: int, *, repeatable: bool = False) -> None:
        # Mark the lease as lost first, because another client can acquire our lock before the response
        # arrives.
        self._lease_stream.mark_gone(lease)
        await self._send(
            rpcs.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease), repeatable=repeatable, writes=True
        )

    @sync_or_async
    async def keep_alive_once(self, lease: SupportsLease | int) -> int:
        """Renew a lease once and return its new TTL in seconds. Raises LeaseNotFound."""
        return await self._keep_alive_once(lease_id(lease))

    @sync_or_async
    async def time_to_live(self, lease: SupportsLease | int, *, keys: bool = False) -> TimeToLive:
        """Return a lease's remaining time to live, plus its keys if `keys` is set. Raises LeaseNotFound."""
        return await self._time_to_live(lease_id(lease), keys=keys)

    @sync_or_async
    async def leases(self) -> list[int]:
        """Return the ids of all leases."""
        return [lease.ID for lease in (await self._send(rpcs.LEASE_LEASES, pb.LeaseLeasesRequest())).leases]

    def _start_renewing(self, lease: int, ttl: int, since: float) -> Lease | AsyncLease:
        handle = self._lease_stream.add(lease, ttl, since)
        cls: type[Lease | AsyncLease] = AsyncLease if isinstance(self, AsyncMixin) else Lease
        return cls(self, self._lease_stream, handle)

    async def _keep_alive_once(self, lease: int) -> int:
        sent_at = lease_stream.clock()
        ttl = await self._renewal_stream.renew(lease, self._timeout, self._endpoint)
        if ttl <= 0:
            raise LeaseNotFound(TEXT_NOT_FOUND, grpc.StatusCode.NOT_FOUND)
        self._lease_stream.confirm(lease, ttl, sent_at)
        return ttl

    async def _time_to_live(self, lease: int, *, keys: bool) -> TimeToLive:
        request = pb.LeaseTimeToLiveRequest(ID=lease, keys=keys)
        response = await self._send(rpcs.LEASE_TIME_TO_LIVE, request)
        if response.TTL < 0:
            raise LeaseNotFound(TEXT_NOT_FOUND, grpc.StatusCode.NOT_FOUND)
        return TimeToLive(response.ID, response.TTL, response.grantedTTL, list(response.keys))


def _reporting_loss[T: BaseLease](lease: T) -> T:
    """List the lease in `problems` if it is lost, until the program notices that or drops the object."""
    handle = lease._handle
    reporter = lease._reporter

    def report() -> None:
        error = handle.loss_error
        if error and not (handle.is_end_known or handle.on_lost or isinstance(error, Cancelled)):
            reporter.report(f"lost: {error}")

    handle.on_end.append(report)
    weakref.finalize(lease, reporter.drop)
    return lease
