"""Applies the log entries that the database lacks, and lists the keys whose outcome depends on a loss.

Entries beyond the saved commit index are applied too: that index is written late, so they may have been
acknowledged.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import DecodeError

from etcdpy.commands.utl.salvage.log import operations_of, request_of
from etcdpy.commands.utl.salvage.report import Fate
from etcdpy.operations.backup.applying import Replayer
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.wire.kv_requests import (
    TARGET_VALUE,
    DecodedPut,
    DecodedTxn,
    KeyRange,
    Operation,
    ranges_read,
)
from etcdpy.raft.messages import Entry, EntryType
from etcdpy.server.apply.old_requests import EXTENSION
from etcdpy.server.base.errors import UnreadableEntry
from etcdpy.state.auth.store import ROOT
from etcdpy.state.mvcc.index_scan import range_bound
from etcdpy.state.mvcc.key_index import TOMBSTONE_BYTES

if TYPE_CHECKING:
    from collections.abc import Iterator
    from sqlite3 import Connection

    from etcdpy.commands.utl.salvage.accounts import Accounts
    from etcdpy.commands.utl.salvage.log import Log
    from etcdpy.commands.utl.salvage.report import Report
    from etcdpy.proto.raft_pb2 import Entry as WireEntry
    from etcdpy.server.core.state import State
    from etcdpy.state.auth import AuthInfo

_FLUSHED_KEYS: Final = 64
# The requests that can take access away. A grant of a permission can replace a wider one.
_RESTRICTIONS: Final = frozenset(
    (
        "auth_user_delete",
        "auth_user_change_password",
        "auth_user_revoke_role",
        "auth_role_delete",
        "auth_role_grant_permission",
        "auth_role_revoke_permission",
    )
)


class Replay:
    """Applies a log to the salvaged state.

    Attributes:
        doubts_all: whether any write may have another outcome than it had, even one without a condition.
        has_diverged: whether unknown keys or the revisions may differ, so that any compare is in doubt.
        doubts_leases: whether a lease that does not exist may have existed.
        doubts_auth_revision: whether the stored auth revision may be too high, which rejects entries.
        v2_position: the last entry that the v2 store includes.
        last_revision: the revision after the last entry. Resolving the placeholders takes further ones.
    """

    def __init__(self, state: State, scratch: Connection, report: Report, accounts: Accounts) -> None:
        self._state, self._scratch, self._report, self._accounts = state, scratch, report, accounts
        self._replayer = Replayer(state)
        self.doubts_all = self.has_diverged = self.doubts_leases = self.doubts_auth_revision = False
        self.v2_position = 0
        self.last_revision = 0

    def run(self, log: Log, position: int) -> None:
        """Apply all entries after `position`, and then resolve the placeholders."""
        for entry in log.entries(position):
            try:
                decoded = request_of(entry)
            except DecodeError:
                continue
            self._skip(position, entry.Index - 1)
            position = entry.Index
            if position in log.doubtful:
                self._doubt(position, "" if decoded is None else decoded[0])
            if entry.Index in log.unchecked:
                self._report.warn(f"log entry {position} follows a hole, so its checksum cannot be checked")
            if decoded is None:
                self._apply(entry)
            elif decoded[0] != EXTENSION or position > self.v2_position:
                is_checked = position not in log.unchecked and position not in log.doubtful
                self._apply_request(entry, *decoded, is_checked=is_checked)
        self._skip(position, max(log.last_index, log.commit, log.snapshot_index))
        self.last_revision = self._state.store.revision
        self._resolve_placeholders()
        self._replayer.finish()

    def _doubt(self, index: int, kind: str) -> None:
        """Allow for both: the entry was acknowledged, or a lost one has replaced it."""
        self._skip(index - 1, index)
        self._report.warn("entries before a hole were applied, but a new leader may have replaced them")
        if kind.startswith(("auth_user_", "auth_role_", "auth_enable", "auth_disable")):
            accounts = self._accounts
            accounts.has_lost_changes = accounts.is_doubtful = True
            accounts.has_lost_switch |= kind == "auth_disable" and self._state.auth.is_enabled

    def _skip(self, position: int, last: int) -> None:
        if last > position:
            missing = self._report.missing_entries
            first = missing.pop()[0] if missing and missing[-1][1] == position else position + 1
            missing.append((first, last))
            self._report.warn(
                "lost log entries may have changed leases, users, permissions or v2 keys, or enabled "
                "authentication; keys that were written after them have other revisions"
            )
            self.has_diverged = self.doubts_leases = True

    def _apply(self, entry: WireEntry) -> None:
        self._state.backend.set_consistent(entry.Index - 1, entry.Term)
        self._replayer.apply([_converted(entry)])

    def _apply_request(
        self, entry: WireEntry, kind: str, request: Any, info: AuthInfo, *, is_checked: bool
    ) -> None:
        self._check_accounts(kind, info)
        operations = operations_of(request)
        if kind == "lease_revoke":
            is_doubtful = self._accounts.is_doubtful or not is_checked
            written = [(key, b"") for key in self._state.store.attached_keys(request.ID)]
        else:
            is_doubtful = not is_checked or self._depends_on_loss(operations)
            written = ranges_read(request)[2] if operations else []
        is_doubtful |= self.doubts_auth_revision and 0 < info.revision < self._state.auth.revision
        if written and (is_doubtful or self.doubts_all or self._accounts.is_doubtful):
            self.has_diverged = True
            reason = f"the outcome of log entry {entry.Index} depends on something that is lost"
            for key in self._keys_in(written):
                self._report.add(key, Fate.UNCERTAIN, reason)
        elif any(self._report.has_doubt_in(*_bounds(one)) for one in written):
            self.has_diverged = True  # such a delete may take a revision that it did not take before
        inheriting = [one.key for one in operations if isinstance(one, DecodedPut) and one.ignore_value]
        inheriting = [key for key in inheriting if self._has_placeholder((key, b""))]
        self._apply(entry)
        for key in inheriting:
            if current := self._state.store.current(key):
                query = "UPDATE placeholders SET revision = ? WHERE key = ?"
                self._scratch.execute(query, (current.mod_revision, key))

    def _check_accounts(self, kind: str, info: AuthInfo) -> None:
        """Detect lost changes of users and roles. An entry has the auth revision at which it was sent."""
        accounts, auth = self._accounts, self._state.auth
        accounts.highest_revision = max(accounts.highest_revision, info.revision)
        if not (self._report.missing_entries or accounts.is_damaged):
            return
        if not auth.is_enabled and (info.revision or kind == "auth_enable"):  # that fails if root is lost
            accounts.has_lost_switch = True
        # A change is rejected now if the user who made it is lost.
        may_be_rejected = kind in _RESTRICTIONS and accounts.is_doubtful and info.username != ROOT
        if may_be_rejected or (self._report.missing_entries and info.revision > auth.revision):
            accounts.has_lost_changes = accounts.is_doubtful = True

    def _depends_on_loss(self, operations: list[Operation]) -> bool:
        for one in operations:
            if isinstance(one, DecodedTxn):
                for compare in one.compares():
                    keys = (compare.key, compare.range_end)
                    if self._is_in_doubt(keys) or (
                        compare.target == TARGET_VALUE and self._has_placeholder(keys)
                    ):
                        return True
            elif isinstance(one, DecodedPut):
                if (one.ignore_value or one.ignore_lease) and self._is_in_doubt((one.key, b"")):
                    return True
                if one.lease and self.doubts_leases and self._state.lessor.lookup(one.lease) is None:
                    return True
        return False

    def _is_in_doubt(self, keys: KeyRange) -> bool:
        return self.has_diverged or self._report.has_doubt_in(*_bounds(keys))

    def _has_placeholder(self, keys: KeyRange) -> bool:
        start, end = _bounds(keys)
        query = "SELECT key, revision FROM placeholders WHERE key >= ? ORDER BY key"
        for key, revision in self._scratch.execute(query, (start,)):
            if end is not None and key >= end:
                break
            current = self._state.store.current(key)
            if current is not None and current.mod_revision == revision:
                return True
        return False

    def _keys_in(self, ranges: list[KeyRange]) -> Iterator[bytes]:
        for key, range_end in ranges:
            if range_end:
                rows = self._state.store.index_rows(key, range_end)
                yield from (one for one, entry in rows if len(entry) != TOMBSTONE_BYTES)
            else:
                yield key

    def _resolve_placeholders(self) -> None:
        """Delete each key that still has a placeholder, or give it its older value.

        That value gets a new revision, so that a compare with the revision of the lost value fails.
        """
        store, lessor = self._state.store, self._state.lessor
        rows = self._scratch.execute("SELECT * FROM placeholders")
        for number, (key, revision, lost, older) in enumerate(rows):
            current = KeyValue.FromString(store.get(key) or b"")
            if current.mod_revision != revision:
                continue  # the log has replaced or deleted it
            txn = store.begin()
            if older:
                txn.put(key, current.value, current.lease)
                reason = f"its value of revision {lost} is lost; it has that of revision {older} again"
                self._report.add(key, Fate.OLDER, reason)
            else:
                txn.delete_key(key)
                lessor.move_key(key, 0)
                self._report.add(key, Fate.LOST, f"its value of revision {lost} is lost")
            txn.end()
            if not number % _FLUSHED_KEYS:
                self._state.backend.flush_in_parts()


def _bounds(keys: KeyRange) -> tuple[bytes, bytes | None]:
    key, range_end = keys
    return key, range_bound(key, range_end)


def replay_exactly(state: State, log: Log, last: int) -> bool:
    """Apply the log from its first entry to an empty state. Return False if an entry cannot be decoded."""
    replayer = Replayer(state)
    try:
        replayer.apply(map(_converted, log.entries(0, last)))
    except UnreadableEntry:
        return False
    replayer.finish()
    return True


def _converted(entry: WireEntry) -> Entry:
    return Entry(entry.Term, entry.Index, EntryType(entry.Type), entry.Data)
