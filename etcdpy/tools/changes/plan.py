"""The changes that turn the keys at one revision, the *baseline*, into a wanted state, the *target*.

The changes are stored in a temporary SQLite database, so that memory use stays constant and a later
compaction cannot remove the old values. The database file is private and is deleted when the process exits.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import Event, KeyValue
from etcdpy.tools.history.keys import side_by_side

# Encoded size of one comparison and one operation, excluding the key and the value.
OVERHEAD_BYTES: Final = 48
# Values are in a separate table, because SQLite rewrites the whole row when the `state` column changes.
_SCHEMA: Final = """
    PRAGMA journal_mode = OFF;
    CREATE TABLE changes (id INTEGER PRIMARY KEY, action, state, mod_revision, size, key UNIQUE);
    CREATE TABLE old_values (id INTEGER PRIMARY KEY, value, replaced);
"""


class WriteKind(IntEnum):
    """The kind of write that gives a key its target state."""

    CREATE = 0
    CHANGE = 1
    DELETE = 2
    NONE = 3


class KeyState(IntEnum):
    """The status of a key in the plan."""

    PENDING = 0
    RESTORED = 1
    """The key's last write after the baseline restored its target state."""
    MODIFIED = 2
    """The key's last write after the baseline did not restore its target state, or it has a conflict."""
    LEASED = 3
    TOO_LARGE = 4
    KEPT = 5
    """The key exists with another value, and the command only creates keys."""
    LOCK = 6
    """The write would copy, move or replace the key of a lock."""
    UNCERTAIN = 7
    """The key is missing, and a compaction hides whether a client has deleted it."""


class Change(NamedTuple):
    """A planned write. `mod_revision` comes from the baseline, and is 0 if the key did not exist then.

    `partner` is a write to another key that must be in the same transaction, such as the deletion of a move.
    With the action NONE, it only requires that its key is unchanged.
    """

    id: int
    key: bytes
    action: WriteKind
    mod_revision: int
    size: int
    value: bytes
    lease: int = 0
    partner: Change | None = None

    @property
    def parts(self) -> tuple[Change, ...]:
        """This write, followed by its partner if it has one."""
        return (self,) if self.partner is None else (self, self.partner)

    @property
    def writes(self) -> tuple[Change, ...]:
        """The parts that change a key."""
        return tuple(part for part in self.parts if part.action is not WriteKind.NONE)


