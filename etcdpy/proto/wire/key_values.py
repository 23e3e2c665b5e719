"""Encodes and reads `mvccpb.KeyValue` directly. Message objects would take longer than the rest of a put.

The same bytes are stored, sent to clients and hashed by `HashKV`, so they must match exactly what every other
member writes.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.proto.wire.protobuf import decode_varint, encode_varint, read_field

if TYPE_CHECKING:
    from librt.strings import BytesWriter
    from mypy_extensions import i64

_KEY_TAG: Final = 0x0A
_CREATE_REVISION_TAG: Final = 0x10
_MOD_REVISION_TAG: Final = 0x18
_VERSION_TAG: Final = 0x20
_VALUE_TAG: Final = 0x2A
_LEASE_TAG: Final = 0x30
_KVS_TAG: Final = 0x12  # of a RangeResponse
# With a key of this length and three numbers of nine bytes, a KeyValue still has a length of one byte.
SHORT_KEY_BYTES_MAX: Final = 95


def encode_key_value(
    key: bytes, create_revision: int, mod_revision: int, version: int, value: bytes, lease: int = 0
) -> bytes:
    """Encode the KeyValue of a live key, whose revisions and version are never zero."""
    created = encode_varint(create_revision)
    modified = created if mod_revision == create_revision else encode_varint(mod_revision)
    key_size = encode_varint(len(key))
    counted = encode_varint(version)
    if value and not lease:  # the usual case, which needs only one copy
        size = encode_varint(len(value))
        return b"\n%b%b\x10%b\x18%b\x20%b*%b%b" % (key_size, key, created, modified, counted, size, value)
    if not lease:  # as for a request without values
        return b"\n%b%b\x10%b\x18%b\x20%b" % (key_size, key, created, modified, counted)
    numbers = b"\x10%b\x18%b\x20%b" % (created, modified, counted)
    value_prefix = b"*" + encode_varint(len(value)) if value else b""
    lease_field = b"0" + encode_varint(lease)
    return b"\n%b%b%b%b%b%b" % (key_size, key, numbers, value_prefix, value, lease_field)


def write_key_field(
    out: BytesWriter, key: bytes, create_revision: i64, mod_revision: i64, version: i64
) -> None:
    """Write a KeyValue without value and lease as a field of a RangeResponse. The key must be short.

    Unlike `encode_key_value`, this creates no objects when it is compiled.
    """
    start = len(out)
    _write_number(out, _KVS_TAG, 0)
    _write_number(out, _KEY_TAG, len(key))
    out.write(key)
    _write_number(out, _CREATE_REVISION_TAG, create_revision)
    _write_number(out, _MOD_REVISION_TAG, mod_revision)
    _write_number(out, _VERSION_TAG, version)
    out[start + 1] = len(out) - start - 2


def _write_number(out: BytesWriter, tag: i64, number: i64) -> None:
    out.append(tag)
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    out.append(number)


def encode_deleted(key: bytes, mod_revision: int = 0) -> bytes:
    """Encode the KeyValue for a deletion. Storage needs only the key; watchers also get `mod_revision`."""
    data = b"\n%b%b" % (encode_varint(len(key)), key)
    return data + b"\x18" + encode_varint(mod_revision) if mod_revision else data


def key_of(data: bytes) -> bytes:
    """Return the key of a stored KeyValue.

    Return b"" for the empty record that a restore writes to bump the revision.
    """
    if not data or data[0] != _KEY_TAG:
        return b""
    length = data[1]
    start = 2
    if length > 127:
        length, start = decode_varint(data, 1)
    return data[start : start + length]


def decode_numbers(data: bytes) -> tuple[int, int, int]:
    """Return create_revision, version and lease of a KeyValue, without copying its value.

    Raises:
        ValueError, IndexError: the data is malformed.
    """
    create_revision = 0
    version = 0
    lease = 0
    position = 0
    while position < len(data):
        tag, start, position = read_field(data, position, len(data))
        if tag == _CREATE_REVISION_TAG:
            create_revision = decode_varint(data, start)[0]
        elif tag == _VERSION_TAG:
            version = decode_varint(data, start)[0]
        elif tag == _LEASE_TAG:
            lease = decode_varint(data, start)[0]
    return create_revision, version, lease


def has_numbers(data: bytes, key: bytes, create_revision: i64, version: i64, lease: int) -> bool:
    """A fast path for comparing `key_of` and `decode_numbers`. It is False unless the fields are in order.

    Raises:
        ValueError, IndexError: the data is malformed.
        OverflowError: in compiled code, a number is not an int64.
    """
    start = _after_field(data, 0, _KEY_TAG, len(key))
    position: i64 = start + len(key)
    if start < 0 or data[start:position] != key:
        return False
    position = _after_field(data, position, _CREATE_REVISION_TAG, create_revision)
    if position < 0 or data[position] != _MOD_REVISION_TAG:
        return False
    position += 1
    while data[position] > 127:
        position += 1
    position = _after_field(data, position + 1, _VERSION_TAG, version)
    if position < 0:
        return False
    end: int = position
    if end < len(data) and data[end] == _VALUE_TAG:
        length, end = decode_varint(data, end + 1)
        end += length
    attached = 0
    if end < len(data) and data[end] == _LEASE_TAG:
        attached, end = decode_varint(data, end + 1)
    return attached == lease and end == len(data)


def has_version(data: bytes, version: i64) -> bool:
    """Whether a stored KeyValue has this version. Version 1 means that its put created the key."""
    length: i64 = data[1]
    position: i64 = 2
    if length > 127:
        length, position = decode_varint(data, 1)
    position += length
    while position < len(data) and data[position] < _VERSION_TAG:  # skip the two revision fields
        position += 1
        while data[position] > 127:
            position += 1
        position += 1
    return position < len(data) and _after_field(data, position, _VERSION_TAG, version) >= 0


def _after_field(data: bytes, position: i64, tag: i64, number: i64) -> i64:
    """Return the offset after the tag and the varint at `position`, or -1 if they are not the given ones."""
    if data[position] != tag:
        return -1
    position += 1
    while number > 127:
        if data[position] != number & 127 | 128:
            return -1
        number >>= 7
        position += 1
    return position + 1 if data[position] == number else -1
