"""The member's database: ordered buckets of bytes in one LMDB file, with batched writes.

The buckets hold key-value records, leases, users, members and alarms. This package stores them as opaque
bytes. Durability comes from the WAL, so an ordinary write does not wait for an LMDB commit.

A write goes into the in-memory *open* batch. A flush *freezes* that batch and hands it to the committer
thread, which writes it in one LMDB transaction. A read checks the open batch, then the frozen batch, then
LMDB, so it sees the latest write. The exception is the *staged* writes of a large entry, which stay in a
separate batch until that entry is complete.

Four terms are this package's own:

- The *tally* is a running estimate of the size that the data would have in etcd. The quota limits it.
- The *seal* is a row with the checksums of the small buckets and the id of the transaction that wrote them.
- *Shelves* are small dicts, one per key range, that hold the writes of a large entry in a batch.
- An *outline* is a record's key and the size of its value, read without the value.

Invariants:

- Each flush is atomic and includes the *consistent index*, the last Raft entry whose effects it contains.
  After a crash, the server reapplies exactly the entries after that index. (`flush_in_parts`, which is only
  for temporary databases, is not atomic.)
- At most one batch is frozen at a time. It is dropped in the same step that renews the read transaction.
- A `Backend` belongs to one thread. Other threads read flushed data through a `Reader` (a *view*).
- A failed flush is final: nothing more is written. The exception is a full disk with `waits_for_room`, where
  the batch stays frozen until a retry succeeds.
- A record that is read from the file is compared with its checksum first, or `DamagedRecord` is raised.
- Defragmentation copies into a new file and renames it, so a crash leaves one complete file.

Read `layers` first, then `backend`.

    layers          reads and writes across the two batches and LMDB
    batch           the writes that are not flushed yet; `shelves` holds those of a large entry
    backend         opening, closing and flushing, also on a full disk
    flush_schedule  when a flush is due, and who waits for it
    committer       the thread that writes a batch to LMDB, in one `transaction`
    buckets         the list of buckets
    environment     creating, locking and mapping the file; `file_check` checks it for damage first
    page_format     the layout of its pages, for the modules that read them without LMDB
    replacement     replaces the open file with its copy, also on NFS and SMB
    exclusive       changes that wait until nobody reads the file, on Windows
    structure       a check of all pages, without LMDB
    reader          consistent views and scans
    outlines        the sizes of records, without reading their values
    long_keys       keys beyond LMDB's limit of 511 bytes
    checksums       checks of records and small buckets; `seal` stores what they need
    tally           the size that counts toward the quota; `unflushed_size` adds the records in memory
    defragment      copying into a dense file while writes continue
    deletion        freeing a large file without stalling the disk
    budget          the rows, bytes and disk wait after which a step ends
    fetching        reading pages in other threads before they are needed; `lookups` has common reads
    residency       keeping the file in the page cache, and `--memory-mlock`
"""

from etcdpy.storage.backend.backend import Backend
from etcdpy.storage.backend.buckets import ETCD_BUCKETS, NAMES, Bucket
from etcdpy.storage.backend.errors import (
    READ_ERRORS,
    BackendClosed,
    BackendCorrupt,
    BackendError,
    BackendFull,
    DamagedRecord,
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
    "DamagedRecord",
    "READ_ERRORS",
    "BackendClosed",
    "explained",
]
