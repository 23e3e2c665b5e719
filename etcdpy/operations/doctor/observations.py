"""Raw observations of a cluster, before any rule is applied. Durations are seconds, dates are Unix times."""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from etcdpy.server.repair.obstacles import UNDECIDED
from etcdpy.server.report.status_codes import StatusCode, code_of

if TYPE_CHECKING:
    from etcdpy.operations.doctor.causes import Failure
    from etcdpy.proto import rpc_pb2 as pb
    from etcdpy.proto.overload_pb2 import SlowedClient

    # The users, the roles and the auth status of a member, by a description such as `user "alice"`.
    Accounts = Mapping[str, object]


@dataclass(frozen=True, slots=True)
class Durations:
    """A histogram of durations. `buckets` holds (upper bound, cumulative count) pairs in ascending order."""

    buckets: tuple[tuple[float, int], ...] = ()
    total_s: float = 0.0

    @property
    def count(self) -> int:
        return self.buckets[-1][1] if self.buckets else 0

    def count_above(self, seconds: float) -> int:
        """Return how many durations are certainly longer than `seconds`."""
        return self.count - next((count for bound, count in self.buckets if bound >= seconds), self.count)

    @property
    def typical_s(self) -> float:
        """The mean, capped at the upper bound of the median's bucket so that outliers do not raise it."""
        median_bound = next(bound for bound, count in self.buckets if 2 * count >= self.count)
        return min(self.total_s / self.count, median_bound)


@dataclass(frozen=True, slots=True, kw_only=True)
class Backup:
    """The state of the archive as reported by a member with `--backup-url`.

    Attributes:
        unarchived_age_s: the age of the oldest applied entry that is not archived; 0 if there is none.
        is_upload_failing: the member's last attempt to continue the archive has failed.
        gap_closed_at: when the member last closed a gap; None if it has not since it started.
        began_empty_at: when the cluster began without the data of an earlier timeline; None if it did not.
        pruning_failures: the number of consecutive failed attempts to remove old files.
        is_damaged: a file is missing or damaged, and no new base snapshot replaces it yet.
        damage_found_at: when such a file, or the loss of the whole archive, was last detected.
        checked_at: when the member last checked the sizes of the files that the newest state needs.
        read_at: when it last verified the contents of those files.
    """

    unarchived_age_s: float = 0.0
    archived_revision: int = 0
    is_uploader: bool = False
    is_upload_failing: bool = False
    gap_closed_at: float | None = None
    began_empty_at: float | None = None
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


@dataclass(frozen=True, slots=True)
class Integrity:
    """What a member reports about the condition of its database (see `server.repair`).

    Attributes:
        differing_peers: the members whose data is known to differ from this member's.
        is_outvoted: a majority of the voters agree with each other and contradict this member.
        tie: the subject of a difference that no majority decides, or "".
        is_flush_stalled: a flush hangs and holds back writes.
        obstacle: why the damage is not being repaired, and what the operator can do.
        obstacle_code: the code of that text (see `server.repair.obstacles`).
        repairs: the number of repairs within the last day.
        scrubbed_at: when the scrubber's last pass ended, or 0 if none has.
    """

    is_damaged: bool = False
    is_halted: bool = False
    is_last_copy: bool = False
    differing_peers: frozenset[int] = frozenset()
    is_outvoted: bool = False
    tie: str = ""
    is_flush_stalled: bool = False
    obstacle: str = ""
    obstacle_code: str = ""
    repairs: int = 0
    scrubbed_at: float = 0.0
    scrub_findings: int = 0
    scrub_period_s: float = 0.0

    @property
    def is_undecided(self) -> bool:
        """Whether the member refuses requests because no majority decides a difference."""
        return self.obstacle_code == UNDECIDED.code

    @property
    def is_out_of_service(self) -> bool:
        """Whether the member refuses all writes. It may still vote."""
        is_aside = self.is_outvoted or self.is_undecided or (self.is_damaged and not self.is_last_copy)
        return is_aside or self.is_halted or self.is_flush_stalled


