"""The digest of a restored database, which becomes the member's origin (see `server.core.origin`).

Members may be restored from the snapshots of different members, so the digest covers only what those have in
common: the revision, the current keys, the lease ids, the alarms, the users and the roles. It leaves out old
revisions, which each member compacts at its own pace, and lease checkpoints, which not every member stores.

Members compare digests that different releases have computed. A change here makes them refuse each other.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from etcdpy.proto.auth_pb2 import Role, User
from etcdpy.server.core.origin import ORIGIN_BYTES
from etcdpy.state.auth.store import ENABLED_KEY
from etcdpy.state.mvcc.compaction import compacted_revision
from etcdpy.state.mvcc.key_index import TOMBSTONE_BYTES
from etcdpy.state.mvcc.records import REVISION_BYTES, main_of
from etcdpy.storage.backend import Bucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from etcdpy.storage.backend import Backend


def content_digest(backend: Backend) -> int:
    """Return the digest of a database that was just imported. It is never 0."""
    digest = hashlib.sha256()
    for part in _parts(backend):
        digest.update(len(part).to_bytes(4, "big") + part)
    return int.from_bytes(digest.digest()[:ORIGIN_BYTES], "big") or 1


def _parts(backend: Backend) -> Iterator[bytes]:
    """Yield the content. An empty part ends each section."""
    last = backend.last(Bucket.KEY)
    # Older versions of etcd also compact the newest record if it is a tombstone.
    revision = max(1 if last is None else main_of(last[0]), compacted_revision(backend))
    yield b"%d %d" % (revision, backend.get(Bucket.AUTH, ENABLED_KEY) == b"\x01")
    for key, entry in backend.items(Bucket.INDEX):
        if len(entry) != TOMBSTONE_BYTES:
            # The checksum stands for the record. In this order, each record would need a seek.
            record = entry[:REVISION_BYTES]
            yield key + record + (backend.get(Bucket.SUMS, record) or b"")
    for bucket in (Bucket.LEASE, Bucket.ALARM):
        yield b""
        yield from (key for key, _ in backend.items(bucket))
    yield from _accounts(backend.items(Bucket.AUTH_USERS), _user_parts)
    yield from _accounts(backend.items(Bucket.AUTH_ROLES), _role_parts)


def _accounts(
    rows: Iterable[tuple[bytes, bytes]], parts_of: Callable[[bytes], list[bytes]]
) -> Iterator[bytes]:
    """Yield users or roles by their fields, because the versions of etcd encode and sort them differently."""
    yield b""
    for name, data in rows:
        try:
            parts = parts_of(data)
        except DecodeError:
            parts = [data]
        yield b"%d %b" % (len(parts), name)
        yield from parts


def _user_parts(data: bytes) -> list[bytes]:
    user = User.FromString(data)
    return [b"%d %b" % (user.options.no_password, user.password), *sorted(user.roles)]


def _role_parts(data: bytes) -> list[bytes]:
    return sorted(
        b"%d %d %b%b" % (one.permType, len(one.key), one.key, one.range_end)
        for one in Role.FromString(data).keyPermission
    )