class Plan:
    """The keys that differ between target and baseline. Not thread-safe. Methods may raise sqlite3.Error.

    Attributes:
        keeps_replaced_values: whether the plan also stores the baseline's values, for `values`.
        writes_per_change: 2 if the changes have partners.
    """

    writes_per_change = 1

    def __init__(self, *, keeps_replaced_values: bool = False) -> None:
        self.keeps_replaced_values = keeps_replaced_values
        self._database = sqlite3.connect("", check_same_thread=False)
        self._database.executescript(_SCHEMA)

    def close(self) -> None:
        """Delete the database."""
        self._database.close()

    def add(
        self, key: bytes, then: KeyValue | None, now: KeyValue | None, state: KeyState = KeyState.PENDING
    ) -> None:
        """Add a key if its target (`then`) and baseline (`now`) states differ. Keys keep their order."""
        if (then is not None and then.lease) or (now is not None and now.lease):
            action = WriteKind.NONE
            state = KeyState.LEASED
            then = None
        elif then is None:
            action = WriteKind.DELETE
        elif now is None:
            action = WriteKind.CREATE
        elif then.value != now.value:
            action = WriteKind.CHANGE
        else:
            return
        value = b"" if then is None else then.value
        replaced = now.value if self.keeps_replaced_values and now is not None else None
        self._insert(key, action, state, 0 if now is None else now.mod_revision, value, replaced)

    def _insert(
        self,
        key: bytes,
        action: WriteKind,
        state: KeyState,
        mod_revision: int = 0,
        value: bytes = b"",
        replaced: bytes | None = None,
        extra_bytes: int = 0,
    ) -> None:
        size = OVERHEAD_BYTES + 2 * len(key) + len(value) + extra_bytes
        row = (int(action), int(state), mod_revision, size, key)
        added = self._database.execute("INSERT INTO changes VALUES (NULL, ?, ?, ?, ?, ?)", row)
        self._database.execute("INSERT INTO old_values VALUES (?, ?, ?)", (added.lastrowid, value, replaced))

    def record(self, event: Event) -> bool:
        """Record a write made after the baseline. Return whether it restored one of the plan's keys."""
        query = "SELECT id, action, value FROM changes JOIN old_values USING (id) WHERE key = ?"
        row = self._database.execute(query, (event.kv.key,)).fetchone()
        if row is None or row[1] == WriteKind.NONE:
            return False
        number, action, value = row
        if event.type == Event.DELETE:
            is_restored = bool(action == WriteKind.DELETE)
        else:
            is_restored = action != WriteKind.DELETE and not event.kv.lease and event.kv.value == value
        self.set_state(number, KeyState.RESTORED if is_restored else KeyState.MODIFIED)
        return is_restored

    def record_differences(self, earlier: Iterable[KeyValue], later: Iterable[KeyValue]) -> None:
        """Record the last write of each key that differs between two states after the baseline."""
        for key, old, new in side_by_side(earlier, later):
            if new is None:
                self.record(Event(type=Event.DELETE, kv=KeyValue(key=key)))
            elif old is None or old.mod_revision != new.mod_revision:
                self.record(Event(type=Event.PUT, kv=new))

    def set_state(self, number: int, state: KeyState) -> None:
        """Set the state of the change with this id."""
        self._database.execute("UPDATE changes SET state = ? WHERE id = ?", (int(state), number))

    def pending(self, first_id: int = 0) -> Iterator[Change]:
        """Yield the pending changes, starting at `first_id`."""
        query = """SELECT id, key, action, mod_revision, size, value FROM changes JOIN old_values USING (id)
            WHERE id >= ? AND state = ? ORDER BY id"""
        for number, key, action, *rest in self._database.execute(query, (first_id, int(KeyState.PENDING))):
            yield Change(number, key, WriteKind(action), *rest)

    def largest_pending(self) -> Change | None:
        """Return the pending change with the largest encoded size, or None if no change is pending."""
        query = "SELECT id FROM changes WHERE state = ? ORDER BY size DESC LIMIT 1"
        row = self._database.execute(query, (int(KeyState.PENDING),)).fetchone()
        return None if row is None else next(self.pending(row[0]))

    def pending_sizes(self) -> Iterator[int]:
        """Yield the encoded size of each pending change."""
        query = "SELECT size FROM changes WHERE state = ? ORDER BY id"
        return (size for (size,) in self._database.execute(query, (int(KeyState.PENDING),)))

    def pending_puts(self) -> Iterator[int]:
        """Yield the encoded size of each pending put."""
        query = "SELECT size FROM changes WHERE state = ? AND action != ?"
        return (size for (size,) in self._database.execute(query, (KeyState.PENDING, WriteKind.DELETE)))

    def pending_bounds(self) -> tuple[bytes, bytes]:
        """Return the first and the last pending key. At least one change must be pending."""
        query = "SELECT min(key), max(key) FROM changes WHERE state = ?"
        first, last = self._database.execute(query, (int(KeyState.PENDING),)).fetchone()
        return first, last

    def keys(self, state: KeyState, action: WriteKind | None = None) -> Iterator[bytes]:
        """Yield the keys in the given state, in order, optionally filtered by `action`."""
        query = "SELECT key FROM changes WHERE state = ? AND action = coalesce(?, action) ORDER BY id"
        return (key for (key,) in self._database.execute(query, (state, action)))

    def replaced_keys(self) -> Iterator[bytes]:
        """Yield the keys that a pending change deletes, and then those that one overwrites."""
        yield from self.keys(KeyState.PENDING, WriteKind.DELETE)
        yield from self.keys(KeyState.PENDING, WriteKind.CHANGE)

    def values(
        self, state: KeyState, action: WriteKind
    ) -> Iterator[tuple[bytes, bytes | None, bytes | None]]:
        """Yield (key, replaced value, target value) for this state and action. A missing key has None."""
        query = """SELECT key, replaced, value FROM changes JOIN old_values USING (id)
            WHERE state = ? AND action = ? ORDER BY id"""
        for key, replaced, value in self._database.execute(query, (state, action)):
            yield key, replaced, None if action is WriteKind.DELETE else value

    def is_empty(self) -> bool:
        """Return whether the plan has no key, in any state."""
        return self._database.execute("SELECT id FROM changes LIMIT 1").fetchone() is None

    def count(self, state: KeyState, action: WriteKind | None = None) -> int:
        """Return the number of keys in the given state, optionally filtered by `action`."""
        query = "SELECT count(*) FROM changes WHERE state = ? AND action = coalesce(?, action)"
        return int(self._database.execute(query, (state, action)).fetchone()[0])


def transaction(changes: Sequence[Change]) -> pb.TxnRequest:
    """Return a transaction that makes the changes, unless one of their keys has been written since.

    In that case, it reads both keys of each change that has a partner, without their values.
    """
    request = pb.TxnRequest()
    for change in changes:
        for part in change.parts:
            request.compare.add(key=part.key, target=pb.Compare.MOD, mod_revision=part.mod_revision)
            if change.partner is not None:
                request.failure.add(request_range=pb.RangeRequest(key=part.key, keys_only=True))
        for write in change.writes:
            operation = request.success.add()
            if write.action is WriteKind.DELETE:
                operation.request_delete_range.key = write.key
            else:
                operation.request_put.key = write.key
                operation.request_put.value = write.value
                operation.request_put.lease = write.lease
    return request
