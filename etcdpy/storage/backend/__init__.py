"""The member's database: ordered buckets of bytes in one LMDB file, with batched writes.

The buckets hold key-value records, leases, users, members and alarms. This package stores them as opaque
bytes. Durability comes from the WAL, so an ordinary write does not wait for an LMDB commit.

A write goes into the in-memory *open* batch. A flush *freezes* that batch and hands it to the committer
thread, which writes it in one LMDB transaction. A read checks the open batch, then the frozen batch, then
LMDB, so it sees the latest write. The exception is the *staged* writes of a large entry, which stay in a
separate batch until that entry is complete.

Invariants:

- Each flush is atomic and includes the *consistent index*, the last Raft entry whose effects it contains.
  After a crash, the server reapplies exactly the entries after that index. (`flush_in_parts`, which is only
  for temporary databases, is not atomic.)
- At most one batch is frozen at a time. It is dropped in the same step that renews the read transaction.
- A `Backend` belongs to one thread. Other threads read flushed data through a `Reader` (a *view*).
- A failed flush is final: nothing more is written. The exception is a full disk with `waits_for_room`, where
  the batch stays frozen until a retry succeeds.
- Defragmentation copies into a new file and renames it, so a crash leaves one complete file.

Read `layers` first for reads and writes, then `backend` for flushes and `committer` for the LMDB side.
`buckets` lists the buckets, `long_keys` works around LMDB's 511-byte key limit, and `tally` computes the size
that counts toward the quota.
"""

from etcdpy.storage.backend.backend import Backend
from etcdpy.storage.backend.buckets import ETCD_BUCKETS, NAMES, Bucket
from etcdpy.storage.backend.errors import (
    BackendClosed,
    BackendCorrupt,
    BackendError,
    BackendFull,
    BackendLocked,
    explained,
)
from etcdpy.storage.backend.reader import Reader

__all__ = [
    "Backend",
    "Bucket",
    "NAMES",
    "ETCD_BUCKETS",
    "Reader",
    "BackendError",
    "BackendFull",
    "BackendCorrupt",
    "BackendLocked",
    "BackendClosed",
    "explained",
]
