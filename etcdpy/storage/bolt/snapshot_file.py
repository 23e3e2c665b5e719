"""Snapshot files as `etcdctl snapshot save` writes them: a bbolt database followed by its SHA-256 digest.

A database's size is a multiple of 512 bytes, so a file with 32 bytes more than that ends with a digest.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator
from typing import BinaryIO, Final, NamedTuple, Protocol
lazy from pathlib import Path

from google.protobuf.message import DecodeError
from google_crc32c import extend

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.storage.bolt.errors import CorruptFile
from etcdpy.storage.bolt.writer import Buckets, DatabaseLayout, measure, stream_pages

DIGEST_BYTES: Final = 32
MISSING_DIGEST: Final = "snapshot missing hash but --skip-hash-check=false"  # etcdutl's message
_SECTOR_BYTES: Final = 512
_BLOCK_BYTES: Final = 1 << 20
# Key sizes in the `key` bucket: a revision is two numbers and a separator, and a tombstone adds a letter.
_REVISION_BYTES: Final = 17
_TOMBSTONE_BYTES: Final = 18


class Status(NamedTuple):
    """The output of `etcdutl snapshot status`.

    Attributes:
        total_keys: number of keys that exist at the latest revision.
        version: storage version; empty in snapshots of etcd 3.5 and older.
    """

    hash: int
    revision: int
    total_keys: int
    total_size: int
    version: str


class KeySet(Protocol):
    """Counts distinct live keys. A `set` satisfies this protocol, but keeps every key in memory."""

    def add(self, key: bytes, /) -> None: ...

    def discard(self, key: bytes, /) -> None: ...

    def __len__(self) -> int: ...


def append_digest(pages: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the pages, followed by their digest."""
    digest = hashlib.sha256()
    for page in pages:
        digest.update(page)
        yield page
    yield digest.digest()


def write_snapshot(file: BinaryIO, buckets: Buckets) -> DatabaseLayout:
    """Write a database and its digest. This reads all records twice."""
    layout = measure(buckets)
    file.writelines(append_digest(stream_pages(buckets, layout)))
    return layout


def has_digest(file_bytes: int) -> bool:
    """Return whether a file of this size ends with a digest."""
    return file_bytes % _SECTOR_BYTES == DIGEST_BYTES


def check_digest(path: Path, on_read: Callable[[int], None] | None = None) -> int:
    """Verify the digest of a snapshot file and return the size of the database in it. Raises CorruptFile.

    Args:
        on_read: called with the size of each block that was read.
    """
    size = path.stat().st_size
    if not has_digest(size):
        raise CorruptFile(MISSING_DIGEST)
    remaining = size - DIGEST_BYTES
    digest = hashlib.sha256()
    with path.open("rb") as file:
        while remaining and (block := file.read(min(remaining, _BLOCK_BYTES))):
            digest.update(block)
            remaining -= len(block)
            if on_read is not None:
                on_read(len(block))
        expected = file.read()
    if expected != digest.digest():
        raise CorruptFile(f"expected sha256 {expected.hex()}, got {digest.hexdigest()}")
    return size - DIGEST_BYTES


def summarize(buckets: Buckets, size_bytes: int, keys: KeySet | None = None) -> Status:
    """Return the status of a snapshot with these buckets. Raises CorruptFile."""
    checksum = 0
    revision = 0
    version = b""
    if keys is None:
        keys = set()
    for bucket in sorted(buckets):
        checksum = extend(checksum, bucket)
        for name, value in buckets[bucket]():
            checksum = extend(extend(checksum, name), value)
            if bucket == b"key":
                revision = _update_keys(name, value, keys)
            elif bucket == b"meta" and name == b"storageVersion":
                version = value
    return Status(checksum, revision, len(keys), size_bytes, version.decode("ascii", "replace"))


def _update_keys(name: bytes, value: bytes, keys: KeySet) -> int:
    """Add a record's key to `keys`, or remove the key if it is a tombstone. Return the record's revision."""
    if len(name) not in (_REVISION_BYTES, _TOMBSTONE_BYTES):
        raise CorruptFile(f"cannot parse revision key: {name!r} has {len(name)} bytes")
    try:
        key = KeyValue.FromString(value).key
    except DecodeError as error:
        raise CorruptFile(f"cannot unmarshal value, key: {name!r}: {error}") from error
    if len(name) == _REVISION_BYTES:
        keys.add(key)
    else:
        keys.discard(key)
    return int.from_bytes(name[:8], "big")
