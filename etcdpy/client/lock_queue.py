"""The keys of locks and elections in the waiting line: the name, a slash, and the id of the lease.

etcd's Go recipes, its Lock and Election services and `etcdctl lock` and `elect` use the same keys, so all of
them exclude each other.
"""

from __future__ import annotations

import contextlib
import time
from typing import TYPE_CHECKING, Final

from etcdpy.client import compare, op, rpcs
from etcdpy.client.errors import EtcdError, NotHeld
from etcdpy.client.keys import Key, as_bytes
from etcdpy.client.waiting_line import Claim, LineCalls, LineEntry

if TYPE_CHECKING:
    from etcdpy.client.lease import AsyncLease, Lease

# How long after a write without a response we watch for its effect.
LATE_WRITE_S_MAX: Final = 3600.0
LATE_WRITE_CHECK_S: Final = 5.0


class QueueEntry(LineEntry):
    """An entry whose key is named after its lease, so that a lease can have only one entry in the line."""

    def __init__(self, client: LineCalls, name: Key, ttl: int, lease: Lease | AsyncLease | None) -> None:
        super().__init__(client, as_bytes(name), as_bytes(name) + b"/", ttl, lease)

    async def _prepare(self, claim: Claim) -> bool:
        """Ensure that no other claim uses the same key, since both would count as the owner.

        Return False if an earlier claim is still being removed at the deadline.
        """
        lease = self._given_lease
        while lease is not None:
            claim.check()
            if (other := self._reserve_key(claim)) is claim:
                break
            if other.lease is not None and not other.lease.is_held:
                # The lease was taken up again. A later release of the old claim would delete our key.
                await self._withdraw(other)
            if not other.is_withdrawn:
                raise NotHeld(f"{self._name!r} is held or requested already with lease {lease.id:x}")
            if not await other.wait_removed(claim.seconds_left):
                return False
        return True

    def _reserve_key(self, claim: Claim) -> Claim:
        """Let the claim use the key of its lease, unless another does. Return the claim that uses it."""
        assert claim.lease is not None
        stream = claim.lease._stream
        name = self._client._caller.cluster_key(self._prefix)  # namespaces share their leases
        with stream.lock:
            other = stream.claims.get((claim.lease.id, name))
            if isinstance(other, Claim) and not other.is_removed:
                return other
            stream.claims[claim.lease.id, name] = claim
        return claim

    async def _write_key(self, claim: Claim, value: bytes) -> None:
        assert claim.lease is not None
        claim.key = self._prefix + b"%x" % claim.lease.id
        try:
            await self._create_key(claim, value)
        finally:
            if claim.is_write_uncertain and self._given_lease is not None and claim.lease.is_held:
                self._transport.run_in_background(self._undo_late_write(claim.key, value), "late-write")

    async def _undo_late_write(self, key: bytes, value: bytes) -> None:
        """Delete the key whenever it exists without a claim.

        A member that was frozen can apply a write after its claim has ended. The key would block the line for
        as long as its lease is renewed.
        """
        guard = self._new_claim(time.monotonic() + LATE_WRITE_S_MAX)
        with contextlib.suppress(EtcdError):  # the lease or the client has ended
            while guard.seconds_left:
                guard.check()
                found = await self._read(guard, op.get(key))
                if found.kv is not None and found.kv.value == value:
                    late = self._new_claim(None)
                    late.key, late.revision, late.is_withdrawn = key, found.kv.create_revision, True
                    if (other := self._reserve_key(late)) is not late:
                        await other.wait_removed(LATE_WRITE_CHECK_S)
                        continue
                    await self._remove(late)
                await self._wait_for_event(guard, key, found.header.revision + 1, lambda _: True)

    async def _delete_key(self, claim: Claim) -> None:
        revision = claim.revision
        if not revision:  # the write has failed, but may have been applied
            found = (await self._client._run(op.get(claim.key))).kv
            if found is None:
                return
            revision = found.create_revision
        txn = op.txn(compare.create_revision(claim.key, "==", revision), op.delete(claim.key))
        await self._client._send(rpcs.TXN, txn.request, repeatable=True, writes=True)
