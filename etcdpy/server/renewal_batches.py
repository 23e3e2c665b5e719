"""The format in which etcdpy members forward many lease renewals in one request. etcd answers it with 404.

The body of the request is a list of lease ids, that of the response has a number for each: the TTL,
`NOT_FOUND` or `MUST_WAIT`. All numbers have eight bytes, signed and big-endian.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

PATH: Final = "/etcdpy/leases"
# The leader renews a batch in one step.
RENEWALS_MAX: Final = 1024
# Only leaders of earlier releases send this. Now a quorum has to confirm that a lease does not exist.
NOT_FOUND: Final = 0
# The answer has to wait for an entry or a quorum. The sender repeats this renewal in a request of its own.
MUST_WAIT: Final = -1


def encode(numbers: Sequence[int]) -> bytes:
    """Return the body for lease ids or TTLs."""
    return struct.pack(f">{len(numbers)}q", *numbers)


def decode(body: bytes) -> tuple[int, ...] | None:
    """Return the numbers of a body, None if it is malformed or has too many."""
    count, rest = divmod(len(body), 8)
    return None if rest or count > RENEWALS_MAX else struct.unpack(f">{count}q", body)
