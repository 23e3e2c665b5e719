"""The addresses of clients, as a connection reports them."""


def host_of(peer: str) -> str:
    """Return the host part of an address, which may or may not include a port."""
    if peer.startswith("["):
        return peer[1:].partition("]")[0]
    return peer.partition(":")[0] if peer.count(":") == 1 else peer
