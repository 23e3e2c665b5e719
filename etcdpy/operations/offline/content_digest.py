"""The digest of a restored database, which becomes the member's origin (see `server.member.origin`).

Members may be restored from the snapshots of different members, so the digest covers only what those have in
common: the revision, the current keys, the lease ids, the alarms, the users and the roles. It leaves out old
revisions, which each member compacts at its own pace, and lease checkpoints, which not every member stores.

Members compare digests that different releases have computed. A change here makes them refuse each other.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator
from struct import Struct
from typing import Final

from google.protobuf.message import DecodeError

from etcdpy.proto.auth_pb2 import Role, User
from etcdpy.server.member.origin import ORIGIN_BYTES
from etcdpy.state.auth.store import ENABLED_KEY
from etcdpy.state.mvcc.compaction import FINISHED, compacted_revision, stored_revision
from etcdpy.state.mvcc.records import main_of
from etcdpy.storage.backend import Backend, Bucket

_LENGTH: Final = Struct(">I")


class ContentDigest:
    """Computes the digest during an import, which has the keys in order. Later, each would need a seek.

    Args:
        bump: by how much the latest revision will be raised after the import.
    """

    def __init__(self, backend: Backend, bump: int) -> None:
        self._backend = backend
        self._bump = bump
        self._hash = hashlib.sha256()
        self._has_begun = False

    def add_keys(self, keys: list[bytes]) -> None:
        """Hash the next live keys. Each is followed by its record's revision and checksum, not its value."""
        if not self._has_begun:
            self._has_begun = True
            is_enabled = self._backend.get(Bucket.AUTH, ENABLED_KEY) == b"\x01"
            self._add([b"%d %d" % (self._revision(), is_enabled)])
        self._add(keys)

    def finish(self) -> int:
        """Add everything besides the keys, and return the digest. It is never 0."""
        assert self._has_begun, "an import reports its keys even if there are none"
        for part in _other_parts(self._backend):
            self._add([part])
        return int.from_bytes(self._hash.digest()[:ORIGIN_BYTES], "big") or 1

    def _revision(self) -> int:
        """Return the revision that the store will have."""
        last = self._backend.last(Bucket.KEY)
        # A bump overwrites the revision of the scheduled compaction, so only the finished one counts.
        if self._bump:
            bumped = self._bump + (0 if last is None else main_of(last[0]))
            return max(bumped, stored_revision(self._backend, FINISHED))
        # Older versions of etcd also compact the newest record if it is a tombstone. The last record that is
        # left can then be below the compacted revision.
        return max(1 if last is None else main_of(last[0]), compacted_revision(self._backend))

    def _add(self, parts: list[bytes]) -> None:
        """Hash each part after its length. No Python code runs per part, because there is one per key."""
        framed = parts * 2
        framed[::2] = map(_LENGTH.pack, map(len, parts))
        framed[1::2] = parts
        self._hash.update(b"".join(framed))


def _other_parts(backend: Backend) -> Iterator[bytes]:
    """Yield the content after the keys. An empty part begins each section."""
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
        b"%d %d %b%b" % (permission.permType, len(permission.key), permission.key, permission.range_end)
        for permission in Role.FromString(data).keyPermission
    )
