"""Recognises the rows of each table. LMDB's pages do not say which table they belong to."""

from collections.abc import Callable, Sequence
from typing import Final

from google.protobuf.message import DecodeError, Message

from etcdpy.proto.auth_pb2 import Role, User
from etcdpy.proto.lease_pb2 import Lease
from etcdpy.proto.rpc_pb2 import AlarmMember
from etcdpy.server.snapshots import CONF_STATE, STORAGE_VERSION
from etcdpy.state.auth.store import ENABLED_KEY, REVISION_KEY
from etcdpy.state.mvcc.compaction import FINISHED, SCHEDULED
from etcdpy.state.mvcc.key_index import is_entry, record_key, split_link
from etcdpy.state.mvcc.records import REVISION_BYTES, TOMBSTONE_MARK
from etcdpy.storage.backend import Bucket
from etcdpy.storage.backend.buckets import CONSISTENT_INDEX, TERM
from etcdpy.storage.backend.long_keys import CHUNK
lazy from etcdpy.operations.salvage.pages import Node

_SAMPLED_ROWS: Final = 9
_META_BYTES: Final = {CONSISTENT_INDEX: 8, TERM: 8, SCHEDULED: REVISION_BYTES, FINISHED: REVISION_BYTES}


def parse[M: Message](kind: type[M], data: bytes) -> M | None:
    """Decode a message. Return None if that fails, or if it has unknown fields."""
    try:
        message = kind.FromString(data)
    except DecodeError:
        return None
    size = message.ByteSize()
    message.DiscardUnknownFields()
    return message if message.ByteSize() == size else None


def is_revision(key: bytes) -> bool:
    is_whole = len(key) >= REVISION_BYTES and key[REVISION_BYTES:] in (b"", TOMBSTONE_MARK)
    return is_whole and key[8:11] == b"_\0\0" and key[0] < 0x40


def _is_record(key: bytes, value: bytes) -> bool:
    return is_revision(key) and (not value or bool(record_key(value)))


def _is_sum(key: bytes, value: bytes) -> bool:
    return is_revision(key) and len(value) == 4


def _is_entry(value: bytes) -> bool:
    return is_entry(value) and is_revision(value[:REVISION_BYTES])


def _is_link(key: bytes, value: bytes) -> bool:
    return is_revision(key) and _is_entry(split_link(value)[0])


def _is_index_row(key: bytes, value: bytes) -> bool:
    return _is_entry(value) or (len(key) == CHUNK + 1 and not value)


def _is_lease(key: bytes, value: bytes) -> bool:
    lease = parse(Lease, value) if len(key) == 8 else None
    return lease is not None and lease.ID == int.from_bytes(key, signed=True) != 0


def _is_user(key: bytes, value: bytes) -> bool:
    user = parse(User, value)
    return user is not None and user.name == key


def _is_role(key: bytes, value: bytes) -> bool:
    role = parse(Role, value)
    return role is not None and role.name == key


def _is_auth_row(key: bytes, value: bytes) -> bool:
    return value in (b"\0", b"\1") if key == ENABLED_KEY else key == REVISION_KEY and len(value) == 8


def _is_meta_row(key: bytes, value: bytes) -> bool:
    return key in (CONF_STATE, STORAGE_VERSION) or _META_BYTES.get(key) == len(value)


def _is_v2_row(key: bytes, value: bytes) -> bool:
    return (key == b"meta" or (len(key) == 9 and key[:1] in b"ne")) and value[:1] in (b"[", b"{")


def _is_alarm(key: bytes, value: bytes) -> bool:
    return not value and parse(AlarmMember, key) is not None


# If rows fit several tables, the first one counts.
_SHAPES: Final[dict[Bucket, Callable[[bytes, bytes], bool]]] = {
    Bucket.KEY: _is_record,
    Bucket.SUMS: _is_sum,
    Bucket.LINKS: _is_link,
    Bucket.INDEX: _is_index_row,
    Bucket.LEASE: _is_lease,
    Bucket.AUTH_ROLES: _is_role,
    Bucket.AUTH_USERS: _is_user,
    Bucket.AUTH: _is_auth_row,
    Bucket.META: _is_meta_row,
    Bucket.V2: _is_v2_row,
    Bucket.ALARM: _is_alarm,
}


def fits(bucket: Bucket, key: bytes, value: bytes) -> bool:
    """Return whether a row can belong to a table. Any row fits a table whose shape is not known here."""
    return bucket not in _SHAPES or _SHAPES[bucket](key, value)


def owner_of(nodes: Sequence[Node], expected: Bucket | None = None) -> Bucket | None:
    """Return the table that most of a leaf's rows fit, preferably the expected one."""
    sample = nodes[:: 1 + len(nodes) // _SAMPLED_ROWS]
    for bucket in _SHAPES if expected is None else (expected, *_SHAPES):
        if 2 * sum(fits(bucket, node.key, node.value) for node in sample) > len(sample):
            return bucket
    return None
