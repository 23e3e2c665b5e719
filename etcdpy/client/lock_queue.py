"""The keys of locks and elections in the waiting line: the name, a slash, and the id of the lease.

etcd's Go recipes, its Lock and Election services and `etcdctl lock` and `elect` use the same keys, so all of
them exclude each other.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.client import compare, op, rpcs
from etcdpy.client.errors import NotHeld
from etcdpy.client.keys import Key, as_bytes
from etcdpy.client.waiting_line import Claim, LineCalls, LineEntry, create_revision_from

if TYPE_CHECKING:
    from etcdpy.client.lease import AsyncLease, Lease


class QueueEntry(LineEntry):
    """An entry whose key is named after its lease, so that a lease can have only one entry in the line."""

    def __init__(self, client: LineCalls, name: Key, ttl: int, lease: Lease | AsyncLease | None) -> None:
        super().__init__(client, as_bytes(name), as_bytes(name) + b"/", ttl, lease)

    async def _prepare(self, claim: Claim) -> bool:
        """Ensure that no other claim uses the same key, since both would count as the owner.

        Return False if an earlier claim is still being removed at the deadline.
        """
        lease = self._given_lease
        name = self._client._caller.cluster_key(self._prefix)  # namespaces share their leases
        while lease is not None:
            claim.check()
            with lease._stream.lock:
                other = lease._stream.claims.setdefault((lease.id, name), claim)
                assert isinstance(other, Claim), f"{other!r} is no claim"
                if other is claim or other.is_removed:
                    lease._stream.claims[lease.id, name] = claim
                    break
            if other.lease is not None and not other.lease.is_held:
                # The lease was taken up again. A later release of the old claim would delete our key.
                await self._withdraw(other)
            if not other.is_withdrawn:
                raise NotHeld(f"{self._name!r} is held or requested already with lease {lease.id:x}")
            if not await other.wait_removed(claim.seconds_left):
                return False
        return True

    async def _write_key(self, claim: Claim, value: bytes) -> None:
        assert claim.lease is not None
        key = claim.key = self._prefix + b"%x" % claim.lease.id
        # Only this client writes the key, and only if it does not exist, so the request can be repeated.
        txn = op.txn(compare.missing(key), op.put(key, value, lease=claim.lease.id), op.get(key))
        done = await self._repeat(claim, lambda: self._client._send(rpcs.TXN, txn.request, repeatable=True))
        claim.revision = create_revision_from(txn.parse(done))

    async def _delete_key(self, claim: Claim) -> None:
        revision = claim.revision
        if not revision:  # the write has failed, but may have been applied
            found = (await self._client._run(op.get(claim.key))).kv
            if found is None:
                return
            revision = found.create_revision
        txn = op.txn(compare.create_revision(claim.key, "==", revision), op.delete(claim.key))
        await self._client._send(rpcs.TXN, txn.request, repeatable=True, writes=True)
