"""The space usage reports that members exchange.

etcdpy members respond to `GET /etcdpy/space` on the peer port. etcd does not serve that path, so its size
and quota are read from the metrics on its client port.
"""

import json
import re
from dataclasses import asdict, dataclass

SPACE_PATH = "/etcdpy/space"
# Writes may resume once a member is below this fraction of its quota.
ROOM_SHARE = 0.9

_METRIC = rb"^%b (-?\d+(?:\.\d+)?(?:e\+\d\d)?)$"
_SIZE = re.compile(_METRIC % b"etcd_mvcc_db_total_size_in_bytes", re.MULTILINE)
_QUOTA = re.compile(_METRIC % b"etcd_server_quota_backend_bytes", re.MULTILINE)


def has_room(size_bytes: int, quota_bytes: int) -> bool:
    """Return whether a size is far enough below the quota for writes. A negative quota means unlimited."""
    return quota_bytes < 0 or size_bytes < ROOM_SHARE * quota_bytes


@dataclass(frozen=True, slots=True)
class SpaceReport:
    """The space usage of a reachable member.

    Attributes:
        size_bytes: the size that counts toward its quota, or None if it is unknown.
        writable_bytes: how many request bytes still fit on its volumes; None if space is ample or unknown.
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
        except ValueError, KeyError, TypeError, OverflowError:
            return cls()

    @classmethod
    def from_metrics(cls, status: int, body: bytes) -> SpaceReport | None:
        """Parse a response to `/metrics`. Return None if it lacks the size or the quota."""
        size = _SIZE.search(body)
        quota = _QUOTA.search(body)
        return None if size is None or quota is None else cls(int(float(size[1])), int(float(quota[1])))
