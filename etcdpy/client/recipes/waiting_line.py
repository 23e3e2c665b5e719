"""The wait queue behind locks, elections, semaphores and work queues. Identifiers call it a "line".

Each client writes a key under a common prefix and attaches it to its lease. The keys are ordered by creation
revision. A client becomes an owner when the number of older keys is below the limit, which is 1 except for
semaphores. The number of older keys can only fall, so the client stays an owner until its own key is deleted.

A waiter reads and watches only the keys directly before its own. Deleting a key therefore wakes only a few
waiters, however long the queue is.

This module does not call etcd's Lock and Election services. Those RPCs block on one member; if that member
fails, the caller cannot know whether it is queued, owns the lock, or has lost it. A key, in contrast, can be
read from any member. The waiter thus keeps its position after a member failure and resumes its watch on
another member. If the waiter does lose its position, it finds out because its lease is lost.
"""

import contextlib
import copy
import math
import os
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Literal, Self
from weakref import WeakValueDictionary
lazy from contextlib import AbstractContextManager

from etcdpy.client import compare, lease_stream, op, rpcs
from etcdpy.client.arguments import checked_timeout, checked_ttl
from etcdpy.client.errors import Closed, CompactedError, EtcdError, NotHeld, NotSent, ResourceExhausted
from etcdpy.client.keys import KeyRange, Keys, prefix
from etcdpy.client.lease import AsyncLease, BaseLease, Lease, LeaseCalls
from etcdpy.client.lease_stream import WAIT_S_MAX, LeaseStream
from etcdpy.client.renewal_stream import RenewalStream
from etcdpy.client.results import Event, GetResult, KeyValue
from etcdpy.client.sync_async import sync_or_async
from etcdpy.client.transport import Condition, forks
from etcdpy.client.transport.retry import is_stream_interrupted
from etcdpy.client.watch import BaseWatch, WatchCalls
from etcdpy.client.watch.stream import WatchStream
lazy from etcdpy.client.compare import Compare
lazy from etcdpy.client.transport.caller import Caller
lazy from etcdpy.client.transport.term import Term

# How long a cancelled task waits for the removal of its key. The removal then continues in the background.
REMOVAL_WAIT_S: Final = 2.0
RETRY_PAUSE_S: Final = 0.1
# Interval at which a waiter re-reads the keys, because a proxy can drop a watch without reporting it.
RECHECK_S: Final = 15.0


@dataclass(slots=True)
class LateWrites:
    """Tracks writes of a lock or election key that got no response, and may still be applied."""

    until: float = 0.0
    """The time on the monotonic clock at which the client stops watching for these writes."""
    values: set[bytes] = field(default_factory=set)
    claimed_revision: int = 0
    """The key's creation revision in the last claim. The holder may have discarded its `Lock` object."""


class ClaimRegistry:
    """The claims of a client and its copies. The lock of the client's `LeaseStream` protects it."""

    def __init__(self) -> None:
        self.by_key: WeakValueDictionary[tuple[int, bytes], Claim] = WeakValueDictionary()
        """The claim that uses each lock or election key, by lease id and prefix."""
        self.late_writes: dict[tuple[int, bytes], LateWrites] = {}
        """Writes of lock and election keys that a member may still apply, by lease id and prefix."""
        self.waiting: dict[Claim, LineEntry] = {}
        """The claims that have not become owners and whose keys have not been removed yet."""
        self.is_closing = False
        forks.register(self)

    def after_fork(self) -> None:
        """Forget the parent's claims."""
        self.by_key = WeakValueDictionary()
        self.late_writes = {}
        self.waiting = {}