@dataclass(frozen=True, slots=True, kw_only=True)
class Metrics:
    """The metrics that the rules use. Counters and histograms cover the time since the member started.

    Attributes:
        release: the version of etcdpy; empty for etcd.
        replica_lag_s: None unless the member is a read replica that has caught up since its start.
        listed: the member list of a read replica without a leader. Nobody can log in to request it then.
        connected_peers: the members whose peer port this member can reach. A connection dialled by either
            side carries raft messages in both directions.
        foreign_peers: the members that this member rejects because they have a different history id.
        other_clusters: the id and the peer URLs of each other side of a recovery that has a running member.
        split_clusters: those of them that have a leader, as this one has.
        fenced_members: the names of the running old members that a recovery has fenced.
        left_out_writes: how many writes each old member may have that a recovery lacks, by its name.
        sent_bytes: the bytes sent to each peer, including link heartbeats.
        writable_bytes: how many bytes of requests still fit on the volumes; None if plenty or not reported.
        flags: values by flag name. etcdpy reports all flags that the rules use; for etcd, only the command
            line is known.
        certificates: the member's certificates and their issuers, each with the name of its flag.
        has_container_network: the member runs in a container that does not use the host's network.
        deployment: the label for `find_deployment`; empty on a host.
        is_join_login_refused: the member could not join again with the password that it has.
        dropped_audit_lines: None if the member has no audit log.
    """

    member_id: int = 0
    is_etcdpy: bool = False
    release: str = ""
    has_leader: bool = True
    is_learner: bool = False
    replica_lag_s: float | None = None
    log_end: tuple[int, int] = (0, 0)  # the term and the index
    listed: tuple[pb.Member, ...] = ()
    cluster_id: int = 0
    is_restored: bool = False
    switchover_names: tuple[str, ...] = ()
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
    other_clusters: tuple[tuple[str, str], ...] = ()
    split_clusters: tuple[tuple[str, str], ...] = ()
    fenced_members: tuple[str, ...] = ()
    left_out_writes: Mapping[str, int] = field(default_factory=dict)
    volumes: tuple[Volume, ...] = ()
    writable_bytes: int | None = None
    flags: Mapping[str, str] = field(default_factory=dict)
    certificates: tuple[tuple[str, Certificate], ...] = ()
    is_peer_url_ignored: bool = False
    has_container_network: bool = False
    deployment: str = ""
    is_join_login_refused: bool = False
    backup: Backup | None = None
    lost_backup_flags: tuple[str, ...] = ()
    slowed_clients: int = 0
    busy_ratio: float = 0.0
    dropped_audit_lines: int | None = None
    integrity: Integrity = Integrity()


@dataclass(frozen=True, slots=True)
class Certificate:
    """The subject and expiry time of a certificate."""

    subject: str
    expires_at: float


@dataclass(frozen=True, slots=True)
class ClockOffset:
    """Lower and upper bounds on how far a member's clock is ahead of this machine's clock."""

    least_s: float = 0.0
    most_s: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsPort:
    """The result of a TLS handshake with a port.

    Attributes:
        certificates: the server's certificate and its known issuers.
        needs_certificate: whether the port rejects clients without a certificate.
    """

    certificates: tuple[Certificate, ...] = ()
    needs_certificate: bool = False


@dataclass(frozen=True, slots=True)
class RaftView:
    """The state that all members should agree on. `members` holds (id, is learner, peer URLs)."""

    leader_id: int
    term: int
    members: frozenset[tuple[int, bool, frozenset[str]]]


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerAnswer:
    """The response from the peer URL of a member that serves no clients. The fields are unset for TLS.

    Attributes:
        is_empty: the member has no data and is waiting to join.
    """

    cluster_id: int = 0
    is_empty: bool = False


