"""What the peer port needs from `operations.fencing`, and the words with which members negotiate it.

etcd and releases before 0.8.0 exit when a stream gets status 410. A later release sends `DECIDES` with its
request for a stream. It gets `REPLACED` instead, and then exchanges reports at `RECOVERY_PATH`.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final, Protocol

RECOVERY_PATH: Final = "/etcdpy/recovery"
DECIDES: Final = "x-etcdpy-decides"
REPLACED: Final = "cluster ID mismatch: a recovery has replaced your cluster"


class Treatment(Enum):
    """The response to a stream from a member of another cluster."""

    IGNORE = auto()
    INVITE = auto()
    FENCE_IF_REMOVED = auto()


class RecoveryGuard(Protocol):
    """Decides whether this member stops when it meets another cluster."""

    @property
    def is_yielding(self) -> bool:
        """Whether this member takes no part in its cluster, because it may soon be fenced."""

    def answer(self, body: bytes) -> bytes:
        """Take another member's report, and return this one's. Raises ValueError."""

    def treatment(self, cluster_id: int, member_id: int, *, decides: bool) -> Treatment:
        """Return how to respond to a caller. `decides` tells whether it has sent `DECIDES`."""

    def invited(self, url: str) -> None:
        """Called when a URL has responded with `REPLACED`."""

    def is_split_from(self, cluster_id: int) -> bool:
        """Return whether both this cluster and another one have written since a recovery."""
