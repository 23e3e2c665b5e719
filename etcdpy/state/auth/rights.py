"""What a role allows, and the digests of users and roles that members compare."""

from zlib import crc32

from etcdpy.proto.auth_pb2 import Permission, Role, User
from etcdpy.state.auth.ranges import KeyRanges, RangeEnd, is_valid_range

_READING = (Permission.READ, Permission.READWRITE)
_WRITING = (Permission.WRITE, Permission.READWRITE)


def ranges_of(role: Role) -> tuple[list[tuple[bytes, bytes]], list[tuple[bytes, bytes]]]:
    """Return the ranges that a role may read, and those that it may write."""
    permissions = [
        (permission.permType, (permission.key, permission.range_end)) for permission in role.keyPermission
    ]
    return (
        [keys for kind, keys in permissions if kind in _READING],
        [keys for kind, keys in permissions if kind in _WRITING],
    )


def rights_of(role: Role) -> tuple[tuple[tuple[bytes, RangeEnd], ...], ...]:
    """Return the readable and the writable keys, in one form for all permissions that allow the same.

    Releases of etcd differ in how they order permissions, and thus in which ones a grant replaces. Early ones
    also store invalid ranges, which the other members of their cluster reject.
    """
    reads, writes = ranges_of(role)
    readable = _merged(reads)
    return readable, readable if writes == reads else _merged(writes)


def _merged(ranges: list[tuple[bytes, bytes]]) -> tuple[tuple[bytes, RangeEnd], ...]:
    return KeyRanges([keys for keys in ranges if is_valid_range(*keys)]).intervals()


def user_digest(user: User) -> int:
    return crc32(b"user %r %r" % (user.name, sorted(set(user.roles))))


def role_digest(role: Role) -> int:
    rights = () if role.name == b"root" else rights_of(role)  # no permission adds to those of root
    return crc32(b"role %r %r" % (role.name, rights))
