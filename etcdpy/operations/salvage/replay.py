"""Applies the log entries that the database lacks, and lists the keys whose outcome depends on a loss.

The log has requests, but not their outcomes. A compare may read a lost value, and a permission check a lost
role, so a replay can decide differently than the member did. `Doubts` says what cannot be trusted.

The commit index is saved late, so entries beyond it may have been acknowledged. They are applied too.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final
lazy from sqlite3 import Connection

from google.protobuf.message import DecodeError

from etcdpy.operations.backup.applying import Replayer, apply_entries
from etcdpy.operations.offline.stopped_member import to_entry
from etcdpy.operations.salvage.log import Log, operations_of, request_of
from etcdpy.operations.salvage.placeholders import Placeholders
from etcdpy.operations.salvage.report import Fate, SalvageReport
from etcdpy.proto.wire.kv_requests import (
    TARGET_VALUE,
    DecodedPut,
    DecodedTxn,
    KeyRange,
    Operation,
    ranges_read,
)
from etcdpy.server.apply.old_requests import EXTENSION
from etcdpy.server.interfaces.errors import UnreadableEntry
from etcdpy.state.auth.store import ROOT
from etcdpy.state.mvcc.index_scan import range_bound
from etcdpy.state.mvcc.key_index import TOMBSTONE_BYTES
lazy from etcdpy.operations.salvage.accounts import Accounts
lazy from etcdpy.proto.raft_pb2 import Entry as WireEntry
lazy from etcdpy.server.member.state import State
lazy from etcdpy.state.auth import AuthInfo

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
_ACCOUNT_CHANGES: Final = ("auth_user_", "auth_role_", "auth_enable", "auth_disable")


@dataclass(slots=True)
class Doubts:
    """What may differ from the member's state, besides the listed keys. A doubt is never withdrawn.

    Attributes:
        all_writes: any write may have another outcome than it had, even one without a condition.
        compares: unknown keys or the revisions may differ, so any compare may have another result.
        leases: a lease that does not exist may have existed.
        auth_revision: the stored auth revision may be too high, which rejects entries.
    """

    all_writes: bool = False
    compares: bool = False
    leases: bool = False
    auth_revision: bool = False


class Replay:
    """Applies a log to the salvaged state."""

    def __init__(
        self, state: State, scratch: Connection, report: SalvageReport, accounts: Accounts, doubts: Doubts
    ) -> None:
        self._state = state
        self._report = report
        self._accounts = accounts
        self._doubts = doubts
        self._placeholders = Placeholders(state, scratch)
        self._replayer = Replayer(state)

    def run(self, log: Log, position: int, v2_position: int = 0) -> int:
        """Apply all entries after `position`, and then resolve the placeholders.

        Args:
            v2_position: the last entry that the v2 store includes. It may come from a later raft snapshot.

        Returns:
            The revision after the last entry. Resolving the placeholders takes further ones.
        """
        for entry in log.entries(position):
            try:
                decoded = request_of(entry)
            except DecodeError:
                continue
            self._note_missing(position + 1, entry.Index - 1)
            position = entry.Index
            if position in log.doubtful:
                self._note_possibly_replaced(position, "" if decoded is None else decoded[0])
            if position in log.unchecked:
                self._report.warn(f"log entry {position} follows a hole, so its checksum cannot be checked")
            if decoded is None:
                self._apply(entry)
                continue
            kind, request, user = decoded
            if kind != EXTENSION or position > v2_position:
                is_trusted = position not in log.unchecked and position not in log.doubtful
                self._check_accounts(kind, user)
                self._check_writes(position, kind, request, user, is_trusted=is_trusted)
                self._apply_request(entry, request)
        self._note_missing(position + 1, max(log.last_index, log.commit, log.snapshot_index))
        revision = self._state.store.revision
        self._placeholders.resolve(self._report)
        self._replayer.finish()
        return revision

    def _note_missing(self, first: int, last: int) -> None:
        """Report the entries from `first` to `last` as lost, if there are any."""
        if first > last:
            return
        missing = self._report.missing_entries
        if missing and missing[-1][1] + 1 == first:
            first, _ = missing.pop()
        missing.append((first, last))
        self._report.warn(
            "lost log entries may have changed leases, users, permissions or v2 keys, or enabled "
            "authentication; keys that were written after them have other revisions"
        )
        self._doubts.compares = True
        self._doubts.leases = True

    def _note_possibly_replaced(self, index: int, kind: str) -> None:
        """Report an entry that was either acknowledged, or replaced by one in a hole of the log."""
        self._note_missing(index, index)
        self._report.warn("entries before a hole were applied, but a new leader may have replaced them")
        if kind.startswith(_ACCOUNT_CHANGES):
            self._note_lost_account_change()
        if kind == "auth_disable" and self._state.auth.is_enabled:
            self._accounts.has_lost_switch = True

    def _note_lost_account_change(self) -> None:
        self._accounts.has_lost_changes = True
        self._accounts.is_doubtful = True

    def _check_accounts(self, kind: str, user: AuthInfo) -> None:
        """Detect lost changes of users and roles. An entry has the auth revision at which it was sent."""
        accounts = self._accounts
        auth = self._state.auth
        accounts.highest_revision = max(accounts.highest_revision, user.revision)
        if not (self._report.missing_entries or accounts.is_damaged):
            return
        # Enabling authentication fails if root is lost, and the entry that enabled it may be lost itself.
        if not auth.is_enabled and (user.revision or kind == "auth_enable"):
            accounts.has_lost_switch = True
        # If the user who took some access away is lost, the replay rejects that change, and the access stays.
        may_be_rejected = kind in _RESTRICTIONS and accounts.is_doubtful and user.username != ROOT
        if may_be_rejected or (self._report.missing_entries and user.revision > auth.revision):
            self._note_lost_account_change()

    def _check_writes(self, index: int, kind: str, request: Any, user: AuthInfo, *, is_trusted: bool) -> None:
        """List the keys that a request may write, if its outcome may differ from the original one."""
        operations = operations_of(request)
        if kind == "lease_revoke":
            written = [(key, b"") for key in self._state.store.attached_keys(request.ID)]
        else:
            written = ranges_read(request)[2] if operations else []
        if not written:
            return
        if not is_trusted or self._may_be_refused(user) or any(map(self._depends_on_loss, operations)):
            self._doubts.compares = True
            reason = f"the outcome of log entry {index} depends on something that is lost"
            for key in self._keys_in(written):
                self._report.add(key, Fate.UNCERTAIN, reason)
        elif any(self._has_listed_key(*keys) for keys in written):
            # A delete raises the revision only if it finds a key. We do not know whether these keys existed,
            # so all later revisions may be wrong.
            self._doubts.compares = True

    def _may_be_refused(self, user: AuthInfo) -> bool:
        """Return whether the member and the replay may disagree on accepting any write of this user."""
        is_outdated = self._doubts.auth_revision and 0 < user.revision < self._state.auth.revision
        return is_outdated or self._doubts.all_writes or self._accounts.is_doubtful

    def _depends_on_loss(self, operation: Operation) -> bool:
        if isinstance(operation, DecodedTxn):
            for compare in operation.compares():
                if self._is_in_doubt(compare.key, compare.range_end):
                    return True
                reads_value = compare.target == TARGET_VALUE
                if reads_value and self._placeholders.exist_in(compare.key, compare.range_end):
                    return True
        elif isinstance(operation, DecodedPut):
            needs_key = operation.ignore_value or operation.ignore_lease
            if needs_key and self._is_in_doubt(operation.key, b""):
                return True
            if operation.lease and self._doubts.leases:
                return self._state.lessor.lookup(operation.lease) is None
        return False

    def _is_in_doubt(self, key: bytes, range_end: bytes) -> bool:
        return self._doubts.compares or self._has_listed_key(key, range_end)

    def _has_listed_key(self, key: bytes, range_end: bytes) -> bool:
        return self._report.has_doubt_in(key, range_bound(key, range_end))

    def _keys_in(self, ranges: list[KeyRange]) -> Iterator[bytes]:
        for start, range_end in ranges:
            if range_end:
                rows = self._state.store.index_rows(start, range_end)
                yield from (key for key, entry in rows if len(entry) != TOMBSTONE_BYTES)
            else:
                yield start

    def _apply_request(self, entry: WireEntry, request: object) -> None:
        puts = [operation for operation in operations_of(request) if isinstance(operation, DecodedPut)]
        inheriting = [put.key for put in puts if put.ignore_value and self._placeholders.exist_in(put.key)]
        self._apply(entry)
        for key in inheriting:
            self._placeholders.carry_over(key)

    def _apply(self, entry: WireEntry) -> None:
        # The replayer requires consecutive indexes, but the entries before this one may be lost.
        self._state.backend.set_consistent(entry.Index - 1, entry.Term)
        self._replayer.apply([to_entry(entry)])


def replay_exactly(state: State, log: Log, last: int) -> bool:
    """Apply the log from its first entry to an empty state. Return False if an entry cannot be decoded."""
    try:
        apply_entries(state, map(to_entry, log.entries(0, last)))
    except UnreadableEntry:
        return False
    return True
