"""Divides the file descriptors of the process between clients, peers and files."""

from __future__ import annotations

import resource

# Reserved for logs, peers and snapshots, as in etcd.
RESERVED_DESCRIPTORS = 150
# Connections of peers within that reserve. Raft needs at most eight for each peer: two streams, four pipeline
# workers, a probe and a snapshot.
PEER_CONNECTIONS_MIN = 100
# Forwarded requests get a quarter of the descriptors above `_SMALL_LIMIT`, up to this number. An etcd
# follower opens a connection for each concurrent renewal, and keeps up to 1,024 of them.
FORWARDING_CONNECTIONS_MAX = 4096
_SMALL_LIMIT = 1024


def descriptors_max() -> int:
    """Return the number of file descriptors that this process may have."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return soft if soft != resource.RLIM_INFINITY else (1 << 20) + RESERVED_DESCRIPTORS


def peer_connections_max() -> int:
    """Return the number of connections with other members."""
    return PEER_CONNECTIONS_MIN + _forwarding_connections()


def client_connections_max() -> int:
    """Return the number of connections of clients."""
    return max(descriptors_max() - RESERVED_DESCRIPTORS - _forwarding_connections(), 1)


def _forwarding_connections() -> int:
    return min(max(descriptors_max() - _SMALL_LIMIT, 0) // 4, FORWARDING_CONNECTIONS_MAX)
