"""The keys of semaphores and work queues in the waiting line. Each entry has a key of its own.

All keys of such a recipe begin with its name and its kind, such as `jobs.queue/`. Below that are:

    line/ENTRY    the waiting line
    left/ENTRY    forbids a delayed write of `line/ENTRY`; it ends with the entry's lease
"""

from __future__ import annotations

import os
import time
from typing import TYPE_CHECKING, Final, Literal

from etcdpy.client import compare, op, rpcs
from etcdpy.client.errors import LeaseNotFound
from etcdpy.client.keys import Key, as_bytes
from etcdpy.client.waiting_line import Claim, LineCalls, LineEntry

if TYPE_CHECKING:
    from etcdpy.client.lease import AsyncLease, Lease

_KINDS: Final = (b".semaphore/", b".queue/")


def recipe_prefix(name: Key, kind: Literal["semaphore", "queue"]) -> bytes:
    """Return the prefix of a recipe's keys, which no other name's prefix begins with. Raises ValueError."""
    start = as_bytes(name)
    if not start:
        raise ValueError(f"the name of a {kind} is empty")
    for reserved in _KINDS:
        if reserved in start:
            raise ValueError(f"the name {name!r} contains {reserved.decode()!r}, which is reserved for keys")
    return b"%s.%s/" % (start, kind.encode())


class UniqueEntry(LineEntry):
    """An entry whose key no other entry has, so that one lease can have several entries in the line."""

    def __init__(self, client: LineCalls, base: bytes, ttl: int, lease: Lease | AsyncLease | None) -> None:
        super().__init__(client, base.rpartition(b".")[0], base + b"line/", ttl, lease)
        self._base = base

    def _new_entry_name(self) -> bytes:
        # The time puts the keys of neighbours in the line next to each other, so that a watch of them covers
        # few other keys. A wrong clock only causes needless events.
        return b"%016x-%s" % (time.time_ns(), os.urandom(8).hex().encode())

    def _left_key(self, claim: Claim) -> bytes:
        return self._base + b"left/" + claim.key.removeprefix(self._prefix)

    async def _write_key(self, claim: Claim, value: bytes) -> None:
        claim.key = self._prefix + self._new_entry_name()
        await self._create_key(claim, value, compare.missing(self._left_key(claim)))

    async def _delete_key(self, claim: Claim) -> None:
        # Repeatable: each deletion compares the claim's revision, or has a key that no later claim gets.
        request = op.txn((), self._deletions(claim)).request
        try:
            await self._client._send(rpcs.TXN, request, repeatable=True, writes=True)
        except LeaseNotFound:
            pass  # the keys have ended with it

    def _deletions(self, claim: Claim) -> list[op.KeyOperation[object]]:
        """Return the operations that remove a claim whose lease lives on."""
        assert claim.lease is not None
        if claim.is_write_uncertain:
            # A member that was frozen may still apply the write. Nobody would delete that key.
            return [op.delete(claim.key), op.put(self._left_key(claim), b"", lease=claim.lease.id)]
        if not claim.revision:  # the write has failed, so no later claim gets the same key
            return [op.delete(claim.key)]
        return [op.txn(claim.key_exists, op.delete(claim.key))]
