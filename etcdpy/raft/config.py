"""Settings of a Raft member, with etcd's defaults."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

MIB: Final = 1 << 20


@dataclass(slots=True, frozen=True)
class Config:
    """Settings of a Raft member.

    Times are in ticks. `randrange(n)` returns a random number from 0 to n - 1.
    """

    id: int
    randrange: Callable[[int], int]
    election_ticks: int = 10
    heartbeat_ticks: int = 1
    pre_vote: bool = True
    check_quorum: bool = True
    message_bytes_max: int = MIB  # entry bytes per append message; a larger entry is sent alone
    inflight_messages_max: int = 512  # unacknowledged append messages per follower
    committed_bytes_max: int = MIB  # committed entry bytes per Ready; bounds the time of an apply step
    has_compacted_entries: bool = False  # the caller can supply compacted entries for lagging followers
    trace: Callable[[str, Mapping[str, object]], None] | None = None  # called with each event and its fields

    def __post_init__(self) -> None:
        assert self.id > 0, self.id
        assert 0 < self.heartbeat_ticks < self.election_ticks, (self.heartbeat_ticks, self.election_ticks)
        assert min(self.message_bytes_max, self.inflight_messages_max, self.committed_bytes_max) > 0, self
