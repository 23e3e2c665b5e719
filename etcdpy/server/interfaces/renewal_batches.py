"""The wire format for forwarding a batch of lease renewals between etcdpy members.

The request body is a list of lease IDs. The response body has one number per lease: the TTL or `MUST_WAIT`.
All numbers are signed 64-bit big-endian integers. etcd responds to this request with 404.
"""

import struct
from collections.abc import Sequence
from typing import Final

PATH: Final = "/etcdpy/leases"
# Maximum batch size. The leader renews a whole batch in one step.
RENEWALS_MAX: Final = 1024
# The renewal has to wait for a log entry or a quorum. The sender retries it as a separate request.
MUST_WAIT: Final = -1


def encode(numbers: Sequence[int]) -> bytes:
    """Encode lease IDs or TTLs as a request or response body."""
    return struct.pack(f">{len(numbers)}q", *numbers)


def decode(body: bytes) -> tuple[int, ...] | None:
    """Decode a body into numbers. Return None if it is malformed or exceeds `RENEWALS_MAX`."""
    count, rest = divmod(len(body), 8)
    return None if rest or count > RENEWALS_MAX else struct.unpack(f">{count}q", body)