class LineCalls(WatchCalls, LeaseCalls):
    """The API groups that `LineEntry` needs."""

    def _bind(self, caller: Caller) -> None:
        self._caller = caller
        self._watch_stream = WatchStream(caller)
        self._prev_kv_stream = WatchStream(caller)
        self._lease_stream = LeaseStream(caller)
        self._renewal_stream = RenewalStream(caller)
        self._claims = ClaimRegistry()

    def _with_term(self, term: Term | None) -> Self:
        """Return a copy that ends with this term. Cleanup passes None, because it must outlast a term."""
        view = copy.copy(self)
        view._caller = copy.copy(self._caller)
        view._caller.term = term
        return view

    async def _leave_lines(self) -> None:
        """Abort all waits and delete the waiters' keys before the client closes. Owners keep their keys."""
        deadline = time.monotonic() + REMOVAL_WAIT_S
        with self._lease_stream.lock:
            self._claims.is_closing = True
            waiting = list(self._claims.waiting.items())
        # Withdraw the claims here instead of in the waiting threads: `close` may be running in a signal
        # handler that has interrupted one of those threads.
        leaving = [claim for claim, entry in waiting if entry._abandon(claim)]
        for claim in leaving:
            await claim.wait_removed(max(deadline - time.monotonic(), 0.0))


@dataclass(eq=False)
class Claim:
    """One attempt to acquire a lock, leadership, permit or item. It lasts until its key is removed."""

    lock: AbstractContextManager[object]
    changed: Condition
    deadline: float | None
    """The time on the monotonic clock at which the wait times out."""
    pid: int = field(default_factory=os.getpid)
    lease: Lease | AsyncLease | None = None
    key: bytes = b""
    """The claim's key in the wait queue. Empty as long as the key definitely does not exist."""
    revision: int = 0
    watch: BaseWatch | None = None
    is_writing: bool = False
    is_write_uncertain: bool = False
    """Whether a write of the key got no response. A member may still apply such a write."""
    has_waited: bool = False
    is_owner: bool = False
    is_abandoned: bool = False
    """Whether the client was closed while this claim was waiting."""
    is_withdrawn: bool = False
    is_removed: bool = False

    @property
    def seconds_left(self) -> float | None:
        """The seconds until the deadline; None if there is no deadline."""
        return None if self.deadline is None else max(self.deadline - time.monotonic(), 0.0)

    @property
    def key_exists(self) -> Compare:
        """A condition that holds as long as this claim's key has not been deleted."""
        return compare.create_revision(self.key, "==", self.revision)

    def check(self) -> None:
        """Raise an error if the claim has ended, or if its lease is not held."""
        self.check_wanted()
        if self.lease is not None and not self.lease.is_held:
            self.lease.check()
            raise NotHeld(f"lease {self.lease.id:x} was revoked")

    def check_wanted(self) -> None:
        """Raise an error if the claim has ended."""
        if self.is_abandoned:
            raise Closed("the client is closed")
        if self.is_withdrawn:
            raise NotHeld("the request was withdrawn while it was in the queue")

    def check_key(self, found: KeyValue | None) -> None:
        """Raise an error if the claim has ended, or if `found` shows that the claim's key was deleted."""
        self.check()
        if found is None or found.create_revision != self.revision:
            raise NotHeld(f"the key {self.key!r} was deleted while it was in the queue")

    def interrupt(self) -> None:
        """Interrupt the wait for older keys, and wake the callers of `wait_lost`."""
        if self.watch is not None:
            self.watch._cancel()
        if self.lease is not None:
            self.lease._handle.changed.notify()

    def interrupt_if_lease_ended(self) -> None:
        """Interrupt the wait for older keys if the lease is no longer held."""
        if self.lease is not None and not self.lease.is_held:
            self.interrupt()

    async def wait_removed(self, timeout: float | None) -> bool:
        """Wait until the key is removed. Return False on timeout."""
        return await self.changed.wait_for(lambda: self.is_removed, timeout)


