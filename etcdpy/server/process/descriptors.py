"""Divides the process's file descriptors among clients, peers and files."""

from etcdpy.foundation.systems.limits import descriptor_limit

# Reserved for logs, peers and snapshots, as in etcd.
RESERVED_DESCRIPTORS = 150
# How many of the `RESERVED_DESCRIPTORS` are for peer connections. Raft needs at most eight per peer: two
# streams, four pipeline workers, a probe and a snapshot.
PEER_CONNECTIONS_MIN = 100
# Maximum number of connections for forwarded requests. They get a quarter of the descriptors above
# `_SMALL_LIMIT`. An etcd follower opens one per concurrent lease renewal, and keeps up to 1,024 open.
FORWARDING_CONNECTIONS_MAX = 4096
_SMALL_LIMIT = 1024


def descriptors_max() -> int:
    """Return the maximum number of file descriptors that this process may open."""
    limit = descriptor_limit()
    return (1 << 20) + RESERVED_DESCRIPTORS if limit is None else limit


def peer_connections_max() -> int:
    """Return the maximum number of peer connections."""
    return PEER_CONNECTIONS_MIN + _forwarding_connections()


def client_connections_max() -> int:
    """Return the maximum number of client connections."""
    return max(descriptors_max() - RESERVED_DESCRIPTORS - _forwarding_connections(), 1)


def _forwarding_connections() -> int:
    return min(max(descriptors_max() - _SMALL_LIMIT, 0) // 4, FORWARDING_CONNECTIONS_MAX)
