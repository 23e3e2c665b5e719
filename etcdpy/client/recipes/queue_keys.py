"""The keys of a work queue, and the transactions that change them. This module sends no requests.

The prefix `NAME.queue/` contains the workers' wait queue (see `unique_entry`) and these keys:

    items/ID        an item that is not done yet. Ids begin with a revision and define the order.
    cursor          an id. Every item before it is in a slot, so a search for new items starts here.
    slots/N/item    the id of a delivered item. The key's version counts the deliveries.
    slots/N/owner   exists while a worker holds the slot's item; it is attached to the worker's lease.
    slots/N/delay   the time, in nanoseconds since 1970, before which the item is not delivered again. It is
                    attached to a lease that expires no earlier.
    slots/N/dead    marks the item as a dead letter that was too large to be written to `dead/ID`. It stores
                    the dead letter's header; the value stays in `items/ID`.
    attempts/N      an item id, and how many times workers with a retry policy took it from slot N. Other
                    workers are not counted: they retry at once, so an outage would use up the limit.
    dead/ID         a dead letter (see `queue_retries`), which replaces the item and its slot.
    added/TOKEN     the receipt of a put, which makes the put safe to retry. It expires.

If a slot has an `item` key but no `owner` key, its item has returned to the work queue. The first waiting
worker takes an item and leaves the wait queue in one transaction. The wait queue only provides fairness and
avoids conflicts; the conditions of a `Delivery` alone ensure that no two workers take the same item.

A server scans tombstones until they are compacted. To avoid them, slots are reused and no read starts before
the cursor. Taking an item is therefore no slower after 100,000 items have been processed.
"""

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from etcdpy.client import compare, op
from etcdpy.client.keys import KeyRange, prefix
from etcdpy.client.results import GetResult, KeyValue, TxnResult
lazy from etcdpy.client.compare import Compare

# A search for new items first tries ranges that extend this many revisions past the cursor, and then the
# whole queue. Small ranges are cheaper, because etcd counts all keys in a range even if the read has a limit.
_SEARCH_REVISIONS: Final = (16, 2048)
_REVISION_DIGITS: Final = 16
_PADDING_BYTES: Final = 1024


@dataclass(slots=True)
class QueueState:
    """The cursor and the slots of a queue at one revision."""

    revision: int
    cursor: bytes
    cursor_revision: int
    delivered: dict[bytes, KeyValue]
    """The `item` key of each occupied slot, by slot."""
    owned: set[bytes]
    """The slots that have an owner."""
    delayed: dict[bytes, int] = field(default_factory=dict)
    """The time at which each delay expires, in nanoseconds since 1970, by slot."""
    dead: dict[bytes, KeyValue] = field(default_factory=dict)
    """The `dead` markers, by item id. Their slots also count as owned."""


@dataclass(slots=True)
class Delivery:
    """An item that a worker is about to take, with conditions that check that it is still next in line."""

    id: bytes
    slot: bytes
    count: int
    conditions: list[Compare]
    attempt: int = 0
    """The attempt number, counting only deliveries to workers with a retry policy; 0 without a policy."""


