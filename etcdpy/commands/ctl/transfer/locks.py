"""Recognizes the keys of locks, which `cp` and `mv` leave alone.

A lock is held while its key exists. After a move, the next client gets the lock although the first one still
relies on it. A copy is never released, so it blocks the destination for as long as the lease is renewed.
etcd does not mark such keys, so only well-known names are recognized. The preview names all other leases.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from etcdpy.proto.kv_pb2 import KeyValue

_LOCK_NAME: Final = re.compile(
    rb"""
    \.(semaphore|queue)/(line/|slots/\d+/owner\Z)  # the recipes of etcdpy.client
    | \A/locks/                                    # etcd3gw
    | /leader\Z                                    # Patroni
    """,
    re.VERBOSE,
)


def is_lock(pair: KeyValue | None) -> bool:
    """Return whether a key holds or waits for a lock, a leadership, a semaphore or a queue's item."""
    if pair is None or not pair.lease:
        return False
    # etcd's locks and elections are named after their lease.
    return pair.key.endswith(b"/%x" % pair.lease) or _LOCK_NAME.search(pair.key) is not None
