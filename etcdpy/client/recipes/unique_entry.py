"""Wait-queue keys of semaphores and work queues. Each claim writes a unique key.

All keys of such a recipe begin with its name and its kind, such as `jobs.queue/`. The prefix contains:

    line/ENTRY    a client's key in the wait queue
    left/ENTRY    blocks a delayed write of `line/ENTRY`; it expires with the claim's lease
"""

import os
import time
from typing import Final, Literal

from etcdpy.client import compare, op, rpcs
from etcdpy.client.errors import LeaseNotFound
from etcdpy.client.keys import Key, as_bytes
from etcdpy.client.recipes.waiting_line import Claim, LineCalls, LineEntry
lazy from etcdpy.client.lease import AsyncLease, Lease

_KINDS: Final = (b".semaphore/", b".queue/")


def recipe_prefix(name: Key, kind: Literal["semaphore", "queue"]) -> bytes:
    """Return a recipe's key prefix. Raises ValueError if its keys could overlap those of another recipe."""
    start = as_bytes(name)
    if not start:
        raise ValueError(f"the name of a {kind} is empty")
    for reserved in _KINDS:
        if reserved in start:
            raise ValueError(f"the name {name!r} contains {reserved.decode()!r}, which is reserved for keys")
    return b"%s.%s/" % (start, kind.encode())


class UniqueEntry(LineEntry):
    """A participant in a wait queue. Its key is unique, so the same lease can queue several times."""

    def __init__(self, client: LineCalls, base: bytes, ttl: int, lease: Lease | AsyncLease | None) -> None:
        super().__init__(client, base.rpartition(b".")[0], base + b"line/", ttl, lease)
        self._base = base

    def _new_entry_name(self) -> bytes:
        # A waiter watches the key range that spans its predecessors. The timestamp sorts the keys in queue
        # order, which keeps most other keys out of that range. A wrong clock only causes unnecessary events.
        return b"%016x-%s" % (time.time_ns(), os.urandom(8).hex().encode())

    def _left_key(self, claim: Claim) -> bytes:
        return self._base + b"left/" + claim.key.removeprefix(self._prefix)

    async def _write_key(self, claim: Claim, value: bytes) -> None:
        claim.key = self._prefix + self._new_entry_name()
        await self._create_key(claim, value, compare.missing(self._left_key(claim)))

    async def _delete_key(self, claim: Claim) -> None:
        # Safe to retry: each deletion either checks the claim's revision or names a key that is never reused.
        request = op.txn((), self._deletions(claim)).request
        try:
            await self._client._with_term(None)._send(rpcs.TXN, request, repeatable=True, writes=True)
        except LeaseNotFound:
            pass  # the keys expired with the lease

    def _deletions(self, claim: Claim) -> list[op.KeyOperation[object]]:
        """Return the operations that remove a claim without revoking its lease."""
        assert claim.lease is not None
        if claim.is_write_uncertain:
            # A frozen member may still apply the write and create an orphaned key. That write succeeds only
            # if the `left` key does not exist, so create the key to block it.
            return [op.delete(claim.key), op.put(self._left_key(claim), b"", lease=claim.lease.id)]
        if not claim.revision:  # the write failed, so this key will never be reused
            return [op.delete(claim.key)]
        return [op.txn(claim.key_exists, op.delete(claim.key))]
