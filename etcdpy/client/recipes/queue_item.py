"""The worker's side of a work queue: waiting for an item, holding it, and completing or returning it."""

import contextlib
import copy
import math
import os
import time
from collections.abc import Iterable
from functools import partial
from typing import Final

from etcdpy.client import compare, op, rpcs
from etcdpy.client.errors import Conflict, EtcdError, NotHeld, ResourceExhausted
from etcdpy.client.recipes.queue_keys import Delivery, QueueKeys, QueueState, reads_of
from etcdpy.client.recipes.queue_retries import RetryPolicy, describe_error, encode_dead_letter
from etcdpy.client.recipes.unique_entry import UniqueEntry
from etcdpy.client.recipes.waiting_line import RETRY_PAUSE_S, Claim, LineCalls, is_temporary
from etcdpy.client.sync_async import AsyncResource, SyncResource, sync_or_async
from etcdpy.client.transport.retry import is_response_too_large
lazy from etcdpy.client.compare import Compare
lazy from etcdpy.client.lease import AsyncLease, Lease
lazy from etcdpy.client.results import KeyValue, TxnResult

# Maximum random backoff after a conflict. It applies to timed-out workers, which bypass the wait queue.
CONFLICT_PAUSE_S: Final = 0.02
_NO_RETRIES: Final = RetryPolicy()


