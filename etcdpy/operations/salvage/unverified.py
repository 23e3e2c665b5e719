"""Compares the chosen records that have no checksum with the log, which is the only other witness.

A put in the log may have been refused, or be in the branch that was not taken. So it replaces a stored value
only if that is the same but for zeroed sectors.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final
lazy from sqlite3 import Connection

from google_crc32c import value as crc_of

from etcdpy.operations.salvage.log import operations_of
from etcdpy.operations.salvage.report import Fate, SalvageReport
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.wire.kv_requests import DecodedPut
lazy from etcdpy.state.auth import AuthInfo

_ZEROED_SECTOR: Final = bytes(512)
_SCHEMA: Final = """
CREATE VIEW unverified AS SELECT * FROM kept
WHERE size AND EXISTS (
    SELECT 1 FROM copies
    WHERE key = kept.key AND revision = kept.revision AND offset = kept.offset AND NOT is_verified
);
CREATE TABLE logged (key, value);
CREATE INDEX logged_by_key ON logged (key);
"""


def check_unverified(
    scratch: Connection,
    read: Callable[[int, int, int], bytes],
    requests: Iterable[tuple[str, Any, AuthInfo]],
    report: SalvageReport,
) -> None:
    """List the values that look damaged, and count the others that the applied requests do not confirm."""
    scratch.executescript(_SCHEMA)
    _collect_values(scratch, requests)
    for key, offset, size, crc in scratch.execute("SELECT key, offset, size, crc FROM unverified"):
        record = KeyValue.FromString(read(offset, size, crc))
        stored = record.value
        if stored in _logged_values(scratch, key):
            continue
        alike = (value for value in _logged_values(scratch, key) if len(value) == len(stored))
        if _ZEROED_SECTOR not in stored:
            if next(alike, None) is None:
                report.unverified += 1
            else:
                report.add(key, Fate.UNCERTAIN, "its value has no checksum, and the log has another one")
        elif whole := next((value for value in alike if _differs_only_in_zeros(stored, value)), b""):
            record.value = whole
            data = record.SerializeToString()
            scratch.execute("UPDATE kept SET data = ?, crc = ? WHERE key = ?", (data, crc_of(data), key))
            report.add(key, Fate.UNCERTAIN, "zeros in its value were filled from the log, without a checksum")
        else:
            report.add(key, Fate.UNCERTAIN, "its value has no checksum, and a long run of zeros")


def _collect_values(scratch: Connection, requests: Iterable[tuple[str, Any, AuthInfo]]) -> None:
    """Store the values that each key may have: that of its last plain put, and those of later Txns."""
    is_wanted = "SELECT 1 FROM unverified WHERE key = ?"
    for _, request, _ in requests:
        for put in operations_of(request):
            if not isinstance(put, DecodedPut) or put.ignore_value:
                continue
            if scratch.execute(is_wanted, (put.key,)).fetchone():
                if put is request:
                    scratch.execute("DELETE FROM logged WHERE key = ?", (put.key,))
                scratch.execute("INSERT INTO logged VALUES (?, ?)", (put.key, put.value))


def _logged_values(scratch: Connection, key: bytes) -> Iterator[bytes]:
    rows = scratch.execute("SELECT value FROM logged WHERE key = ? ORDER BY rowid DESC", (key,))
    return (row[0] for row in rows)


def _differs_only_in_zeros(stored: bytes, logged: bytes) -> bool:
    return all(stored_byte in (0, other) for stored_byte, other in zip(stored, logged, strict=True))
