"""What the peer port needs from `operations.fencing`."""

from typing import Final, Protocol

REPORT_PATH: Final = "/etcdpy/report"


class RecoveryGuard(Protocol):
    """Decides about a member's start after a recovery, and reports the other cluster."""

    @property
    def replaced_ids(self) -> set[int] | None:
        """The clusters that a recovery has replaced with this one. None if it did not begin with one."""

    def answer(self, body: bytes) -> bytes:
        """Take another member's report, and return this one's. Raises ValueError."""

    def called_by(self, cluster_id: int, member_id: int, peer_urls: str, *, is_leader: bool) -> None:
        """Called for a Raft request from another cluster. `is_leader` is set for a leader's heartbeat."""

    def met_recovered(self, url: str, *, is_own_cluster: bool) -> None:
        """Called when the URL of a peer has responded as a member of a recovered cluster."""
