"""The *seal*: a row with the digests of the small buckets, and the id of the transaction that wrote them.

Every transaction rewrites the seal, so the digests (see `checksums`) are current if its id is LMDB's latest.
It is stored in LMDB's unnamed database, where releases before 0.4.0 ignore it. If one of them has written to
the file, the id is out of date, and the seal is rebuilt when the file is opened. While the file is open, only
damage can make the ids differ.
"""

from struct import Struct
from typing import Any, Final
from zlib import crc32

from etcdpy.storage.backend.buckets import BUCKET_COUNT, DIGESTED

SEAL_NAME: Final = b"seal"
# A batch that deletes this key of SUMS, which never exists, sets `is_complete`.
COMPLETE: Final = b"complete"
_STORED: Final = Struct(f">Q?{len(DIGESTED)}Q")
_NUMBERS: Final = [bucket.value for bucket in DIGESTED]


class Seal:
    """What is known about one state of the database. Each transaction updates a `copy`.

    Attributes:
        txn_id: the transaction that produced the state.
        is_complete: whether every record has a checksum and every checksum has a record.
        digests: indexed by bucket. Only those of `DIGESTED` are used.
        is_stored: False for a rebuilt seal, until a transaction has written it.
    """

    def __init__(self, txn_id: int, is_complete: bool, digests: list[int] | None = None) -> None:
        self.txn_id = txn_id
        self.is_complete = is_complete
        self.digests = [0] * BUCKET_COUNT if digests is None else digests
        self.is_stored = False

    def copy(self) -> Seal:
        return Seal(self.txn_id, self.is_complete, list(self.digests))

    def store(self, txn: Any) -> None:
        """Write the seal as part of a transaction."""
        self.txn_id = txn.id()
        self.is_stored = True
        data = _STORED.pack(self.txn_id, self.is_complete, *[self.digests[number] for number in _NUMBERS])
        txn.put(SEAL_NAME, data + crc32(data).to_bytes(4, "big"))


def stored_seal(txn: Any) -> Seal | None:
    """Return the seal that a transaction sees, or None if it is missing or unreadable. It may be stale."""
    data = bytes(txn.get(SEAL_NAME, b""))
    if len(data) != _STORED.size + 4 or crc32(data[:-4]).to_bytes(4, "big") != data[-4:]:
        return None
    fields = _STORED.unpack_from(data)
    seal = Seal(fields[0], fields[1])
    seal.is_stored = True
    for place, number in enumerate(_NUMBERS):
        seal.digests[number] = fields[2 + place]
    return seal
