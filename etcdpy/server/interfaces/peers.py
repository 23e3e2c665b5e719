"""The interfaces that a member needs from its peer port. `etcdpy.api.peer` implements them."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

lazy from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.raft.messages import Message
lazy from etcdpy.server.interfaces.comparison_messages import Answer, Question
lazy from etcdpy.server.interfaces.proposals import Done, Proposer
lazy from etcdpy.server.interfaces.space_report import SpaceReport
lazy from etcdpy.state.cluster.version import Version

if TYPE_CHECKING:
    from etcdpy.server.interfaces.damage import Health


@dataclass(frozen=True, slots=True)
class PeerHash:
    """Another member's response to HashKV."""

    hash: int
    revision: int
    compact_revision: int


class Transport(Protocol):
    """Sends Raft messages to the other members."""

    def send(self, messages: Sequence[Message]) -> None:
        """Send the messages. Never blocks; messages may be lost."""


class Connections(Protocol):
    """State of the connections to the other members."""

    def active_since(self, member_id: int) -> float | None:
        """Return when the connection to a member was established (local clock), or None if it is down."""

    def is_lost(self, member_id: int) -> bool:
        """Return whether a previously connected member is now unreachable."""

    def is_gone(self, member_id: int) -> bool:
        """Return whether a member's port refuses connections and no connection to it is open."""


@dataclass(frozen=True, slots=True)
class PeerHealth:
    """A peer's response to GET /etcdpy/damage.

    Attributes:
        stall_s: the length of its longest recent stall, or 0. None if it reports none, like etcd.
    """

    health: Health
    stall_s: float | None = None


class PeerRequests(Protocol):
    """Sends requests other than Raft messages to the other members."""

    def renew_lease(self, lease_id: int, done: Done) -> None:
        """Renew a lease on the leader."""

    def lease_time_to_live(self, request: pb.LeaseTimeToLiveRequest, done: Done) -> None:
        """Look up a lease on the leader."""

    def promote(self, member_id: int, token: str, done: Done, proposer: Proposer | None = None) -> None:
        """Promote a learner on the leader, using the caller's auth token."""

    def leader_changed(self, leader_id: int, /) -> None:
        """Redirect pending requests to the new leader. The ID is 0 if there is no leader."""

    def fetch_versions(self, done: Callable[[Mapping[int, Version | None]], None]) -> None:
        """Call `done` with each peer's version, or None for a peer that did not respond."""

    def fetch_hashes(
        self,
        revision: int,
        done: Callable[[Mapping[int, PeerHash | None]], None],
        member_ids: Collection[int] | None = None,
    ) -> None:
        """Call `done` with the HashKV of all or some peers at a revision, or None for one that gave none."""

    def compare(self, member_id: int, question: Question, done: Callable[[Answer | None], None]) -> None:
        """Call `done` with a peer's answer, or with None if it did not respond."""

    def fetch_space(
        self, done: Callable[[Mapping[int, SpaceReport | None]], None], *, needs_size: bool
    ) -> None:
        """Call `done` with each peer's report, or None for a peer that did not respond.

        Args:
            needs_size: whether to fall back to `/metrics` for peers that do not serve reports.
        """

    def fetch_health(self, index: int, done: Callable[[Mapping[int, PeerHealth | None]], None]) -> None:
        """Call `done` with the state of each peer's database, or None for a peer that did not respond.

        A healthy peer that has not applied the entry at `index` is BEHIND.
        """

    def request_database(self, member_id: int, index: int, refused: Callable[[], None]) -> None:
        """Ask a peer to upload its database as of `index` or later. Call `refused` if it cannot."""


class Peers(Protocol):
    """The peer port. Its connections are updated whenever the membership changes."""

    @property
    def transport(self) -> Connections: ...

    @property
    def calls(self) -> PeerRequests: ...

    def update_peers(self) -> None:
        """Called after a configuration change has been applied."""

    def reset_peers(self) -> None:
        """Called after a snapshot has replaced the membership."""
