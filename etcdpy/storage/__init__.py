"""The files in a data directory. This part stores bytes and does not interpret keys or requests.

    wal         the write-ahead log: Raft's entries and hard state, in etcd's format
    backend     ordered buckets of bytes in LMDB, behind an in-memory write batch
    bolt        reads and writes etcd's database format, for snapshots and migration

The log provides durability: a write is acknowledged only after a quorum has synced it. The backend is a cache
of the log. It is flushed later, together with the index of the last applied entry, and a flush never contains
part of an entry. After a crash, the member applies the log again from that index.

Every release must open the files of all earlier ones (`tests/releases`). `docs/formats.md` describes them.

Start with `wal/log.py`, then `backend/backend.py`.
"""
