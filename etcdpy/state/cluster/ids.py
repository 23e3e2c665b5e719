"""Member and cluster ids, which are hashes of their configuration.

All members of a new cluster derive the same ids from `--initial-cluster` and the token. For a member that is
added later, the hash also includes the time of the request. A machine that is removed and added again
therefore gets a new id, which matters because the id of a removed member cannot be reused.
"""

import hashlib
from collections.abc import Iterable

ID_MAX = 2**64 - 1


def member_id(peer_urls: Iterable[str], token: str = "", added_at: int | None = None) -> int:
    """Return the id of the member with these URLs.

    Args:
        token: `--initial-cluster-token` for a member of a new cluster.
        added_at: unix seconds for a member that is added to a running cluster.
    """
    text = "".join(sorted(peer_urls)) + token
    if added_at is not None:
        text += str(added_at)
    return _first_eight_bytes(text.encode("utf-8", "surrogateescape"))  # a token may have any bytes


def cluster_id(member_ids: Iterable[int]) -> int:
    """Derive a cluster's id from its initial members. Later membership changes do not affect the id."""
    return _first_eight_bytes(b"".join(id_.to_bytes(8, "big") for id_ in sorted(member_ids)))


def format_id(id_: int) -> str:
    """Format an id for paths, headers, bucket keys and logs: lower-case hex without leading zeros."""
    assert 0 <= id_ <= ID_MAX, f"id {id_} does not fit into 64 bits"
    return format(id_, "x")


def parse_id(text: str) -> int:
    """Parse a hexadecimal id. Raises ValueError if it is invalid."""
    if not text or len(text) > 16 or not all(character in "0123456789abcdefABCDEF" for character in text):
        raise ValueError(f'"{text}" is not an id')
    return int(text, 16)


def _first_eight_bytes(data: bytes) -> int:
    # SHA-1 is used for identification here, not for security.
    return int.from_bytes(hashlib.sha1(data, usedforsecurity=False).digest()[:8], "big")
