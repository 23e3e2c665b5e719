"""The records of the KEY bucket: their revisions and events.

A record is one change to one key: a revision and a serialized `mvccpb.KeyValue` (`proto.wire.key_values`).
"""

from dataclasses import dataclass
from enum import IntEnum
from struct import Struct
from typing import Final

from etcdpy.proto.wire.integers import read_u64

REVISION_BYTES: Final = 17
# Suffix on the revision of a record that deletes its key.
TOMBSTONE_MARK: Final = b"t"

_MAIN: Final = Struct(">Q")
_FIRST_SUB: Final = b"_" + bytes(8)
_ENDINGS: Final = [bytes([low]) + _FIRST_SUB for low in range(256)]


class EventType(IntEnum):
    """mvccpb.Event.EventType."""

    PUT = 0
    DELETE = 1


PUT: Final = EventType.PUT
DELETE: Final = EventType.DELETE


@dataclass(slots=True, init=False)
class Event:
    """A put or a delete of one key.

    Attributes:
        kv: the serialized `mvccpb.KeyValue`.
        create: whether the put created the key, in which case there is no previous key-value.
        lease: the lease of the put or of the deleted key. 0 if it has none or the event was read from disk.
        previous: the encoded revision of the previous key-value, if known when the event was created.
    """

    type: EventType
    key: bytes
    kv: bytes
    mod_revision: int
    create: bool
    lease: int
    previous: bytes | None

    def __init__(
        self,
        type: EventType,
        key: bytes,
        kv: bytes,
        mod_revision: int,
        create: bool,
        lease: int,
        previous: bytes | None,
    ) -> None:
        self.type = type
        self.key = key
        self.kv = kv
        self.mod_revision = mod_revision
        self.create = create
        self.lease = lease
        self.previous = previous


# Revisions. etcd encodes them as big-endian `main '_' sub`, so byte order equals revision order.


def encode_revision(main: int, sub: int = 0) -> bytes:
    return main.to_bytes(8, "big") + (b"_" + sub.to_bytes(8, "big") if sub else _FIRST_SUB)


class RevisionEncoder:
    """A faster `encode_revision` for consecutive transactions, which mostly differ in their last byte."""

    def __init__(self) -> None:
        self._high = -1
        self._prefix = b""

    def encode(self, main: int, sub: int) -> bytes:
        if sub:
            return encode_revision(main, sub)
        if main >> 8 != self._high:
            self._high = main >> 8
            self._prefix = self._high.to_bytes(7, "big")
        return self._prefix + _ENDINGS[main & 255]


def encode_main(main: int) -> bytes:
    """Encode a main revision. The result is a prefix of all its sub-revisions, and sorts before them."""
    return _MAIN.pack(main)


def main_of(data: bytes) -> int:
    """Return the main part of an encoded revision, or 0 if `data` is empty."""
    return read_u64(data, 0) if len(data) >= 8 else int.from_bytes(data, "big")


def is_tombstone(record_key: bytes) -> bool:
    """Whether the record with this key in the KEY bucket is a deletion."""
    return len(record_key) > REVISION_BYTES
