"""What was seen of a cluster, without any judgement. Times are seconds, dates are Unix times."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

    from etcdpy.doctor.causes import Failure
    from etcdpy.proto import rpc_pb2 as pb
    from etcdpy.proto.overload_pb2 import SlowedClient


@dataclass(frozen=True, slots=True)
class Durations:
    """A histogram. `buckets` has each upper bound with the number of durations up to it, in rising order."""

    buckets: tuple[tuple[float, int], ...] = ()
    total_s: float = 0.0

    @property
    def count(self) -> int:
        """The number of durations."""
        return self.buckets[-1][1] if self.buckets else 0

    def count_above(self, seconds: float) -> int:
        """Return how many durations are certainly longer than this."""
        return self.count - next((count for bound, count in self.buckets if bound >= seconds), self.count)

    @property
    def typical_s(self) -> float:
        """The mean, or the bound of the median's bucket if a few long durations have raised the mean."""
        median_bound = next(bound for bound, count in self.buckets if 2 * count >= self.count)
        return min(self.total_s / self.count, median_bound)


@dataclass(frozen=True, slots=True, kw_only=True)
class Backup:
    """What a member with `--backup-url` knows of the archive.

    Attributes:
        unarchived_age_s: the age of the oldest entry that it has applied and that is not archived; 0 if none.
        gap_closed_at: when it last closed a gap, in seconds since 1970; None if not since its start.
        pruning_failures: its failed attempts in a row to remove old files.
        is_damaged: it has found a missing or damaged file, which no base replaces yet.
        damage_found_at: when such a file, or the loss of the whole archive, was last found.
        checked_at, read_at: when it last checked the sizes and the contents of the files of the newest state.
    """

    unarchived_age_s: float = 0.0
    archived_revision: int = 0
    is_uploader: bool = False
    gap_closed_at: float | None = None
    pruning_failures: int = 0
    is_damaged: bool = False
    damage_found_at: float | None = None
    checked_at: float | None = None
    read_at: float | None = None


@dataclass(frozen=True, slots=True)
class Volume:
    """The file system of a member's database (`data`) or of its log (`wal`)."""

    name: str
    size_bytes: int
    available_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Metrics:
    """The metrics that the rules use. Counters and histograms begin at the start of the member.

    Attributes:
        connected_peers: the members whose peer port this one reaches. One direction carries all messages.
        foreign_peers: the members that it refuses because they have another history id.
        sent_bytes: the bytes sent to each peer, including link heartbeats.
        writable_bytes: how many bytes of requests still fit on the volumes; None if plenty or not reported.
        flags: values by the flag's name. etcdpy reports all that the rules use. Of etcd, only the command
            line is known.
    """

    member_id: int = 0
    is_etcdpy: bool = False
    has_leader: bool = True
    started_at: float | None = None
    leader_changes: int = 0
    quota_bytes: int = 0
    keys: int = 0
    compact_revision: int = 0
    compacted_at: float = 0.0
    log_syncs: Durations = Durations()
    commits: Durations = Durations()
    round_trips: Mapping[int, Durations] = field(default_factory=dict)
    connected_peers: frozenset[int] = frozenset()
    foreign_peers: frozenset[int] = frozenset()
    sent_bytes: Mapping[int, int] = field(default_factory=dict)
    history_id: int = 0
    volumes: tuple[Volume, ...] = ()
    writable_bytes: int | None = None
    flags: Mapping[str, str] = field(default_factory=dict)
    backup: Backup | None = None
    lost_backup_flags: tuple[str, ...] = ()
    slowed_clients: int = 0


@dataclass(frozen=True, slots=True)
class Certificate:
    """The subject of a certificate and the end of its validity."""

    subject: str
    expires_at: float


@dataclass(frozen=True, slots=True)
class ClockOffset:
    """The limits of how far a member's clock is ahead of this machine's."""

    least_s: float = 0.0
    most_s: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Port:
    """What a handshake has shown of a port with TLS.

    Attributes:
        certificates: the server's, and the known ones of its CAs.
        needs_certificate: whether it refuses clients that have none.
    """

    certificates: tuple[Certificate, ...] = ()
    needs_certificate: bool = False


