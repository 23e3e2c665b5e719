"""Settings of a raft member, with etcd's defaults."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

MIB: Final = 1 << 20


@dataclass(slots=True, frozen=True)
class Config:
    """Settings of a raft member.

    Times are in ticks. `randrange(n)` returns a random number from 0 to n - 1.
    """

    id: int
    randrange: Callable[[int], int]
    election_ticks: int = 10
    heartbeat_ticks: int = 1
    pre_vote: bool = True
    check_quorum: bool = True
    message_bytes_max: int = MIB  # entries in one append message; a larger entry is sent alone
    inflight_messages_max: int = 512  # append messages to one follower without a response
    inflight_bytes_max: int = 0  # the same in bytes; 0: no limit
    committed_bytes_max: int = MIB  # committed entries in one Ready; limits how long one apply step takes
    uncommitted_bytes_max: int = 0  # proposals of a leader that are not committed; 0: no limit
    has_compacted_entries: bool = False  # whether the caller may still have them, for followers that lag
    trace: Callable[[str, Mapping[str, object]], None] | None = None  # receives events and their facts

    def __post_init__(self) -> None:
        assert self.id > 0, self.id
        assert 0 < self.heartbeat_ticks < self.election_ticks, (self.heartbeat_ticks, self.election_ticks)
        assert min(self.message_bytes_max, self.inflight_messages_max, self.committed_bytes_max) > 0, self