@dataclass(frozen=True, slots=True)
class Write:
    """The outcome of doctor's test write through one member.

    Attributes:
        error: why it has failed; empty if it was committed and applied.
        is_stuck: it has failed because the cluster did not commit it, not because it was rejected.
    """

    error: str = ""
    is_stuck: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Contact:
    """Everything that was observed at one client URL.

    Attributes:
        failure: why the connection failed.
        refusal: why there is no status although the connection succeeded.
        other_cluster_id: the cluster that responds at an advertised URL, if it is not the examined one.
        listed: this member's member list; empty if it did not send one.
        is_steady: False if `view` changed between two examinations.
        applied_before, revision_before: the applied index and the revision before the linearizable read.
        read_s: the duration of the linearizable read; infinite if it failed, None if unknown.
        write: None if no write was tried.
        metrics_problem: why there are no metrics.
        reports_no_leader: the member sent neither status nor metrics, but returned a "no leader" error.
        slowed: the clients that the member throttles most, if it names them.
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
    write: Write | None = None
    metrics: Metrics | None = None
    metrics_problem: str = ""
    reports_no_leader: bool = False
    slowed: tuple[SlowedClient, ...] = ()
    clock: ClockOffset | None = None
    port: TlsPort | None = None

    @property
    def member_id(self) -> int:
        """The id of the member that responded, or 0."""
        if self.status is not None:
            return self.status.header.member_id
        return 0 if self.metrics is None else self.metrics.member_id

    @property
    def is_learner(self) -> bool:
        """Whether the member reports that it is a learner. Its metrics need no login."""
        if self.status is not None:
            return self.status.isLearner
        return self.metrics is not None and self.metrics.is_learner

    @property
    def lists_itself(self) -> bool:
        """Whether the member is in its own member list."""
        return any(self.member_id == member.ID for member in self.listed)

    @property
    def is_confirmed(self) -> bool:
        """Whether a linearizable read succeeded at this member."""
        return self.read_s is not None and self.read_s < math.inf

    @property
    def integrity(self) -> Integrity:
        """The condition of the database. Without metrics, only a part of it is known from the status."""
        if self.metrics is not None:
            return self.metrics.integrity
        return Integrity(
            is_damaged=self.has_error(StatusCode.DAMAGED),
            is_flush_stalled=self.has_error(StatusCode.STALLED),
        )

    def has_error(self, code: StatusCode) -> bool:
        """Return whether the status has an error with a code."""
        errors = () if self.status is None else self.status.errors
        return any(code_of(error) == code for error in errors)

    @property
    def view(self) -> RaftView:
        """The leader, term and member list that this member reports."""
        members = frozenset(
            (member.ID, member.isLearner, frozenset(member.peerURLs)) for member in self.listed
        )
        return (
            RaftView(self.status.leader, self.status.raftTerm, members)
            if self.status
            else RaftView(0, 0, members)
        )

    @property
    def has_leader(self) -> bool | None:
        """Whether the member has a leader; None if it did not report that."""
        if self.status is not None:
            return self.status.leader != 0
        if self.metrics is not None:
            return self.metrics.has_leader
        return False if self.reports_no_leader else None


@dataclass(frozen=True, slots=True)
class Hash:
    """The hash of a member's keys. Two hashes are comparable only if both revision fields match."""

    revision: int
    compact_revision: int
    value: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SeenMember:
    """A member and its best contact. A member that has never started has no contact.

    Attributes:
        peer_ports: the handshake result for each TLS peer URL; None if the handshake failed.
        peer_answer: None if nothing responds at its peer URLs, or if the member serves clients.
        has_foreign_peer_url: a different server responds at its peer URLs. etcd reports that as connected,
            and doctor notices it only without TLS, and on another port than the member's.
        hash: the hash, a string that explains why it is missing, or None if it was not requested.
        accounts: its users and roles, with the same alternatives.
    """

    id: int
    name: str = ""
    is_learner: bool = False
    peer_urls: tuple[str, ...] = ()
    client_urls: tuple[str, ...] = ()
    contact: Contact | None = None
    peer_ports: Mapping[str, TlsPort | None] = field(default_factory=dict)
    peer_answer: PeerAnswer | None = None
    has_foreign_peer_url: bool = False
    hash: Hash | str | None = None
    accounts: Accounts | str | None = None

    @property
    def label(self) -> str:
        """The member's name, or its id if it has no name."""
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
    def integrity(self) -> Integrity:
        """The condition of the member's database, as far as it has reported it."""
        return Integrity() if self.contact is None else self.contact.integrity

    @property
    def backup(self) -> Backup | None:
        """The state of the backup; None if the member has no backup or sent no metrics."""
        return None if self.metrics is None else self.metrics.backup

    def is_set(self, flag: str) -> bool | None:
        """Return whether a boolean flag is true, as Go parses it; None if the flag is not reported."""
        text = self.metrics.flags.get(flag) if self.metrics else None
        return None if text is None else text.lower() in ("1", "t", "true")


@dataclass(frozen=True, slots=True, kw_only=True)
class Observations:
    """Everything that one examination observed.

    Attributes:
        endpoints: the contacts at the endpoints that the user gave.
        cluster_id: the cluster of `members`; 0 if no member sent a status.
        hash_problem: why the keys were not compared, if `--hash` was not given.
        member_list_problem: why there is no member list. `members` then holds only the responding members.
        committed_before: the highest commit index at the start of the examination.
        is_auth_enabled: None if no member revealed it.
        client_certificates: the certificates that doctor itself connected with.
        has_container_network: doctor itself runs in a container that does not use the host's network.
        deployment: the label of the place where doctor itself runs.
    """

    now: float
    endpoints: tuple[Contact, ...] = ()
    members: tuple[SeenMember, ...] = ()
    cluster_id: int = 0
    member_list_problem: str = ""
    hash_problem: str = ""
    committed_before: int = 0
    is_auth_enabled: bool | None = None
    login_failure: Failure | None = None
    client_certificates: tuple[Certificate, ...] = ()
    has_container_network: bool = False
    deployment: str = ""