@dataclass(frozen=True, slots=True)
class View:
    """What all members of one cluster agree on. `members` has the id, `isLearner` and the peer URLs."""

    leader_id: int
    term: int
    members: frozenset[tuple[int, bool, frozenset[str]]]


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerAnswer:
    """What a process has said at the peer URL of a member that serves no clients. With TLS it says nothing.

    Attributes:
        is_empty: it has no data, and waits to join.
    """

    cluster_id: int = 0
    is_empty: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Contact:
    """What one URL has responded.

    Attributes:
        failure: why there is no connection.
        refusal: why there is no status in spite of a connection.
        other_cluster_id: the cluster that responds at an advertised URL, if it is not the examined one.
        listed: the members that this one knows; empty if it has not sent them.
        is_steady: False if its `view` has changed between two examinations.
        applied_before, revision_before: the applied index and the revision before the read.
        read_s: how long the quorum took to confirm a read; infinite if it did not, None if that is unknown.
        metrics_problem: why there are no metrics.
        reports_no_leader: it has said so, although it sends neither a status nor metrics.
        slowed: the clients that it slows down most, if it names them.
    """

    url: str
    failure: Failure | None = None
    refusal: str = ""
    status: pb.StatusResponse | None = None
    other_cluster_id: int = 0
    listed: tuple[pb.Member, ...] = ()
    is_steady: bool = True
    applied_before: int = 0
    revision_before: int = 0
    read_s: float | None = None
    metrics: Metrics | None = None
    metrics_problem: str = ""
    reports_no_leader: bool = False
    slowed: tuple[SlowedClient, ...] = ()
    clock: ClockOffset | None = None
    port: Port | None = None

    @property
    def member_id(self) -> int:
        """The member that has responded, or 0."""
        if self.status is not None:
            return self.status.header.member_id
        return 0 if self.metrics is None else self.metrics.member_id

    @property
    def is_confirmed(self) -> bool:
        """Whether a quorum has confirmed its read."""
        return self.read_s is not None and self.read_s < math.inf

    @property
    def view(self) -> View:
        """What the member says about the cluster."""
        members = frozenset((one.ID, one.isLearner, frozenset(one.peerURLs)) for one in self.listed)
        return View(self.status.leader, self.status.raftTerm, members) if self.status else View(0, 0, members)

    @property
    def has_leader(self) -> bool | None:
        """Whether the member knows a leader; None if it did not say."""
        if self.status is not None:
            return self.status.leader != 0
        if self.metrics is not None:
            return self.metrics.has_leader
        return False if self.reports_no_leader else None


@dataclass(frozen=True, slots=True)
class Hash:
    """The hash of a member's keys. Only hashes with the same two revisions can be compared."""

    revision: int
    compact_revision: int
    value: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A member, with its best contact. One that has never started has no contact.

    Attributes:
        peer_ports: by peer URL with TLS; None if there was no handshake.
        peer_answer: None if nothing responds at its peer URLs, or if it responds to clients.
        has_foreign_peer_url: another server responds at its peer URLs.
        hash: a text says why there is none. None if it was not requested.
    """

    id: int
    name: str = ""
    is_learner: bool = False
    peer_urls: tuple[str, ...] = ()
    client_urls: tuple[str, ...] = ()
    contact: Contact | None = None
    peer_ports: Mapping[str, Port | None] = field(default_factory=dict)
    peer_answer: PeerAnswer | None = None
    has_foreign_peer_url: bool = False
    hash: Hash | str | None = None

    @property
    def label(self) -> str:
        """The name, or the id if it has none."""
        return self.name or f"{self.id:x}"

    @property
    def status(self) -> pb.StatusResponse | None:
        """The member's status, if it has sent one."""
        return None if self.contact is None else self.contact.status

    @property
    def metrics(self) -> Metrics | None:
        """The member's metrics, if it has sent them."""
        return None if self.contact is None else self.contact.metrics

    @property
    def backup(self) -> Backup | None:
        """The state of the backup, if the member has sent metrics and archives."""
        return None if self.metrics is None else self.metrics.backup


@dataclass(frozen=True, slots=True, kw_only=True)
class Observations:
    """All that one examination has seen.

    Attributes:
        endpoints: the contacts at the given endpoints.
        cluster_id: that of `members`; 0 if none has sent a status.
        hash_problem: why the keys were not compared, if `--hash` was not given.
        member_list_problem: why the cluster's list is missing. `members` then has only those that responded.
        committed_before: the highest commit index at the beginning of the examination.
        is_auth_enabled: None if no member has shown it.
        client_certificates: those with which the examination has connected.
    """

    now: float
    endpoints: tuple[Contact, ...] = ()
    members: tuple[Member, ...] = ()
    cluster_id: int = 0
    member_list_problem: str = ""
    hash_problem: str = ""
    committed_before: int = 0
    is_auth_enabled: bool | None = None
    login_failure: Failure | None = None
    client_certificates: tuple[Certificate, ...] = ()
