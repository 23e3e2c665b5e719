"""The keys whose newest value is lost, while the log is replayed.

Such a key is loaded with its real revisions and a substitute for its value, so that compares of revisions and
deletions have their original outcome. The table `placeholders`, which `keys` fills, lists them.
"""

from typing import Final
lazy from sqlite3 import Connection

from etcdpy.operations.salvage.report import Fate, SalvageReport
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.state.mvcc.index_scan import range_bound
lazy from etcdpy.server.member.state import State

_KEYS_PER_FLUSH: Final = 64


class Placeholders:
    """A key has a placeholder for as long as its revision in the store is the one in the table."""

    def __init__(self, state: State, scratch: Connection) -> None:
        self._state = state
        self._scratch = scratch

    def exist_in(self, start: bytes, range_end: bytes = b"") -> bool:
        end = range_bound(start, range_end)
        query = "SELECT key, revision FROM placeholders WHERE key >= ? ORDER BY key"
        for key, revision in self._scratch.execute(query, (start,)):
            if end is not None and key >= end:
                break
            current = self._state.store.current(key)
            if current is not None and current.mod_revision == revision:
                return True
        return False

    def carry_over(self, key: bytes) -> None:
        """Keep a key listed after a Put with `ignore_value` has given its placeholder a new revision."""
        if current := self._state.store.current(key):
            query = "UPDATE placeholders SET revision = ? WHERE key = ?"
            self._scratch.execute(query, (current.mod_revision, key))

    def resolve(self, report: SalvageReport) -> None:
        """Delete each key that still has a placeholder, or give it its older value.

        A client may compare with the revision of the lost value. That must fail, so the older value gets a
        new revision.
        """
        store = self._state.store
        rows = self._scratch.execute("SELECT * FROM placeholders")
        for number, (key, revision, lost_revision, older_revision) in enumerate(rows):
            current = KeyValue.FromString(store.get(key) or b"")
            if current.mod_revision != revision:
                continue  # the log has replaced or deleted it
            reason = f"its value of revision {lost_revision} is lost"
            txn = store.begin()
            if older_revision:
                txn.put(key, current.value, current.lease)
                report.add(key, Fate.OLDER, f"{reason}; it has that of revision {older_revision} again")
            else:
                txn.delete_key(key)
                self._state.lessor.move_key(key, 0)
                report.add(key, Fate.LOST, reason)
            txn.end()
            if not number % _KEYS_PER_FLUSH:
                self._state.backend.flush_in_parts()
