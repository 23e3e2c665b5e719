"""A simple model of etcd's store. Tests compare the store's keys, events, records and hashes with it.

The model keeps every change in order and optimizes nothing. It shares no code with etcdpy's store and has its
own KeyValue encoding. The format of the key bucket is etcd's:

* record key: revision as eight bytes, `_`, sub-revision as eight bytes, and `t` for a tombstone;
* record value: a KeyValue with ascending fields and without zeros; for a tombstone only the key;
* hash: CRC-32C over `key` and all records up to the revision. Records that are covered by the compaction are
  left out, unless they are still current at the requested revision.
"""

from typing import TYPE_CHECKING, NamedTuple

import google_crc32c

from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Iterable

    from google.protobuf.message import Message

    from etcdpy.proto import kv_pb2


class Change(NamedTuple):
    """An event of the model: a put, or a deletion if `version` is 0."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int

    @property
    def is_deletion(self) -> bool:
        return self.version == 0

    def encode(self) -> bytes:
        """Return the bytes of a KeyValue."""
        fields = (self.key, self.create_revision, self.mod_revision, self.version, self.value, self.lease)
        return b"".join(encode_field(number, value) for number, value in enumerate(fields, 1) if value)


class StoreModel:
    """All changes of all keys. `put` and `delete` add to the next revision, and `commit` completes it.

    Attributes:
        revision: the last complete revision.
        compact_revision: set by the test. The model forgets nothing.
        changes: the changes of each revision in order, including those that are not committed.
    """

    def __init__(self) -> None:
        self.revision = 1
        self.compact_revision = -1
        self.changes: dict[int, list[Change]] = {}
        self._by_key: dict[bytes, list[tuple[int, Change]]] = {}  # with the sub-revision

    # Reads. Without a revision, they also see the changes that are not committed.

    @property
    def uncommitted(self) -> list[Change]:
        return self.changes.get(self.revision + 1, [])

    def get(self, key: bytes, revision: int | None = None) -> Change | None:
        """Return the last put of a key, or None if the key does not exist."""
        for _, change in reversed(self._by_key.get(key, [])):
            if revision is None or change.mod_revision <= revision:
                return None if change.is_deletion else change
        return None

    def range(self, start: bytes = b"", end: bytes = b"\0", revision: int | None = None) -> list[Change]:
        """Return the keys that exist in a range, in order. The default range has all keys."""
        found = (self.get(key, revision) for key in sorted(self._by_key) if is_in_range(key, start, end))
        return [change for change in found if change is not None]

    def changes_of(self, key: bytes) -> list[Change]:
        return [change for _, change in self._by_key.get(key, [])]

    # Writes.

    def put(self, key: bytes, value: bytes, lease: int = 0) -> None:
        main, old = self.revision + 1, self.get(key)
        created, version = (main, 0) if old is None else (old.create_revision, old.version)
        self._add(Change(key, value, created, main, version + 1, lease))

    def delete(self, key: bytes, range_end: bytes = b"") -> None:
        for old in self.range(key, range_end):
            self._add(Change(old.key, b"", 0, self.revision + 1, 0, 0))

    def commit(self) -> list[Change]:
        """Complete the next revision and return its changes. Without changes, no revision is created."""
        changes = self.uncommitted
        self.revision += bool(changes)
        return changes

    def apply(self, request: Message) -> list[Change]:
        """Apply `request` as one revision, and return its events."""
        self._execute(request)
        return self.commit()

    def preview(self, request: Message) -> list[Change]:
        """Return the events that `request` would cause, without applying it."""
        self._execute(request)
        changes = self.changes.pop(self.revision + 1, [])
        for change in changes:
            self._by_key[change.key].pop()
        return changes

    def _execute(self, request: Message) -> None:
        for operation in operations_of(request):
            if isinstance(operation, pb.PutRequest):
                self.put(operation.key, operation.value, operation.lease)
            elif isinstance(operation, pb.LeaseRevokeRequest):
                for old in self.range():
                    if old.lease == operation.ID:
                        self.delete(old.key)
            else:
                assert isinstance(operation, pb.DeleteRangeRequest), f"the model does not support {operation}"
                self.delete(operation.key, operation.range_end)

    def _add(self, change: Change) -> None:
        changes = self.changes.setdefault(change.mod_revision, [])
        self._by_key.setdefault(change.key, []).append((len(changes), change))
        changes.append(change)

    # The key bucket.

    def records(self) -> dict[bytes, bytes]:
        """Return the sorted key bucket after the last compaction has finished."""
        compacted, kept = self.compact_revision, []
        for changes in self._by_key.values():
            past = [(sub, change) for sub, change in changes if change.mod_revision <= compacted]
            for sub, change in past[-1:]:
                if not change.is_deletion or change.mod_revision == compacted:
                    kept.append((sub, change))
            kept += changes[len(past) :]
        return dict(sorted(record_of(sub, change) for sub, change in kept))

    def hash_at(self, revision: int, records: Iterable[tuple[bytes, bytes]] | None = None) -> int:
        """Return the hash that HashKV has to return for `revision`.

        If no key exists at `revision`, etcd also hashes the records that a compaction has not removed yet.
        The caller must then pass the stored `records`.
        """
        current, compacted = self._current_at(revision), self.compact_revision
        if records is None:
            assert current or compacted < 0, "the model cannot hash a compacted store without live keys"
            records = self.records().items()
        crc = google_crc32c.extend(0, b"key")
        for key, value in records:
            main = int.from_bytes(key[:8], "big")
            is_left_out = main <= compacted and current and key not in current
            if main <= revision and not is_left_out and not (main == compacted and key[17:] == b"t"):
                crc = google_crc32c.extend(google_crc32c.extend(crc, key), value)
        return int(crc)

    def _current_at(self, revision: int) -> set[bytes]:
        """Return the record key of each key that exists at `revision`.

        By etcd's rule, a key that was deleted in this revision does not count, even if it was put again.
        """
        current = set()
        for changes in self._by_key.values():
            past = [(sub, change) for sub, change in changes if change.mod_revision <= revision]
            was_deleted = any(change.is_deletion and change.mod_revision == revision for _, change in past)
            if past and not past[-1][1].is_deletion and not was_deleted:
                current.add(record_of(*past[-1])[0])
        return current


def is_in_range(key: bytes, start: bytes, range_end: bytes) -> bool:
    if not range_end:
        return key == start
    return start <= key and (range_end == b"\0" or key < range_end)


def record_of(sub: int, change: Change) -> tuple[bytes, bytes]:
    """Return the key and the value of a change in the key bucket."""
    key = change.mod_revision.to_bytes(8, "big") + b"_" + sub.to_bytes(8, "big")
    return (key + b"t", encode_field(1, change.key)) if change.is_deletion else (key, change.encode())


def operations_of(request: Message) -> list[Message]:
    """Return the puts and deletes of a request. For a transaction, they are those of its success branch."""
    if isinstance(request, pb.LeaseGrantRequest | pb.CompactionRequest):
        return []
    if not isinstance(request, pb.TxnRequest):
        return [request]
    assert not request.compare, "the model supports only transactions without conditions"
    members = [(operation, operation.WhichOneof("request")) for operation in request.success]
    return [getattr(operation, name) for operation, name in members if name is not None]


def change_of(event: kv_pb2.Event) -> Change:
    """Convert a watch event to a `Change`."""
    kv = event.kv
    return Change(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease)


def encode_field(number: int, value: int | bytes) -> bytes:
    """Encode a protobuf field: an int64 as a varint, or bytes with their length."""
    if isinstance(value, int):
        return encode_varint(number << 3) + encode_varint(value)
    return encode_varint(number << 3 | 2) + encode_varint(len(value)) + value


def encode_varint(value: int) -> bytes:
    value &= 0xFFFF_FFFF_FFFF_FFFF  # a negative int64 is its two's complement, ten bytes long
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)
