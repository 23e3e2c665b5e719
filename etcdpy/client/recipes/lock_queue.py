"""Wait-queue keys of locks and elections. A key consists of the name, a slash, and the lease id.

etcd's Go recipes, its Lock and Election services, `etcdctl lock` and `etcdctl elect` all use the same keys,
so mutual exclusion also holds between them and this client.
"""

import time
from typing import Final

from etcdpy.client import compare, op, rpcs
from etcdpy.client.errors import EtcdError, NotHeld
from etcdpy.client.keys import Key, as_bytes
from etcdpy.client.recipes.waiting_line import Claim, ClaimRegistry, LateWrites, LineCalls, LineEntry
lazy from etcdpy.client.lease import AsyncLease, Lease
lazy from etcdpy.client.results import KeyValue

# How long the client watches for a write that got no response, in case it is applied late.
LATE_WRITE_S_MAX: Final = 3600.0
LATE_WRITE_CHECK_S: Final = 5.0


class QueueEntry(LineEntry):
    """A participant in a wait queue. Its key is named after its lease, so each lease can queue only once."""

    def __init__(self, client: LineCalls, name: Key, ttl: int, lease: Lease | AsyncLease | None) -> None:
        super().__init__(client, as_bytes(name), as_bytes(name) + b"/", ttl, lease)

    async def _prepare(self, claim: Claim) -> bool:
        """Ensure that no other claim uses this claim's key; otherwise both would count as the owner.

        Return False if the deadline passes while an earlier claim is still being removed.
        """
        lease = self._given_lease
        while lease is not None:
            claim.check()
            if (other := self._reserve_key(claim)) is claim:
                break
            if other.lease is not None and not other.lease.is_held:
                # The other claim uses an old object for the same lease. Withdraw that claim now, because
                # releasing it later would delete the key that both claims share.
                await self._withdraw(other)
            if not other.is_withdrawn:
                raise NotHeld(f"{self._name!r} is held or requested already with lease {lease.id:x}")
            if not await other.wait_removed(claim.seconds_left):
                return False
        return True

    def _is_contender(self, other: KeyValue) -> bool:
        return bool(other.lease) and other.key == self._prefix + b"%x" % other.lease

    def _name_in_client(self, lease: Lease | AsyncLease) -> tuple[int, bytes]:
        """Return an id for the key. It includes the namespace, because namespaces can share a lease."""
        return lease.id, self._client._caller.cluster_key(self._prefix)

    def _reserve_key(self, claim: Claim) -> Claim:
        """Reserve the lease's key for `claim` if it is free. Return the claim that has the reservation."""
        assert claim.lease is not None
        claims = _claims_of(claim.lease)
        name = self._name_in_client(claim.lease)
        with claim.lease._stream.lock:
            other = claims.by_key.get(name)
            if other is not None and not other.is_removed:
                return other
            claims.by_key[name] = claim
        return claim

    async def _write_key(self, claim: Claim, value: bytes) -> None:
        assert claim.lease is not None
        claim.key = self._prefix + b"%x" % claim.lease.id
        try:
            await self._create_key(claim, value)
        finally:
            if self._given_lease is not None and claim.lease.is_held:
                self._record_write(claim, value)

    def _record_write(self, claim: Claim, value: bytes) -> None:
        """Record a write of the key. The first write that gets no response starts `_undo_late_writes`."""
        assert claim.lease is not None
        claims = _claims_of(claim.lease)
        name = self._name_in_client(claim.lease)
        with claim.lease._stream.lock:
            writes = claims.late_writes.get(name)
            if claim.is_write_uncertain:
                if writes is None:
                    writes = LateWrites()
                    claims.late_writes[name] = writes
                    self._transport.run_in_background(self._undo_late_writes(claim.key, writes), "late-write")
                writes.until = time.monotonic() + LATE_WRITE_S_MAX
                writes.values.add(value)
            if writes is not None and claim.revision:
                writes.claimed_revision = claim.revision

    async def _undo_late_writes(self, key: bytes, writes: LateWrites) -> None:
        """Watch the key, and delete it whenever a late write creates it without a claim.

        A frozen member can apply a write after the claim has ended. The orphaned key would then block the
        wait queue for as long as its lease is renewed.
        """
        lease = self._given_lease
        guard = self._new_claim(None)
        assert lease is not None
        claims = _claims_of(lease)
        name = self._name_in_client(lease)
        try:
            while True:
                with lease._stream.lock:
                    guard.deadline = writes.until
                    if not guard.seconds_left:
                        del claims.late_writes[name]
                        return
                guard.check()
                found = await self._read(guard, op.get(key))
                if found.kv is None or await self._undo_if_late(found.kv, writes):
                    await self._wait_for_event(guard, key, found.header.revision + 1, lambda _: True)
        except EtcdError:  # the lease is lost or the client is closed
            with lease._stream.lock:
                del claims.late_writes[name]

    async def _undo_if_late(self, found: KeyValue, writes: LateWrites) -> bool:
        """Delete the key if a late write created it. Return False if that cannot be decided yet."""
        late = self._new_claim(None)
        late.key = found.key
        late.revision = found.create_revision
        late.is_withdrawn = True
        assert late.lease is not None
        with late.lease._stream.lock:
            if found.value not in writes.values or found.create_revision == writes.claimed_revision:
                return True
            other = self._reserve_key(late)
        if other is not late:
            await other.wait_removed(LATE_WRITE_CHECK_S)
            return False
        await self._remove(late)
        return True

    async def _delete_key(self, claim: Claim) -> None:
        revision = claim.revision
        if not revision:  # the write returned an error, but may have been applied
            found = (await self._client._run(op.get(claim.key))).kv
            if found is None:
                return
            revision = found.create_revision
        # The condition makes retries safe: the key of a later claim has a different creation revision.
        txn = op.txn(compare.create_revision(claim.key, "==", revision), op.delete(claim.key))
        await self._client._with_term(None)._send(rpcs.TXN, txn.request, repeatable=True, writes=True)


def _claims_of(lease: Lease | AsyncLease) -> ClaimRegistry:
    """Return the claim registry of the client that renews a lease. Other clients may share the lease."""
    assert isinstance(lease._client, LineCalls)
    return lease._client._claims