class BaseQueueItem(UniqueEntry):
    """Base class of `QueueItem` and `AsyncQueueItem`: an item that this worker has taken from a queue.

    The item is held only while its lease is held. Once the lease is lost, the item returns to the queue, and
    neither `done` nor a transaction with `condition` succeeds.

    Attributes:
        value: the value that was passed to `put`.
        id: unique within the queue, and the same in every delivery of the item.
        deliveries: the number of times that the item was taken, including this time.
    """

    def __init__(
        self,
        client: LineCalls,
        keys: QueueKeys,
        ttl: int,
        lease: Lease | AsyncLease | None,
        spare_names: list[bytes],
        policy: RetryPolicy = _NO_RETRIES,
    ) -> None:
        super().__init__(client, keys.base, ttl, lease)
        self.value = b""
        self.id = ""
        self.deliveries = 0
        self._keys = keys
        self._spare_names = spare_names
        self._delivery: Delivery | None = None
        self._policy = policy
        self._error = ""
        self._is_too_large = False
        self._is_done = False
        self._was_done_called = False
        self._may_be_done = False

    @property
    def key(self) -> bytes:
        """The key that stores the item."""
        return self._keys.items + self.id.encode()

    @property
    def revision(self) -> int:
        """The revision at which this worker took the item. Its later holders have higher revisions."""
        return self._turn_revision

    @sync_or_async
    async def done(
        self,
        then: op.KeyOperation[object] | Iterable[op.KeyOperation[object]] = (),
        *,
        when: Compare | Iterable[Compare] = (),
    ) -> None:
        """Remove the item from the queue, if this worker still holds it.

        If a member fails, the request is retried while the lease is held, but it is never applied twice.

        Args:
            then: operations built with `op`. They are applied if and only if the item is removed.
            when: additional conditions, built with `compare`.

        Raises:
            NotHeld, LeaseNotFound, DeadlineExceeded: the item is no longer held, and will be redelivered. If
                the error has `maybe_applied` set, the item may have been removed instead.
            Conflict: a condition in `when` is false. The item is still held.
        """
        await self._done(then, when)

    @sync_or_async
    async def release(self) -> None:
        """Return the item to the queue. Does nothing if it is already done or released.

        The queue's `retry_delay` and `max_deliveries` apply.
        """
        await self._release()

    # Taking the item.

    def _new_entry_name(self) -> bytes:
        try:
            return self._spare_names.pop()
        except IndexError:
            return super()._new_entry_name()

    async def _take_turn(self, claim: Claim) -> bool:
        """Take the next item, or wait for one. Return False if the claim's deadline passes."""
        while True:
            state = await self._read_state(claim)
            now_ns = time.time_ns()
            delivery = self._keys.find_returned(state, now_ns) or await self._find_new(claim, state)
            if delivery is None:
                due_ns = min((end for end in state.delayed.values() if end > now_ns), default=math.inf)
                wait_s = (due_ns - time.time_ns()) / 1e9
                if not await self._wait_for_event(
                    claim, self._keys.watched, state.revision + 1, lambda _: True, wait_s=wait_s
                ):
                    return False
            elif not await self._count_attempt(claim, delivery):
                continue
            elif await self._take(claim, delivery):
                return True
            elif claim.seconds_left == 0:
                await self._transport.sleep(self._client._caller.rng.uniform(0, CONFLICT_PAUSE_S))

    async def _take_out_of_turn(self, claim: Claim) -> bool:
        """Take an available item out of turn, so that `get` times out only if no item is available."""
        claim.deadline = time.monotonic()
        return await self._take_turn(claim)

    async def _read_state(self, claim: Claim) -> QueueState:
        return self._keys.state_from(await self._read(claim, self._keys.read_state()))

    async def _count_attempt(self, claim: Claim, delivery: Delivery) -> bool:
        """Set `delivery.attempt`. If no attempts are left, make the item a dead letter and return False."""
        if self._policy == _NO_RETRIES:
            return True
        earlier = 0
        if delivery.count > 1:
            stored = await self._read(claim, op.get(self._keys.attempts(delivery)))
            earlier = self._keys.attempts_from(delivery, stored.value)
        delivery.attempt = earlier + 1
        if not self._policy.is_exhausted(earlier):
            return True
        try:
            value = (await self._read(claim, op.get(self._keys.items + delivery.id))).value
            if value is None:
                return True  # the item was deleted; `_take` will clear its slot
        except ResourceExhausted as error:
            if not is_response_too_large(error):
                raise
            value = None
        await self._repeat(
            claim, lambda: self._bury(delivery, delivery.conditions, value, delivery.count - 1, "")
        )
        return False

    async def _find_new(self, claim: Claim, state: QueueState) -> Delivery | None:
        for search in self._keys.searches(state):
            if (delivery := self._keys.find_new(state, await self._read(claim, search))) is not None:
                return delivery
        return None

    async def _take(self, claim: Claim, delivery: Delivery) -> bool:
        """Become the owner of an item. Return False if the queue has changed since it was read."""
        assert claim.lease is not None
        self._delivery = delivery
        claim.check_wanted()  # another thread may have withdrawn the claim without seeing this delivery
        txn = self._keys.take(delivery, claim.key, claim.key_exists, _token(claim), claim.lease.id)
        try:
            done = await self._repeat(
                claim, partial(self._client._send, rpcs.TXN, txn.request, repeatable=True)
            )
        except ResourceExhausted as error:
            if not is_response_too_large(error):
                raise
            # Count a failed delivery, so that the retry policy can stop the item from blocking the queue.
            text = (
                f"the item {delivery.id.decode()} of {self._name!r} exceeds `max_message_bytes`: {error.text}"
            )
            failure = ResourceExhausted(text, error.code)
            self._is_too_large = True
            self._error = describe_error(failure)
            raise failure from None
        owner, item, entry = (found.kv for found in reads_of(txn.parse(done)))
        if owner is None or owner.value != _token(claim) or item is None:
            claim.check_key(entry)
            return False
        claim.check()
        self.id = delivery.id.decode()
        self.value = item.value
        self.deliveries = delivery.count
        self._turn_revision = owner.create_revision
        if not claim.is_write_uncertain:
            self._spare_names.append(claim.key.removeprefix(self._prefix))
        return True

    def _condition_of(self, claim: Claim) -> Compare:
        assert self._delivery is not None
        return compare.mod_revision(self._keys.owner(self._delivery), "==", self._turn_revision)

    # Completing the item.

    async def _done(
        self,
        then: op.KeyOperation[object] | Iterable[op.KeyOperation[object]],
        when: Compare | Iterable[Compare],
    ) -> None:
        self._was_done_called = True
        try:
            claim = self._held_claim()
            owner = await self._finish(claim, then, when)
            if owner is None or owner.create_revision != self._turn_revision:
                self._was_lost = True
                await self._withdraw_quietly(claim)
                raise NotHeld(f"the item {self.id} of {self._name!r} is not held any more")
            if owner.version == 1:
                raise Conflict(f"a condition for finishing the item {self.id} of {self._name!r} is false")
        except EtcdError as error:
            if self._may_be_done and not error.maybe_applied:
                # Copy the error, because all users of a lost lease share one exception object.
                unknown = copy.copy(error)
                unknown.maybe_applied = True
                raise unknown from error
            raise
        self._may_be_done = False
        self._is_done = True
        await self._withdraw_quietly(claim)

    async def _finish(
        self,
        claim: Claim,
        then: op.KeyOperation[object] | Iterable[op.KeyOperation[object]],
        when: Compare | Iterable[Compare],
    ) -> KeyValue | None:
        """Retry the transaction of `done` until a response arrives. Return the slot's owner key."""
        assert self._delivery is not None
        read = op.get(self._keys.owner(self._delivery))
        txn = op.txn(self._condition_of(claim), [*self._keys.finish(self._delivery), read], read)
        given = op.txn(when, then)
        given._check_namespace(self._client._caller.cluster_key(b""))
        txn.request.MergeFrom(given.request)

        async def send() -> TxnResult:
            try:
                return await self._client._run(txn)
            except EtcdError as error:
                self._may_be_done |= error.maybe_applied
                raise

        return reads_of(await self._repeat(claim, send))[0].kv

    async def _exit(self, error: BaseException | None) -> None:
        """Complete the item, unless its `with` block raised or called `done`. Then give up the claim."""
        claim = self._claim
        if claim is None:
            return
        self._error = describe_error(error)
        try:
            if error is None and not self._was_done_called and claim.pid == os.getpid():
                await self._done((), ())
        finally:
            await self._withdraw_quietly(claim)

    # Returning the item to the queue.

    async def _before_removal(self, claim: Claim) -> None:
        """Delay an unfinished item, or make it a dead letter if this was its last attempt.

        If the write fails, the item returns to the queue at once. The next worker then makes it a dead letter
        if no attempts are left.
        """
        policy = self._policy
        delivery = self._delivery
        if self._is_done or delivery is None or not delivery.attempt:
            return
        if not (claim.is_owner or self._is_too_large):
            await self._undo_attempt(claim, delivery)
            return
        if not (policy.retry_delay or policy.is_exhausted(delivery.attempt)):
            return
        with contextlib.suppress(EtcdError):
            await self._client._retry(
                partial(self._record_failure, claim), is_temporary, pause_s=RETRY_PAUSE_S
            )

    async def _undo_attempt(self, claim: Claim, delivery: Delivery) -> None:
        """Release an item that a failed or cancelled `get` may have taken, without counting the attempt."""
        owner = self._keys.owner(delivery)
        txn = op.txn(
            compare.value(owner, "==", _token(claim)),
            [self._keys.record_attempts(delivery, delivery.attempt - 1), op.delete(owner)],
            op.txn(claim.key_exists, op.delete(claim.key)),  # makes an in-flight `take` fail
        )
        if claim.lease is not None and claim.lease.is_held:
            with contextlib.suppress(EtcdError):  # on failure the attempt counts, as after a crash
                await self._client._send(rpcs.TXN, txn.request, repeatable=True)

    async def _record_failure(self, claim: Claim) -> None:
        """Delay the item or make it a dead letter. Safe to retry, because the write deletes the owner key."""
        delivery = self._delivery
        is_owner = self._condition_of(claim)
        assert delivery is not None
        if claim.lease is None or not claim.lease.is_held:
            return
        value = None if self._is_too_large else self.value
        if value is None:  # the owner key's revision was lost with the oversized response
            is_owner = compare.value(self._keys.owner(delivery), "==", _token(claim))
        if self._policy.is_exhausted(delivery.attempt):
            await self._bury(delivery, [is_owner], value, delivery.count, self._error)
            return
        delay_s = self._policy.delay_s(delivery.attempt)
        until_ns = time.time_ns() + int(delay_s * 1e9)
        lease = await self._client._grant(math.ceil(delay_s), 0)
        writes = [self._keys.delay(delivery, until_ns, lease.ID), op.delete(self._keys.owner(delivery))]
        await self._client._run(op.txn(is_owner, writes))

    async def _bury(
        self, delivery: Delivery, conditions: list[Compare], value: bytes | None, deliveries: int, error: str
    ) -> None:
        """Make an item a dead letter. Safe to retry: once the writes are applied, `conditions` are false.

        Args:
            value: the item's value; None if it is too large for this client to read.
        """
        keys = self._keys
        disown = op.delete(self._keys.owner(delivery))
        send = partial(self._client._send, rpcs.TXN, repeatable=True)
        if value is not None:
            writes = keys.bury(delivery, encode_dead_letter(value, deliveries, error))
            try:
                await send(op.txn(conditions, [*writes, disown], keys.padding()).request)
                return
            except EtcdError as refusal:
                # Treat any permanent error as "request too large": the client, proxies and servers each
                # report that differently.
                if is_temporary(refusal):
                    raise
        writes = keys.bury_in_slot(delivery, encode_dead_letter(b"", deliveries, error))
        await send(op.txn(conditions, [*writes, disown]).request)

    def _deletions(self, claim: Claim) -> list[op.KeyOperation[object]]:
        deletions = super()._deletions(claim)
        if self._delivery is not None:
            owner = self._keys.owner(self._delivery)
            deletions.append(op.txn(compare.value(owner, "==", _token(claim)), op.delete(owner)))
        return deletions


def _token(claim: Claim) -> bytes:
    """Return the token that identifies this claim. It is stored as the value of the slot's owner key."""
    return b"%d" % claim.revision


class QueueItem(BaseQueueItem, SyncResource):
    """A queue item. Leaving its `with` block completes it. An exception returns it to the queue."""


class AsyncQueueItem(BaseQueueItem, AsyncResource):
    """A queue item. Leaving its `async with` block completes it. An exception returns it to the queue."""
