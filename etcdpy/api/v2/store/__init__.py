"""The store behind etcd's v2 API: an in-memory tree of keys with TTLs, a short history and watchers.

    store      the operations on the tree
    requests   maps a log entry to an operation
    node       a key or a directory
    events     events and their JSON format
    history    the last thousand events
    watchers   delivers events to watchers
    rows       stores the tree in the backend
    dump       exports and imports Raft snapshots
    errors     etcd's error codes and texts
    stats      the counters for `/v2/stats/store`

The tree is part of the replicated state. It is also written row by row to a backend bucket, so that it stays
consistent with the rest of the state. Raft snapshots contain it as JSON in etcd's format.

Membership changes also increment the store's index, because etcd keeps its members in this store and the
index must be the same on all members.
"""

from etcdpy.api.v2.store.dump import dump
from etcdpy.api.v2.store.errors import StoreFault, V2Error
from etcdpy.api.v2.store.events import V2Action, V2Event
from etcdpy.api.v2.store.requests import KEYS_ROOT
from etcdpy.api.v2.store.store import V2Store

__all__ = [
    "KEYS_ROOT",
    "V2Action",
    "V2Event",
    "V2Store",
    "StoreFault",
    "V2Error",
    "dump",
]