class QueueKeys:
    """Builds the operations on the keys of one queue."""

    def __init__(self, base: bytes) -> None:
        self.base = base
        self.cursor = base + b"cursor"
        self.items = base + b"items/"
        self.dead = base + b"dead/"
        self._slots = base + b"slots/"

    # Producers.

    def add(
        self, values: Sequence[bytes], revision: int, token: bytes, lease: int
    ) -> op.KeyOperation[TxnResult]:
        """Return a transaction that adds items. It is idempotent until the receipt's lease expires.

        Args:
            revision: a store revision that was read after the put began. It prefixes the new ids, so they
                sort after the ids of earlier puts.
        """
        ids = [b"%016x-%s-%02x" % (revision, token, number) for number in range(len(values))]
        receipt = self.base + b"added/" + token
        return op.txn(
            compare.missing(receipt),
            [
                op.put(receipt, b"", lease=lease),
                *(op.put(self.items + id, value) for id, value in zip(ids, values, strict=True)),
                # Rewind the cursor if it has passed these ids. That happens if the items of a concurrent put
                # were delivered first.
                op.txn(compare.value(self.cursor, ">", ids[0]), op.put(self.cursor, ids[0])),
            ],
        )

    # Finding the next item.

    def read_state(self, *others: op.KeyOperation[object]) -> op.KeyOperation[TxnResult]:
        """Return a transaction that reads the state for `state_from`, and then executes `others`."""
        return op.txn((), [op.get(self.cursor), op.get(prefix(self._slots)), *others])

    def state_from(self, done: TxnResult) -> QueueState:
        """Parse the result of the `read_state` transaction."""
        cursor, slots, *_ = reads_of(done)
        state = QueueState(done.header.revision, b"", 0, {}, set())
        if cursor.kv is not None:
            state.cursor = cursor.kv.value
            state.cursor_revision = cursor.kv.mod_revision
        for kv in slots:
            slot, _, kind = kv.key.removeprefix(self._slots).partition(b"/")
            if kind == b"item":
                state.delivered[slot] = kv
            elif kind == b"delay" and kv.value.isdigit():
                state.delayed[slot] = int(kv.value)
            else:
                state.owned.add(slot)
        for kv in slots:
            slot, _, kind = kv.key.removeprefix(self._slots).partition(b"/")
            if kind == b"dead" and slot in state.delivered:
                state.dead[state.delivered[slot].value] = kv
        return state

    def find_returned(self, state: QueueState, now_ns: int) -> Delivery | None:
        """Return the oldest previously delivered item that has no owner and is not delayed."""
        returned = [
            (kv.value, slot, kv)
            for slot, kv in state.delivered.items()
            if slot not in state.owned and state.delayed.get(slot, 0) <= now_ns
        ]
        if not returned:
            return None
        id, slot, kv = min(returned, key=lambda candidate: candidate[0])
        return Delivery(id, slot, kv.version + 1, [compare.mod_revision(kv.key, "==", kv.mod_revision)])

    def searches(self, state: QueueState) -> Iterator[op.KeyOperation[GetResult]]:
        """Yield reads that cover ever larger ranges of items. The caller stops once `find_new` succeeds."""
        start = self.items + state.cursor
        limit = 1 + sum(kv.value >= state.cursor for kv in state.delivered.values())
        for span in _SEARCH_REVISIONS if state.cursor else ():
            end = int(state.cursor[:_REVISION_DIGITS], 16) + span
            if end < state.revision:
                yield op.get(KeyRange(start, b"%s%016x" % (self.items, end)), limit=limit, keys_only=True)
        yield op.get(KeyRange(start, prefix(self.items).end), limit=limit, keys_only=True)

    def find_new(self, state: QueueState, found: GetResult) -> Delivery | None:
        """Return the first never-delivered item in the result of a search."""
        delivered = {kv.value for kv in state.delivered.values()}
        ids = (kv.key.removeprefix(self.items) for kv in found)
        id = next((item_id for item_id in ids if item_id not in delivered), None)
        if id is None:
            return None
        slots = (b"%d" % number for number in itertools.count())
        used = {*state.delivered, *state.owned, *state.delayed}
        slot = next(slot for slot in slots if slot not in used)
        # The cursor must not pass an item that was added after these reads.
        passed = KeyRange(self.items + state.cursor, self.items + id + b"\0")
        conditions = [
            compare.mod_revision(self.cursor, "==", state.cursor_revision),
            compare.create_revision(passed, "<", found.header.revision + 1),
        ]
        return Delivery(id, slot, 1, conditions)

    @property
    def watched(self) -> KeyRange:
        """The range of keys in which a change can make an item available."""
        return KeyRange(self.items, prefix(self._slots).end)

    # Taking and finishing an item.

    def owner(self, delivery: Delivery) -> bytes:
        """Return the key that exists while a worker holds the item."""
        return self._slots + delivery.slot + b"/owner"

    def attempts(self, delivery: Delivery) -> bytes:
        """Return the key that stores the attempt count of the item's slot."""
        return self.base + b"attempts/" + delivery.slot

    def attempts_from(self, delivery: Delivery, stored: bytes | None) -> int:
        """Parse the stored attempt count. Return 0 if it was left over from the slot's previous item."""
        id, _, number = (stored or b"").rpartition(b" ")
        return int(number) if id == delivery.id and number.isdigit() else 0

    def record_attempts(self, delivery: Delivery, number: int) -> op.KeyOperation[object]:
        """Return the operation that stores the item's attempt count."""
        return op.put(self.attempts(delivery), b"%s %d" % (delivery.id, number))

    def take(
        self, delivery: Delivery, entry: bytes, is_first: Compare, token: bytes, lease: int
    ) -> op.KeyOperation[TxnResult]:
        """Return a transaction that takes an item and deletes `entry`, the worker's wait-queue key.

        The transaction is safe to retry, because `is_first` is false once `entry` is deleted. Both branches
        read the owner key, the item and `entry`.
        """
        item = self.items + delivery.id
        slot = self._slot(delivery)
        owner = self.owner(delivery)
        conditions = [is_first, *delivery.conditions]
        writes: list[op.KeyOperation[object]] = [
            op.delete(entry),
            op.put(slot, delivery.id),
            op.put(owner, token, lease=lease),
        ]
        if delivery.count == 1:
            writes.append(op.put(self.cursor, delivery.id))
        else:
            writes.append(op.delete(self._delay(delivery)))
        if delivery.attempt:
            writes.append(self.record_attempts(delivery, delivery.attempt))
        reads = [op.get(owner), op.get(item), op.get(entry)]
        # Clear the slot if an operator has deleted the returned item.
        clear_slot = op.txn([*conditions, compare.missing(item)], op.delete(slot))
        return op.txn([*conditions, compare.exists(item)], [*writes, *reads], [clear_slot, *reads])

    def finish(self, delivery: Delivery) -> list[op.KeyOperation[object]]:
        """Return the operations that complete an item. They bump the owner key's version as a record."""
        return [
            op.delete(self.items + delivery.id),
            op.delete(self._slot(delivery)),
            op.put(self.owner(delivery), op.KEEP, lease=op.KEEP),
            *([op.delete(self.attempts(delivery))] if delivery.attempt else []),
        ]

    # Failed items.

    def delay(self, delivery: Delivery, until_ns: int, lease: int) -> op.KeyOperation[object]:
        """Return the operation that blocks delivery of an item until `until_ns`."""
        return op.put(self._delay(delivery), b"%d" % until_ns, lease=lease)

    def bury(self, delivery: Delivery, letter: bytes) -> list[op.KeyOperation[object]]:
        """Return the operations that replace an item with a dead letter."""
        return [
            op.put(self.dead + delivery.id, letter),
            op.delete(self.items + delivery.id),
            op.delete(self._slot(delivery)),
            op.delete(self.attempts(delivery)),
        ]

    def padding(self) -> op.KeyOperation[object]:
        """Return a dummy read that makes the `bury` request larger than the `revive` request.

        A dead letter that fits the server's request size limit can therefore always be revived.
        """
        return op.get(self.dead + b"_" * (len(self.base) + _PADDING_BYTES))

    def bury_in_slot(self, delivery: Delivery, letter: bytes) -> list[op.KeyOperation[object]]:
        """Return the operations that mark an item as a dead letter without sending its value again."""
        return [
            op.put(self._slots + delivery.slot + b"/dead", letter),
            op.put(self._slot(delivery), delivery.id),  # invalidates other workers' `Delivery` of this item
            op.delete(self.attempts(delivery)),
        ]

    def revive(self, letter: KeyValue, value: bytes) -> op.KeyOperation[TxnResult]:
        """Return a transaction that turns a dead letter into an item that was never delivered."""
        id = letter.key.removeprefix(self.dead)
        return self._remove_letter(letter, [op.put(self.items + id, value), self._rewind(id)])

    def revive_in_slot(self, id: bytes, marker: KeyValue) -> op.KeyOperation[TxnResult]:
        """Like `revive`, but for an item that `bury_in_slot` has marked as a dead letter."""
        return self._remove_letter(marker, [_delete_slot_of(marker), self._rewind(id)])

    def delete_in_slot(self, id: bytes, marker: KeyValue) -> op.KeyOperation[TxnResult]:
        """Return a transaction that deletes an item that `bury_in_slot` has marked."""
        return self._remove_letter(marker, [_delete_slot_of(marker), op.delete(self.items + id)])

    def _remove_letter(
        self, letter: KeyValue, writes: list[op.KeyOperation[object]]
    ) -> op.KeyOperation[TxnResult]:
        is_unchanged = compare.mod_revision(letter.key, "==", letter.mod_revision)
        return op.txn(is_unchanged, [op.delete(letter.key), *writes])

    def _rewind(self, id: bytes) -> op.KeyOperation[object]:
        # Write the cursor even if its value stays the same. This invalidates the `Delivery` of any worker
        # that saw the item in its old slot. Such a worker would otherwise skip the item.
        rewind = op.txn(
            compare.value(self.cursor, ">", id), op.put(self.cursor, id), op.put(self.cursor, op.KEEP)
        )
        return op.txn(compare.exists(self.cursor), rewind)

    def _delay(self, delivery: Delivery) -> bytes:
        return self._slots + delivery.slot + b"/delay"

    def _slot(self, delivery: Delivery) -> bytes:
        return self._slots + delivery.slot + b"/item"


def _delete_slot_of(marker: KeyValue) -> op.KeyOperation[object]:
    return op.delete(marker.key.removesuffix(b"dead") + b"item")


def reads_of(done: TxnResult) -> list[GetResult]:
    """Return the results of the reads in a transaction."""
    return [result for result in done if isinstance(result, GetResult)]
