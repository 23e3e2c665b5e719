"""The database's buckets: those that etcd has, and those that only etcdpy has.

A bucket is identified by a small int that serves as a list index, and is stored as a named LMDB database.
Snapshot files and hashes use the same names for etcd's buckets.
"""

from enum import IntEnum
from typing import Final


class Bucket(IntEnum):
    """An ordered map of bytes to bytes."""

    KEY = 0
    META = 1
    LEASE = 2
    ALARM = 3
    CLUSTER = 4
    MEMBERS = 5
    MEMBERS_REMOVED = 6
    AUTH = 7
    AUTH_USERS = 8
    AUTH_ROLES = 9
    INDEX = 10
    HISTORY = 11  # replaced by LINKS before the first release; `Store` fails if it is not empty
    ATTACHMENTS = 12
    COUNTS = 13
    V2 = 14
    LINKS = 15
    IDENTITY = 16
    SUMS = 17


BUCKET_COUNT: Final = len(Bucket)  # iterating over an enum is slow

NAMES: Final[dict[Bucket, bytes]] = {
    Bucket.KEY: b"key",
    Bucket.META: b"meta",
    Bucket.LEASE: b"lease",
    Bucket.ALARM: b"alarm",
    Bucket.CLUSTER: b"cluster",
    Bucket.MEMBERS: b"members",
    Bucket.MEMBERS_REMOVED: b"members_removed",
    Bucket.AUTH: b"auth",
    Bucket.AUTH_USERS: b"authUsers",
    Bucket.AUTH_ROLES: b"authRoles",
    Bucket.INDEX: b"index",
    Bucket.HISTORY: b"history",
    Bucket.ATTACHMENTS: b"attachments",
    Bucket.COUNTS: b"counts",
    Bucket.V2: b"v2",
    Bucket.LINKS: b"links",
    Bucket.IDENTITY: b"identity",
    Bucket.SUMS: b"sums",
}

# The buckets included in snapshots and hashes, sorted by name. The other buckets can be rebuilt from KEY,
# except V2, which is transferred as JSON, and IDENTITY, which is local to each member.
ETCD_BUCKETS: Final[tuple[Bucket, ...]] = tuple(
    sorted((bucket for bucket in Bucket if bucket < Bucket.INDEX), key=lambda bucket: NAMES[bucket])
)

# The buckets that have a digest (see `checksums`). INDEX and LINKS are compared with the records instead.
DIGESTED: Final[tuple[Bucket, ...]] = tuple(
    bucket
    for bucket in Bucket
    if bucket not in (Bucket.KEY, Bucket.INDEX, Bucket.HISTORY, Bucket.LINKS, Bucket.SUMS)
)

# The LMDB database for the tails of keys that are too long for LMDB (see `long_keys`). It is not a bucket.
TAILS_NAME: Final = b"tails"
TABLE_NAMES: Final[tuple[bytes, ...]] = (*[NAMES[bucket] for bucket in Bucket], TAILS_NAME)

CONSISTENT_INDEX: Final = b"consistent_index"
TERM: Final = b"term"
