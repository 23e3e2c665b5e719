"""What members report to each other about their space.

etcdpy members respond to `GET /etcdpy/space` on the peer port. etcd and earlier releases do not know that
path; their size and quota are in the metrics of their client port.
"""

from __future__ import annotations

import json
import re
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

SPACE_PATH = "/etcdpy/space"
# Below this share of its quota, a member has room for writes again.
ROOM_SHARE = 0.9

_METRIC = rb"^%b (-?\d+(?:\.\d+)?(?:e\+\d\d)?)$"
_SIZE = re.compile(_METRIC % b"etcd_mvcc_db_total_size_in_bytes", re.MULTILINE)
_QUOTA = re.compile(_METRIC % b"etcd_server_quota_backend_bytes", re.MULTILINE)


def has_room(size_bytes: int, quota_bytes: int) -> bool:
    """Return whether a size is so far below a quota that writes may continue. A negative quota is none."""
    return quota_bytes < 0 or size_bytes < ROOM_SHARE * quota_bytes


@dataclass(frozen=True, slots=True)
class SpaceReport:
    """The space of a member that can be reached.

    Attributes:
        size_bytes: the size that counts towards its quota, None if it is unknown.
        writable_bytes: the size of the requests for which its volumes have room; None if plenty or unknown.
    """

    size_bytes: int | None = None
    quota_bytes: int = 0
    writable_bytes: int | None = None
    is_defragmenting: bool = False

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @classmethod
    def from_response(cls, status: int, body: bytes) -> SpaceReport:
        """Parse a response to `SPACE_PATH`. An error response gives an empty report."""
        try:
            fields = json.loads(body)
            writable = fields["writable_bytes"]
            return cls(
                int(fields["size_bytes"]),
                int(fields["quota_bytes"]),
                None if writable is None else int(writable),
                bool(fields["is_defragmenting"]),
            )
        except (ValueError, KeyError, TypeError, OverflowError):
            return cls()

    @classmethod
    def from_metrics(cls, status: int, body: bytes) -> SpaceReport | None:
        """Parse a response to `/metrics`. Return None if it lacks the size or the quota."""
        size, quota = _SIZE.search(body), _QUOTA.search(body)
        return None if size is None or quota is None else cls(int(float(size[1])), int(float(quota[1])))


class PeerSpace(Protocol):
    """Requests the reports of the other members."""

    def fetch_space(
        self, done: Callable[[Mapping[int, SpaceReport | None]], None], *, needs_size: bool
    ) -> None:
        """Call `done` with the report of each other member, None for those that did not respond.

        Args:
            needs_size: whether to read the metrics of members that send no report.
        """
