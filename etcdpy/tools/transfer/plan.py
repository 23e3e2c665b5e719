"""The planned writes of `cp` and `mv`.

Unlike other plans, it writes leases. A write can also have a *partner* in the same transaction, such as the
deletion of a move's source.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from etcdpy.proto.kv_pb2 import Event
from etcdpy.tools.changes.plan import OVERHEAD_BYTES, Change, KeyState, Plan, WriteKind
lazy from etcdpy.proto.kv_pb2 import KeyValue

if TYPE_CHECKING:
    from etcdpy.tools.changes.revisions import RunRevisions
    from etcdpy.tools.history.keys import Selection

# Maximum length of `missing_keys`. The error has a command for each.
MISSING_KEYS_MAX: Final = 20
_SCHEMA: Final = """
    CREATE TABLE leases (id INTEGER PRIMARY KEY, lease, replaced_lease);
    CREATE TABLE partners (id INTEGER PRIMARY KEY, key, action, mod_revision, value, lease);
"""


@dataclass(frozen=True, slots=True)
class Transfer:
    """What the command line asks for.

    Attributes:
        reverted: the revisions of the run to undo, if any.
        unchanged_since: no destination that was written after this revision is overwritten; 0 for no limit.
    """

    source: Selection
    destination: Selection
    is_move: bool
    reverted: RunRevisions | None
    unchanged_since: int

    @property
    def command(self) -> str:
        return "mv" if self.is_move else "cp"

    @property
    def direction(self) -> tuple[Selection, Selection]:
        """The keys that this run takes values from, and those that it writes and watches."""
        if self.is_move and self.reverted:
            return self.destination, self.source
        return self.source, self.destination


def plan_write(key: bytes, target: KeyValue | None, now: KeyValue | None) -> Change:
    """Return the write that gives a key the value and lease of `target`, or deletes it for None."""
    mod_revision = 0 if now is None else now.mod_revision
    if target is None:
        return Change(0, key, WriteKind.DELETE, mod_revision, 0, b"")
    action = WriteKind.CREATE if now is None else WriteKind.CHANGE
    return Change(0, key, action, mod_revision, 0, target.value, target.lease)


class TransferPlan(Plan):
    """The writes of one run.

    Attributes:
        bystanders: the number of destination keys that have no source.
        sources_left: the number of keys that the source of a move has after the last transaction.
        changed_key: for an undo, the first key whose later write is a conflict.
        missing_keys: for an undo, the first keys of conflicts that existed before the run, but not now.
    """

    def __init__(self, transfer: Transfer) -> None:
        super().__init__()
        self._database.executescript(_SCHEMA)
        self.transfer = transfer
        self.writes_per_change = 2 if transfer.is_move or transfer.reverted else 1
        self.bystanders = 0
        self.sources_left = 0
        self.changed_key = b""
        self.missing_keys: list[bytes] = []

    def add_write(
        self, write: Change, partner: Change | None, state: KeyState, replaced_lease: int = 0
    ) -> None:
        """Add a write, and the one that must be in the same transaction."""
        extra_bytes = OVERHEAD_BYTES if write.lease else 0
        if partner is not None:
            # Besides the partner's comparison and write, the transaction has a read of each key.
            extra_bytes += 2 * OVERHEAD_BYTES + len(write.key) + 3 * len(partner.key) + len(partner.value)
        self._insert(write.key, write.action, state, write.mod_revision, write.value, extra_bytes=extra_bytes)
        self._database.execute(
            "INSERT INTO leases VALUES (last_insert_rowid(), ?, ?)", (write.lease, replaced_lease)
        )
        if partner is not None:
            row = (partner.key, int(partner.action), partner.mod_revision, partner.value, partner.lease)
            self._database.execute("INSERT INTO partners VALUES (last_insert_rowid(), ?, ?, ?, ?, ?)", row)

    def note_conflict(self, changed_key: bytes, *versions: tuple[KeyValue | None, KeyValue | None]) -> None:
        """Record a conflict of an undo. `versions` has (before the run, now) for each key of the change."""
        self.changed_key = self.changed_key or changed_key
        # The error suggests a `rollback` command for each missing key. That cannot create a key with a lease,
        # and no argument can contain the byte 0.
        self.missing_keys += [
            old.key for old, now in versions if old and not now and not old.lease and b"\0" not in old.key
        ]
        del self.missing_keys[MISSING_KEYS_MAX:]

    def pending(self, first_id: int = 0) -> Iterator[Change]:
        query = """SELECT leases.lease, key, action, mod_revision, value, partners.lease
            FROM leases LEFT JOIN partners USING (id) WHERE id = ?"""
        for change in super().pending(first_id):
            lease, key, action, mod_revision, *content = self._database.execute(
                query, (change.id,)
            ).fetchone()
            partner = None if key is None else Change(0, key, WriteKind(action), mod_revision, 0, *content)
            yield change._replace(lease=lease, partner=partner)

    def leased_keys(self, state: KeyState) -> Iterator[bytes]:
        """Yield the keys in this state whose write has a lease, or replaces a version with one."""
        query = """SELECT key FROM changes JOIN leases USING (id)
            WHERE state = ? AND (lease OR replaced_lease) ORDER BY id"""
        return (key for (key,) in self._database.execute(query, (int(state),)))

    def skip(self, change: Change, state: KeyState) -> None:
        """Give a change this state, unless the watch has already reported its outcome."""
        query = "UPDATE changes SET state = ? WHERE id = ? AND state = ?"
        self._database.execute(query, (int(state), change.id, int(KeyState.PENDING)))

    def record(self, event: Event) -> bool:
        """Record a write made after the baseline. A key that is done stays done, even if it changes again."""
        query = """SELECT id, action, value, lease FROM changes JOIN old_values USING (id)
            JOIN leases USING (id) WHERE key = ? AND state NOT IN (?, ?, ?)"""
        pair = event.kv
        final_states = (KeyState.RESTORED, KeyState.KEPT, KeyState.LOCK)
        row = self._database.execute(query, (pair.key, *map(int, final_states))).fetchone()
        if row is None:
            return False
        number, action, *content = row
        if action == WriteKind.DELETE:
            is_done = event.type == Event.DELETE
        else:
            is_done = event.type == Event.PUT and content == [pair.value, pair.lease]
        self.set_state(number, KeyState.RESTORED if is_done else KeyState.MODIFIED)
        return is_done
