"""The replicated state: what all members agree on after they have applied the same log entries.

    mvcc        keys with their history, compaction and watches
    lease       leases and the keys attached to them
    auth        users, roles, permissions and tokens
    cluster     the members, their URLs and the cluster version
    usage       read-only statistics: which key prefixes take the space

Only `etcdpy.server.apply` changes this state, one committed entry at a time. A change must have the same
result on every member, including etcd members, so it never depends on a clock, a random source or the order
of a set. Lease deadlines, watchers and tokens are kept here too, but are local to the member.

All packages store their data in buckets of one `etcdpy.storage.backend.Backend`, which flushes them in a
single transaction together with the applied index. They do not import each other's stores: the applier
coordinates them, for example to delete the keys of a revoked lease.

Start with `mvcc/store.py`.
"""
