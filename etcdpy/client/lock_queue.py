"""The queue of clients that wait for a lock or for leadership: the common part of locks and elections.

Every client writes a key below the common name, attached to its lease. The client with the oldest key is the
owner; each other client waits until the key before its own is deleted. etcd's Go recipes, its Lock and
Election services and `etcdctl lock` and `elect` use the same keys, so all of them exclude each other.

We wait here instead of calling those services. Such a call blocks at one member; if that member fails, the
caller cannot know whether it is queued, owns the lock, or has lost it. Our own key can be read at any member:
the place in the queue survives a member, the watch continues elsewhere, and the lease shows when everything
is lost.
"""

from __future__ import annotations

import os
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from etcdpy.client import compare, op, rpcs
from etcdpy.client.errors import Closed, CompactedError, EtcdError, NotHeld
from etcdpy.client.keys import Key, as_bytes, prefix
from etcdpy.client.lease import LeaseCalls
from etcdpy.client.lease_stream import WAIT_S_MAX
from etcdpy.client.results import GetResult
from etcdpy.client.retry import PAUSE_MAX_S, is_stream_interrupted
from etcdpy.client.watch import WatchCalls

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    from etcdpy.client.compare import Compare
    from etcdpy.client.lease import AsyncLease, Lease
    from etcdpy.client.transport import Condition
    from etcdpy.client.watch import BaseWatch

# How long a cancelled task waits for the removal of its key, which then continues in the background.
REMOVAL_WAIT_S: Final = 2.0


class QueueCalls(WatchCalls, LeaseCalls):
    """The API groups that `QueueEntry` needs."""


@dataclass(eq=False)
class _Claim:
    """One attempt to become the owner, from the request until its key is removed."""

    lock: AbstractContextManager[object]
    changed: Condition
    pid: int = field(default_factory=os.getpid)
    lease: Lease | AsyncLease | None = None
    key: bytes = b""
    """Empty until the key may exist."""
    revision: int = 0
    watch: BaseWatch | None = None
    is_writing: bool = False
    is_owner: bool = False
    is_withdrawn: bool = False
    is_removed: bool = False

    def check(self) -> None:
        """Raise an error if the claim has ended, or if its lease is not held."""
        if self.is_withdrawn:
            raise NotHeld("the request was withdrawn while it was in the queue")
        if self.lease is not None and not self.lease.is_held:
            self.lease.check()
            raise NotHeld(f"lease {self.lease.id:x} was revoked")

    def interrupt(self) -> None:
        """End the wait for the predecessor."""
        if self.watch is not None:
            self.watch._cancel()

    def interrupt_if_lease_ended(self) -> None:
        """End the wait for the predecessor, unless the lease is still held."""
        if self.lease is not None and not self.lease.is_held:
            self.interrupt()


