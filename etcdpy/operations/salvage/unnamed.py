"""Takes keys from the applied part of the log if their records and their index entries are both lost.

Nothing can confirm that such a write succeeded, so each of these keys is listed.
"""

from collections.abc import Iterable
from typing import Any, Final
lazy from sqlite3 import Connection

from etcdpy.operations.salvage.log import operations_of
from etcdpy.operations.salvage.report import Fate, SalvageReport
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.wire.kv_requests import DecodedDelete, DecodedPut
from etcdpy.state.mvcc.index_scan import range_bound
lazy from etcdpy.operations.salvage.keys import Keys
lazy from etcdpy.server.member.state import State
lazy from etcdpy.state.auth import AuthInfo

_FLUSHED_KEYS: Final = 64


def restore_unnamed(
    state: State,
    scratch: Connection,
    keys: Keys,
    requests: Iterable[tuple[str, Any, AuthInfo]],
    report: SalvageReport,
) -> None:
    """Give each key that the index does not cover the value of its last plain put, if it has another."""
    _collect_last_writes(scratch, keys, requests)
    rows = scratch.execute("SELECT * FROM last_writes")
    for number, (key, value, lease, is_plain) in enumerate(rows):
        stored = state.store.get(key)
        current = None if stored is None else KeyValue.FromString(stored).value
        if current == value or (lease and state.lessor.lookup(lease) is None):
            continue
        # A compare may have failed, so a Txn's put does not replace an intact value.
        if value is None or not (is_plain or current is None):
            report.add(
                key, Fate.UNCERTAIN, "the log has a later change or deletion, whose record may be lost"
            )
            continue
        txn = state.store.begin()
        txn.put(key, value, lease)
        state.lessor.move_key(key, lease)
        events = txn.end()
        state.hub.collect(state.store.revision, events)  # the hub expects every revision
        report.add(key, Fate.UNCERTAIN, "it has its last value in the log, which no record confirms")
        if not number % _FLUSHED_KEYS:
            state.backend.flush_in_parts()


def _collect_last_writes(
    scratch: Connection, keys: Keys, requests: Iterable[tuple[str, Any, AuthInfo]]
) -> None:
    """Store the last write of each key. A deletion has no value."""
    scratch.execute("CREATE TABLE last_writes (key PRIMARY KEY, value, lease, is_plain)")
    insert = "INSERT OR REPLACE INTO last_writes VALUES (?, ?, ?, ?)"
    for _, request, _ in requests:
        for operation in operations_of(request):
            if (
                isinstance(operation, DecodedPut)
                and not operation.ignore_value
                and not keys.is_indexed(operation.key)
            ):
                scratch.execute(
                    insert, (operation.key, operation.value, operation.lease, operation is request)
                )
            elif isinstance(operation, DecodedDelete) and operation.range_end:
                end = range_bound(operation.key, operation.range_end)
                query = "UPDATE last_writes SET value = NULL WHERE key >= ?"
                if end is None:
                    scratch.execute(query, (operation.key,))
                else:
                    scratch.execute(f"{query} AND key < ?", (operation.key, end))
            elif isinstance(operation, DecodedDelete) and not keys.is_indexed(operation.key):
                scratch.execute(insert, (operation.key, None, 0, False))