class LineEntry(ABC):
    """One participant in a wait queue, such as a lock object. It handles one claim at a time.

    Args:
        client: sends the requests.
        name: the name of the lock or other recipe, for error messages.
        key_prefix: the common prefix of all keys in the wait queue.
        ttl: seconds after which the participant's key expires if this client has died.
        lease: an existing lease for the key. By default each claim grants a lease and later revokes it.
    """

    _limit = 1

    def __init__(
        self, client: LineCalls, name: bytes, key_prefix: bytes, ttl: int, lease: Lease | AsyncLease | None
    ) -> None:
        check_lease_arguments(ttl, lease)
        self._client = client
        self._transport = client._caller.transport
        self._name = name
        self._prefix = key_prefix
        self._ttl = ttl
        self._given_lease = lease
        self._lock = self._transport.new_lock()
        self._claim: Claim | None = None
        self._was_lost = False
        self._revision = 0
        self._turn_revision = 0
        """The revision at which this client observed that it had become an owner."""

    @property
    def key(self) -> bytes:
        """This object's key in the wait queue. Empty if this object is neither a waiter nor an owner."""
        claim = self._claim
        return b"" if claim is None else claim.key

    @property
    def revision(self) -> int:
        """The revision at which this client joined the wait queue. Later owners have higher revisions."""
        return self._revision

    @property
    def is_held(self) -> bool:
        """Whether this client acquired ownership, has not released it, and still holds its lease."""
        claim = self._owned_claim()
        return claim is not None and claim.lease is not None and claim.lease.is_held

    @property
    def is_lost(self) -> bool:
        """Whether this client was an owner and lost ownership without releasing it."""
        claim = self._owned_claim()
        return self._was_lost or (claim is not None and claim.lease is not None and not claim.lease.is_held)

    @property
    def condition(self) -> Compare:
        """A transaction condition that is true only while this client is an owner.

        A client with another namespace raises ValueError for it.
        """
        claim = self._owned_claim()
        if claim is None or claim.pid != os.getpid():
            return compare.create_revision(self._prefix, "==", -1)  # never true
        condition = self._condition_of(claim)
        condition._namespace = self._client._caller.cluster_key(b"")
        return condition

    def check(self) -> None:
        """Raise NotHeld unless this client is an owner, or the error with which it has lost its lease."""
        self._held_claim()

    @sync_or_async
    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait up to `timeout` seconds for ownership to end. Return `is_lost`."""
        timeout = checked_timeout(timeout)
        end = math.inf if timeout is None else lease_stream.clock() + timeout
        if (claim := self._owned_claim()) is not None and claim.lease is not None:
            handle = claim.lease._handle

            def has_ended() -> bool:
                return self._claim is not claim or not self.is_held

            while not has_ended() and (now := lease_stream.clock()) < end:
                wait_s = min(end - now, handle.lease.deadline - now, lease_stream.WAIT_S_MAX)
                await handle.changed.wait_for(has_ended, max(wait_s, 0.0))
        return self.is_lost

    # Hooks for the recipes.

    @abstractmethod
    async def _write_key(self, claim: Claim, value: bytes) -> None:
        """Set `claim.key` and write it with `_create_key`."""

    @abstractmethod
    async def _delete_key(self, claim: Claim) -> None:
        """Delete the claim's keys. A delayed copy of the request must not affect a later claim."""

    async def _prepare(self, claim: Claim) -> bool:
        """Wait until the key may be written. Return False on timeout."""
        return True

    def _limit_of(self, other: KeyValue) -> int:
        """Return the limit on the number of owners that is stored in another client's wait-queue key."""
        return 1

    def _is_contender(self, other: KeyValue) -> bool:
        return bool(other.lease)

    async def _take_turn(self, claim: Claim) -> bool:
        """Become an owner after reaching the front of the wait queue. Return False on timeout."""
        own = await self._read(claim, op.get(claim.key))
        claim.check_key(own.kv)
        self._turn_revision = own.header.revision if claim.has_waited else claim.revision
        return True

    async def _take_out_of_turn(self, claim: Claim) -> bool:
        """Make a last attempt to become an owner after the wait has timed out. Return True on success."""
        return False

    async def _before_removal(self, claim: Claim) -> None:  # noqa: B027 - only queues need it
        """Write any final state before the claim's key is removed. Must not raise EtcdError."""

    def _condition_of(self, claim: Claim) -> Compare:
        return claim.key_exists

    # Methods for the recipes.

    def _new_claim(self, deadline: float | None) -> Claim:
        return Claim(self._lock, self._transport.new_condition(self._lock), deadline, lease=self._given_lease)

    def _owned_claim(self) -> Claim | None:
        """Return the current claim if it acquired ownership, even if its lease has since been lost."""
        claim = self._claim
        return claim if claim is not None and claim.is_owner else None

    def _held_claim(self) -> Claim:
        """Return the claim. Raises an error unless this client is an owner."""
        claim = self._owned_claim()
        if claim is None:
            raise NotHeld(f"{self._name!r} is not held")
        claim.check()
        return claim

    async def _acquire(self, value: bytes, timeout: float | None) -> bool:
        """Wait until this client is an owner. After `timeout` seconds, withdraw and return False."""
        deadline = self._client._caller.deadline(checked_timeout(timeout))
        if self._client._caller.term is not None:
            self._client._caller.term.adopt()
        with self._lock:
            if self._claim is not None and self._claim.pid == os.getpid():
                raise NotHeld(
                    f"{self._name!r} is held or requested already through this object; release it "
                    "first, and give each thread or task an object of its own"
                )
            claim = self._new_claim(deadline)
            self._claim = claim
            self._was_lost = False
        try:
            with self._client._lease_stream.lock:
                claim.is_abandoned = self._client._claims.is_closing
                self._client._claims.waiting[claim] = self
            if await self._wait_for_turn(claim, value):
                with claim.lock:
                    claim.check_wanted()
                    claim.is_owner = True
                self._stop_waiting(claim)
                return True
            await self._withdraw(claim)
        except BaseException as error:
            await self._withdraw_quietly(claim)
            if claim.is_abandoned and isinstance(error, EtcdError):
                claim.check_wanted()  # raises Closed, because closing caused `error`
            raise
        return False

    async def _release(self) -> None:
        """Leave the wait queue, whether this client is an owner or still waiting."""
        if (claim := self._claim) is not None:
            await self._withdraw(claim)

    async def _release_held(self) -> None:
        """Give up ownership. Raises NotHeld if it was never acquired, or has been lost."""
        if self._owned_claim() is None:
            raise NotHeld(f"{self._name!r} is not held")
        await self._finish_holding()

    async def _exit(self, error: BaseException | None) -> None:
        await (self._finish_holding() if error is None else self._release())

    async def _finish_holding(self) -> None:
        """Leave the wait queue. Raises NotHeld if this client was an owner, but not until now."""
        claim = self._owned_claim()
        if self._claim is not None and self._claim.pid != os.getpid():
            await self._release()  # a forked child counts its parent's lease as lost
            return
        try:
            if claim is not None and self.is_held and await self._is_key_gone(claim):
                self._was_lost = True
        finally:
            if not self.is_lost:
                await self._release()
            elif self._claim is not None:
                await self._withdraw_quietly(self._claim)
        if self._was_lost:
            raise NotHeld(f"{self._name!r} was lost before its release, so another client may have held it")

    async def _is_key_gone(self, claim: Claim) -> bool:
        """Read whether another client has deleted the key or revoked its lease. False if that is unknown."""
        read = op.get(claim.key, keys_only=True)
        try:
            found = read.parse(await self._client._send(rpcs.RANGE, read.request, timeout=REMOVAL_WAIT_S)).kv
        except EtcdError:
            return False  # the release reports the outage
        return not claim.is_withdrawn and (found is None or found.create_revision != claim.revision)

    async def _create_key(self, claim: Claim, value: bytes, *conditions: Compare) -> None:
        """Write `claim.key` unless it exists, and record its revision.

        The request is safe to retry, because a duplicate finds the existing key. If a duplicate is applied
        after the claim has ended, the subclass rejects or undoes it; see `Claim.is_write_uncertain`.
        """
        assert claim.lease is not None
        put = op.put(claim.key, value, lease=claim.lease.id)
        txn = op.txn([compare.missing(claim.key), *conditions], [put, op.get(claim.key)], op.get(claim.key))
        claim.is_write_uncertain = True
        try:
            done = await self._client._run(txn)
            claim.is_write_uncertain = False
        except EtcdError as error:
            if isinstance(error, NotSent) or not is_temporary(error):
                # After this error the write cannot be applied later. It may have been applied already, for
                # example if the error reports an exceeded quota.
                claim.is_write_uncertain = False
                claim.key = claim.key if error.maybe_applied else b""
                raise
            send = partial(self._client._send, rpcs.TXN, txn.request, repeatable=True)
            done = txn.parse(await self._repeat(claim, send))
        found = done.results[-1]
        assert isinstance(found, GetResult), f"{found!r} is not the result of the read"
        claim.revision = 0 if found.kv is None else found.kv.create_revision
        claim.check_key(found.kv)
        if found.kv is not None and found.kv.value != value:
            # The key was written by an earlier claim with the same lease. Replace the value; the condition
            # makes retries safe.
            replace = op.txn(compare.mod_revision(claim.key, "==", found.kv.mod_revision), put)
            await self._repeat(claim, lambda: self._client._run(replace))

    async def _read[T](self, claim: Claim, operation: op.Operation[T]) -> T:
        return await self._repeat(claim, lambda: self._client._run(operation))

    async def _repeat[T](self, claim: Claim, call: Callable[[], Awaitable[T]]) -> T:
        """Retry a request after member failures, until the claim ends or its wait times out.

        The request must be safe to retry: a read, or a transaction whose conditions are false once it has
        been applied.
        """

        def may_retry(error: EtcdError) -> bool:
            if not is_temporary(error):
                return False
            claim.check()
            return claim.seconds_left != 0 or claim.is_owner

        return await self._client._retry(call, may_retry, pause_s=RETRY_PAUSE_S)

    async def _try_members[T](self, call: Callable[[], Awaitable[T]], is_useful: Callable[[], bool]) -> T:
        """Send an idempotent request. If one member times out, retry on each of the other members."""

        def may_retry(error: EtcdError) -> bool:
            return is_temporary(error) and not isinstance(error, NotSent) and is_useful()

        return await self._client._retry(call, may_retry, retries_max=len(self._client.endpoints))

    async def _wait_for_event(
        self,
        claim: Claim,
        keys: Keys,
        since: int,
        is_awaited: Callable[[Event], bool],
        only: Literal["delete"] | None = None,
        wait_s: float = math.inf,
    ) -> bool:
        """Wait at most `wait_s` for a matching event. Return False only if the claim's deadline passes."""
        assert claim.lease is not None
        claim.has_waited = True
        if claim.seconds_left == 0:
            return False
        recheck_at = time.monotonic() + min(wait_s, RECHECK_S)
        watch = await self._repeat(claim, lambda: self._client._watch(keys, start_revision=since, only=only))
        claim.watch = watch
        on_end = claim.lease._handle.on_end
        on_end.append(claim.interrupt_if_lease_ended)
        try:
            while True:
                claim.check()  # poll: after `lease.release()`, no callback reports the expiry
                left = math.inf if claim.deadline is None else claim.deadline - time.monotonic()
                step_s = min(left, recheck_at - time.monotonic(), WAIT_S_MAX)
                try:
                    batch = await watch._next_batch(step_s)
                except TimeoutError:
                    if step_s == left:
                        return False
                    if time.monotonic() >= recheck_at:
                        break
                else:
                    if any(map(is_awaited, batch.events)):
                        break
        except CompactedError:
            pass  # the caller reads the keys again
        except EtcdError:
            claim.check()
            raise
        finally:
            on_end.remove(claim.interrupt_if_lease_ended)
            watch._cancel()
        return True

    # Joining the wait queue.

    async def _wait_for_turn(self, claim: Claim, value: bytes) -> bool:
        """Write the claim's key and wait for the claim's turn. Return False on timeout."""
        if not await self._prepare(claim):
            return False
        # Shield the write from cancellation. A cancelled write could be applied after the cleanup has deleted
        # the key, and create it again.
        await self._transport.run_shielded(self._enqueue(claim, value))
        claim.check()
        # Read the nearest `2 * limit - 1` older keys. The waiter can proceed only when fewer than `limit`
        # keys are ahead, so it does not read again until `limit` of these keys are deleted.
        nearest = op.get(
            prefix(self._prefix),
            sort_by="create",
            descending=True,
            limit=2 * self._limit - 1,
            max_create_revision=claim.revision - 1,
        )
        caller = self._client._caller
        with contextlib.closing(caller.problems.reporter(f"the wait for {self._name!r}")) as problem:
            while self._must_wait((ahead := await self._read(claim, nearest)).kvs):
                if strays := [caller.cluster_key(kv.key) for kv in ahead if not self._is_contender(kv)]:
                    problem.report(f"the key {strays[0]!r} blocks it and is no contender; move or delete it")
                else:
                    problem.resolve()
                if not await self._wait_until_gone(claim, ahead):
                    return await self._take_out_of_turn(claim)
            problem.resolve()
        return await self._take_turn(claim)

    async def _enqueue(self, claim: Claim, value: bytes) -> None:
        """Write the key. If the claim is withdrawn meanwhile, remove the key afterwards."""
        with self._lock:
            claim.check()
            claim.is_writing = True
        try:
            if claim.lease is None:  # safe to retry: a duplicate lease just expires
                claim.lease = await self._try_members(
                    lambda: self._client._lease(self._ttl, 0, repeatable=True),
                    lambda: not claim.is_withdrawn and claim.seconds_left != 0,
                )
            claim.check()
            await self._write_key(claim, value)
        finally:
            with self._lock:
                claim.is_writing = False
                is_withdrawn = claim.is_withdrawn
                if not is_withdrawn and claim.revision:
                    self._revision = claim.revision
            if is_withdrawn:
                await self._remove(claim)

    def _must_wait(self, ahead: Collection[KeyValue]) -> bool:
        """Return whether one more owner would exceed our limit, or the limit of any key in `ahead`."""
        return len(ahead) >= self._limit or any(len(ahead) >= self._limit_of(other) for other in ahead)

    async def _wait_until_gone(self, claim: Claim, ahead: GetResult) -> bool:
        """Wait until enough of the older keys in `ahead` are deleted. Return False on timeout."""
        remaining = {other.key: other for other in ahead}

        def is_enough(deletion: Event) -> bool:
            return remaining.pop(deletion.key, None) is not None and not self._must_wait(remaining.values())

        first = min(remaining)
        last = max(remaining)
        keys = first if first == last else KeyRange(first, last + b"\0")
        return await self._wait_for_event(claim, keys, ahead.header.revision + 1, is_enough, "delete")

    # Leaving the wait queue.

    async def _withdraw(self, claim: Claim, wait_s: float | None = None) -> None:
        """End a claim and remove its key. A forked child does not remove its parent's key."""
        with claim.lock:
            if self._claim is claim:
                self._was_lost = self.is_lost
                self._claim = None
            if claim.is_withdrawn:
                return
            claim.is_withdrawn = True
            is_writing = claim.is_writing
        if claim.pid != os.getpid():
            return
        claim.interrupt()
        if not is_writing:
            await self._transport.run_shielded(self._remove(claim), wait_s)
        elif wait_s is not None:
            await claim.wait_removed(wait_s)

    async def _withdraw_quietly(self, claim: Claim) -> None:
        """End a claim and ignore EtcdError, because the caller has another result or error to report."""
        try:
            await self._withdraw(claim, REMOVAL_WAIT_S)
        except EtcdError:
            pass  # the key expires, or is deleted in the background

    def _abandon(self, claim: Claim) -> bool:
        """Start withdrawing a claim because the client is closing. For an owner, just return False."""
        with claim.lock:
            if claim.is_owner:
                return False
            claim.is_abandoned = True
        claim.interrupt()
        withdrawal = self._withdraw_quietly(claim)
        try:
            self._transport.run_in_background(withdrawal, "leave")
        # No thread can start during interpreter shutdown. The waiting thread withdraws the claim instead.
        except RuntimeError:
            withdrawal.close()
        return True

    async def _remove(self, claim: Claim) -> None:
        """Delete the claim's key. If that fails, let the claim's own lease expire, or retry later."""
        is_finished = True
        try:
            await self._before_removal(claim)
            term = self._client._caller.term
            if claim.lease is not None and self._given_lease is None and term and term.is_stopped:
                await revoke_briefly(claim.lease)
            elif claim.lease is not None and self._given_lease is None:
                expiry = claim.lease._handle.lease.deadline
                # Revoking the lease deletes the key. The lease id is never reused, so a retry is harmless.
                await self._try_members(
                    partial(claim.lease._revoke, repeatable=True), lambda: lease_stream.clock() < expiry
                )
            elif claim.lease is not None and claim.key:
                is_finished = False
                # If the lease is lost, the cluster is probably unreachable, so delete the key in the
                # background. The key may not expire by itself, because another client may be renewing the
                # lease.
                if not claim.lease.is_lost:
                    await self._delete_key(claim)
                    is_finished = True
        finally:
            if is_finished or self._client._caller.is_closed:
                self._mark_removed(claim)
            else:
                self._transport.run_in_background(self._retry_deletion(claim), "unlock")

    async def _retry_deletion(self, claim: Claim) -> None:
        """Retry deleting a key that would block the wait queue for as long as its lease is renewed."""
        lease = claim.lease
        assert lease is not None

        def may_retry(error: EtcdError) -> bool:
            # A full or overloaded cluster may recover.
            return (is_temporary(error) or isinstance(error, ResourceExhausted)) and lease.is_held

        try:
            with contextlib.suppress(EtcdError):
                await self._client._retry(partial(self._delete_key, claim), may_retry, pause_s=RETRY_PAUSE_S)
        finally:
            self._mark_removed(claim)

    def _stop_waiting(self, claim: Claim) -> None:
        with self._client._lease_stream.lock:
            self._client._claims.waiting.pop(claim, None)

    def _mark_removed(self, claim: Claim) -> None:
        self._stop_waiting(claim)
        with claim.lock:
            claim.is_removed = True
            claim.changed.notify()


async def revoke_briefly(lease: BaseLease) -> None:
    """Revoke a lease with a short timeout, so that an outage does not delay the program's exit."""
    lease._client = lease._client.within(REMOVAL_WAIT_S)
    await lease._revoke(repeatable=True)


def is_temporary(error: EtcdError) -> bool:
    """Return whether the failed request may succeed on another member, or later."""
    return is_stream_interrupted(error) and not isinstance(error, Closed)


def check_lease_arguments(ttl: object, lease: object) -> None:
    """Validate the `ttl` and `lease` arguments of a recipe. Raises TypeError."""
    if lease is None:
        checked_ttl(ttl)
    elif not isinstance(lease, BaseLease):
        raise TypeError(f"`lease` is the result of `client.lease` or `client.keep_alive`, not {lease!r}")