class QueueEntry:
    """One client's entry in the queue for a name. It serves one request at a time.

    Args:
        client: sends the requests.
        name: of the lock or election; its keys are below `name/`.
        ttl: seconds after which the entry expires if this client has died.
        lease: attach the key to this lease, instead of to a new one that ends with the entry.
    """

    def __init__(self, client: QueueCalls, name: Key, ttl: int, lease: Lease | AsyncLease | None) -> None:
        self._client = client
        self._transport = client._caller.transport
        self._prefix = as_bytes(name) + b"/"
        self._ttl = ttl
        self._given_lease = lease
        self._lock = self._transport.new_lock()
        self._claim: _Claim | None = None
        self._revision = 0

    @property
    def key(self) -> bytes:
        """The key of this entry; empty while it is not in the queue."""
        claim = self._claim
        return b"" if claim is None else claim.key

    @property
    def revision(self) -> int:
        """The revision at which the key was created. It grows from owner to owner: a fencing token."""
        return self._revision

    @property
    def is_held(self) -> bool:
        """Whether this client has become the owner, has not left, and its lease is held."""
        claim = self._owned_claim()
        return claim is not None and claim.lease is not None and claim.lease.is_held

    @property
    def condition(self) -> Compare:
        """A condition for transactions that must only succeed while this client is the owner."""
        claim = self._owned_claim()
        if claim is None or claim.pid != os.getpid():
            return compare.create_revision(self._prefix, "==", -1)  # never true
        return compare.create_revision(claim.key, "==", claim.revision)

    def check(self) -> None:
        """Raise an error unless this client is the owner."""
        self._held_claim()

    # Methods for `BaseLock` and `BaseElection`.

    def _owned_claim(self) -> _Claim | None:
        """Return the claim if it has reached the head of the queue, even if its lease is lost."""
        claim = self._claim
        return claim if claim is not None and claim.is_owner else None

    def _held_claim(self) -> _Claim:
        """Return the claim. Raises an error unless this client is the owner."""
        claim = self._owned_claim()
        if claim is None:
            raise NotHeld(f"{self._prefix[:-1]!r} is not held")
        claim.check()
        return claim

    async def _acquire(self, value: bytes, deadline: float | None) -> bool:
        """Wait until this client is the owner. After the deadline, leave the queue and return False."""
        with self._lock:
            if self._claim is not None and self._claim.pid == os.getpid():
                raise NotHeld(
                    f"{self._prefix[:-1]!r} is held or requested already through this object; release it "
                    "first, and give each thread or task an object of its own"
                )
            claim = self._claim = _Claim(self._lock, self._transport.new_condition(self._lock))
        try:
            if await self._wait_for_turn(claim, value, deadline):
                claim.is_owner = True
                return True
            await self._withdraw(claim)
        except BaseException:
            await self._withdraw_after_failure(claim)
            raise
        return False

    async def _release(self) -> None:
        """Leave the queue, as the owner or not."""
        if (claim := self._claim) is not None:
            await self._withdraw(claim)

    # Entering the queue.

    async def _wait_for_turn(self, claim: _Claim, value: bytes, deadline: float | None) -> bool:
        """Write our key and wait until it is the oldest. Return False at the deadline."""
        if not await self._reserve_given_lease(claim, deadline):
            return False
        # If the write were cancelled, it could still be applied after the removal of its key.
        await self._transport.run_shielded(self._enqueue(claim, value))
        claim.check()
        while (predecessor := await self._predecessor(claim)) is not None:
            if not await self._wait_deleted(claim, *predecessor, deadline):
                return False
        own = (await self._client._run(op.get(claim.key))).kv
        claim.check()
        if own is None or own.create_revision != claim.revision:
            raise NotHeld(f"the key {claim.key!r} was deleted while it was in the queue")
        return True

    async def _reserve_given_lease(self, claim: _Claim, deadline: float | None) -> bool:
        """Ensure that no other claim uses the same key, since both would count as the owner.

        Return False if an earlier claim is still being removed at the deadline.
        """
        lease = claim.lease = self._given_lease
        name = self._client._caller.cluster_key(self._prefix)  # namespaces share their leases
        while lease is not None:
            claim.check()
            with lease._stream.lock:
                other = lease._stream.claims.setdefault((lease.id, name), claim)
                assert isinstance(other, _Claim), f"{other!r} is no claim"
                if other is claim or other.is_removed:
                    lease._stream.claims[lease.id, name] = claim
                    break
            if other.lease is not None and not other.lease.is_held:
                # The lease was taken up again. A later release of the old claim would delete our key.
                await self._withdraw(other)
            if not other.is_withdrawn:
                raise NotHeld(f"{self._prefix[:-1]!r} is held or requested already with lease {lease.id:x}")
            if not await _wait_removed(other, _seconds_until(deadline)):
                return False
        return True

    async def _enqueue(self, claim: _Claim, value: bytes) -> None:
        """Write the key. If the claim is withdrawn meanwhile, remove the key afterwards."""
        with self._lock:
            claim.check()
            claim.is_writing = True
        try:
            claim.lease = claim.lease or await self._client._lease(self._ttl, 0)
            claim.check()
            key = claim.key = self._prefix + b"%x" % claim.lease.id
            # Only this client writes the key, and only if it does not exist, so the request can be repeated.
            txn = op.txn(compare.missing(key), op.put(key, value, lease=claim.lease.id), op.get(key))
            done = txn.parse(await self._client._send(rpcs.TXN, txn.request, repeatable=True))
            found = done.results[0]
            if isinstance(found, GetResult):
                assert found.kv is not None, "the key exists, so the read returns it"
                claim.revision = found.kv.create_revision
            else:
                claim.revision = done.header.revision
        finally:
            with self._lock:
                claim.is_writing = False
                is_withdrawn = claim.is_withdrawn
                if not is_withdrawn and claim.revision:
                    self._revision = claim.revision
            if is_withdrawn:
                await self._remove(claim)

    async def _predecessor(self, claim: _Claim) -> tuple[bytes, int] | None:
        """Return the key before ours and the revision from which to watch it; None if we are first."""
        last = op.get(
            prefix(self._prefix),
            sort_by="create",
            descending=True,
            limit=1,
            max_create_revision=claim.revision - 1,
            keys_only=True,
        )
        found = await self._client._run(last)
        return None if found.kv is None else (found.kv.key, found.header.revision + 1)

    async def _wait_deleted(self, claim: _Claim, key: bytes, since: int, deadline: float | None) -> bool:
        """Wait until a key is deleted; return False at the deadline. Raises an error if the claim ends."""
        assert claim.lease is not None
        watch = claim.watch = await self._client._watch(key, start_revision=since, only="delete")
        on_end = claim.lease._handle.on_end
        on_end.append(claim.interrupt_if_lease_ended)
        try:
            while True:
                claim.check()  # nothing reports the end of a lease that was released
                left = _seconds_until(deadline)
                try:
                    if (
                        await watch._next_batch(WAIT_S_MAX if left is None else min(left, WAIT_S_MAX))
                    ).events:
                        break
                except TimeoutError:
                    if left is not None and left <= WAIT_S_MAX:
                        return False
        except CompactedError:
            pass  # the caller reads the queue again
        except EtcdError:
            claim.check()
            raise
        finally:
            on_end.remove(claim.interrupt_if_lease_ended)
            watch._cancel()
        return True

    # Leaving the queue.

    async def _withdraw(self, claim: _Claim, wait_s: float | None = None) -> None:
        """End a claim and remove its key. A child process leaves the key of its parent alone."""
        with claim.lock:
            if self._claim is claim:
                self._claim = None
            if claim.is_withdrawn:
                return
            claim.is_withdrawn, is_writing = True, claim.is_writing
        if claim.pid != os.getpid():
            return
        claim.interrupt()
        if not is_writing:
            await self._transport.run_shielded(self._remove(claim), wait_s)
        elif wait_s is not None:
            await _wait_removed(claim, wait_s)

    async def _withdraw_after_failure(self, claim: _Claim) -> None:
        try:
            await self._withdraw(claim, REMOVAL_WAIT_S)
        except EtcdError:
            pass  # the first error is the one to report

    async def _remove(self, claim: _Claim) -> None:
        """Delete the key. After an error it expires with its own lease, or is deleted in the background."""
        is_finished = True
        try:
            if claim.lease is not None and self._given_lease is None:
                await claim.lease._revoke()  # this deletes the key
            elif claim.lease is not None and claim.key:
                is_finished = False
                # Others may still renew a lease that we have lost, but its cluster is probably unreachable.
                if not claim.lease.is_lost:
                    await self._delete_key(claim)
                    is_finished = True
        finally:
            if is_finished or self._client._caller.is_closed:
                self._mark_removed(claim)
            else:
                self._transport.run_in_background(self._retry_deletion(claim), "unlock")

    async def _retry_deletion(self, claim: _Claim) -> None:
        """Delete a key that would otherwise block the queue for as long as its lease is renewed."""
        assert claim.lease is not None
        try:
            while True:
                try:
                    return await self._delete_key(claim)
                except EtcdError as error:
                    is_temporary = is_stream_interrupted(error) and not isinstance(error, Closed)
                    if not (is_temporary and claim.lease.is_held):
                        return None
                await self._transport.sleep(PAUSE_MAX_S)
        finally:
            self._mark_removed(claim)

    async def _delete_key(self, claim: _Claim) -> None:
        """Delete the key of this claim. A delayed request must not hit a later claim with the same lease."""
        revision = claim.revision
        if not revision:  # the write has failed, but may have been applied
            found = (await self._client._run(op.get(claim.key))).kv
            if found is None:
                return
            revision = found.create_revision
        txn = op.txn(compare.create_revision(claim.key, "==", revision), op.delete(claim.key))
        await self._client._send(rpcs.TXN, txn.request, repeatable=True, writes=True)

    def _mark_removed(self, claim: _Claim) -> None:
        with claim.lock:
            claim.is_removed = True
            claim.changed.notify()


async def _wait_removed(claim: _Claim, timeout: float | None) -> bool:
    return await claim.changed.wait_for(lambda: claim.is_removed, timeout)


def _seconds_until(deadline: float | None) -> float | None:
    return None if deadline is None else max(deadline - time.monotonic(), 0.0)
