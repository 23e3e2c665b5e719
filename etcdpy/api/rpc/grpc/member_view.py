"""The member interface that gRPC services use. `server.requests.member_api` implements it; tests use fakes.

Methods with a `done` parameter do not block. They call `done` exactly once on the event loop's thread, even
if the client has disconnected, and may do so before they return. A `Result` holds either an error or a
response. The response has no header yet; the `Result` carries the revision to put in the header.
"""

from collections.abc import Callable
from typing import Protocol

lazy from etcdpy.config.settings import Config
lazy from etcdpy.proto import rpc_pb2
lazy from etcdpy.proto.usage_pb2 import UsageRequest
lazy from etcdpy.server.apply.quota import SizedRequest
lazy from etcdpy.server.interfaces.damage import Damage
lazy from etcdpy.server.interfaces.proposals import Done, Proposer, RequestIds
lazy from etcdpy.server.interfaces.scheduler import Scheduler
lazy from etcdpy.server.member.account_log import FailureLog
lazy from etcdpy.server.member.counters import MemberMetrics
lazy from etcdpy.server.member.state import State
lazy from etcdpy.server.repair.damage_guard import Guard
lazy from etcdpy.server.requests.logins import Caller, Hashed
lazy from etcdpy.server.requests.membership_changes import MemberChange
lazy from etcdpy.server.snapshots import SnapshotReader
lazy from etcdpy.server.space.delete_size import DeletingRequest
lazy from etcdpy.server.tasks.usage_scans import UsageCaller
lazy from etcdpy.state.auth import AuthInfo
lazy from etcdpy.state.mvcc import HashKV


class AuthView(Protocol):
    """The part of the auth store that the router needs."""

    @property
    def is_enabled(self) -> bool:
        """Whether authentication is enabled."""

    def required_index(self, token: str, /) -> int:
        """Return the log index that this member must have applied before it can validate the token."""


class RoutedState(Protocol):
    """The part of a member's state that the router needs."""

    @property
    def auth(self) -> AuthView:
        """Users, roles and tokens."""

    @property
    def damage(self) -> Damage:
        """The health of the database. While it is healthy, the member's `guard` refuses no request."""


class RoutedMember(Protocol):
    """The member state that the router checks before it invokes a handler."""

    @property
    def leader_id(self) -> int:
        """The leader's member ID, or 0 if there is no known leader."""

    @property
    def is_learner(self) -> bool:
        """Whether this member is a learner."""

    @property
    def is_read_replica(self) -> bool:
        """Whether this member is a learner that serves all requests (`--learner-serves-clients`)."""

    @property
    def is_removed(self) -> bool:
        """Whether this member has applied its own removal."""

    @property
    def is_capable(self) -> bool:
        """Whether this release can serve clients at the current cluster version."""

    @property
    def is_healthy_voter(self) -> bool:
        """Whether this member is known to be capable, undamaged, and neither a learner nor removed.

        The router reads this for each request, and checks the four conditions separately only if it is False.
        """

    @property
    def guard(self) -> Guard:
        """The checks that refuse a request if the database is damaged."""

    @property
    def state(self) -> RoutedState:
        """The replicated state. Do not keep a reference, because a received snapshot replaces it."""

    @property
    def applied_index(self) -> int:
        """Index of the last entry that this member has applied."""

    def confirm_read(self, done: Callable[[Exception | None], None]) -> None:
        """Call `done(None)` once reading the local state is linearizable, or `done(error)` on failure."""

    @property
    def work(self) -> Scheduler:
        """The scheduler, which runs long reads in steps."""


class MemberView(RoutedMember, Protocol):
    """The member's state and operations that are available to the gRPC services."""

    @property
    def refusal(self) -> str:
        """The reason why peers reject this member, or an empty string if they accept it."""

    @property
    def cluster_id(self) -> int:
        """Id of the cluster. Constant."""

    @property
    def member_id(self) -> int:
        """Id of this member. Constant."""

    @property
    def raft_term(self) -> int:
        """Current term."""

    @property
    def commit_index(self) -> int:
        """Index of the last entry known to be committed."""

    @property
    def config(self) -> Config:
        """The configuration."""

    @property
    def state(self) -> State:
        """The store, watch hub, lessor and so on. Do not keep a reference: a snapshot replaces it."""

    @property
    def metrics(self) -> MemberMetrics:
        """Counters of this member."""

    @property
    def failure_log(self) -> FailureLog:
        """The log of failed logins and rejected tokens."""

    def clock(self) -> float:
        """Return monotonic time in seconds."""

    @property
    def request_ids(self) -> RequestIds:
        """Generator of lease ids."""

    def propose(
        self, kind: str, data: bytes, done: Done, info: AuthInfo = ..., proposer: Proposer | None = ..., /
    ) -> None:
        """Propose a request. `done` is called when this member has applied it, or with an error.

        `kind` is the field name in InternalRaftRequest. `data` is the serialized request, which is written to
        the log unchanged. `info` identifies the caller if auth is enabled. Possible errors are Stopped,
        TooManyRequests, RequestTooLarge, NoSpace if a volume is full, the timeout errors, and any error from
        applying the request. If `proposer` is abandoned before Raft accepts it, the error is CallerCanceled.
        """

    def propose_entry(
        self, encode: Callable[[int], bytes], done: Done, proposer: Proposer | None = None
    ) -> None:
        """Propose an etcdpy extension entry. `encode` builds the entry's data from a request ID."""

    def has_space(self, request: SizedRequest) -> bool:
        """Return whether the quota allows the request. If not, the member also raises the NOSPACE alarm."""

    def check_room_to_delete(self, request: DeletingRequest) -> None:
        """Raise NoRoomToDelete if there is too little free disk space to delete the requested keys."""

    def member_list(self) -> list[rpc_pb2.Member]:
        """All members, sorted by id."""

    def change_members(
        self, request: MemberChange, done: Done, token: str = "", proposer: Proposer | None = None
    ) -> None:
        """Add, remove, update or promote a member. The response type matches the request type.

        For a promotion, the token is forwarded to the leader, which decides and checks the permission again.
        """

    def move_leader(self, target_id: int, done: Done) -> None:
        """Transfer leadership, and call `done` once the target is the leader.

        Possible errors are NotLeader, BadLeaderTransferee and TimeoutLeaderTransfer.
        """

    def maybe_renew_lease(self, lease_id: int) -> int | None:
        """Renew a lease synchronously and return its TTL, or None if `renew_lease` must be used instead."""

    def renew_lease(self, lease_id: int, done: Done) -> None:
        """Renew a lease, forwarding to the leader if needed.

        The response is a LeaseKeepAliveResponse with ID and TTL. An unknown lease results in TTL 0 or
        LeaseNotFound. If the lease is being revoked, `done` is called after the revocation.
        """

    def lease_time_to_live(self, request: rpc_pb2.LeaseTimeToLiveRequest, done: Done) -> None:
        """Get the remaining TTL of a lease from the leader.

        The response is a LeaseTimeToLiveResponse, with TTL -1 for an unknown lease.
        """

    def status(self) -> bytes:
        """Return a serialized StatusResponse without a header."""

    def defragment(self, done: Done) -> None:
        """Defragment the backend, to return unused space to the file system."""

    def scan_usage(self, request: UsageRequest, caller: UsageCaller) -> None:
        """Start a database usage scan for a validated request. Raises TooManyRequests."""

    def hash(self, done: Callable[[int | None, Exception | None], None]) -> None:
        """Compute the hash of the whole backend. `done` receives the hash or an error."""

    def hash_kv(self, revision: int, done: Callable[[HashKV | None, Exception | None], None]) -> None:
        """Compute HashKV at `revision` (0 means current). `done` receives the hash or an error."""

    def downgrade(self, request: rpc_pb2.DowngradeRequest, done: Done) -> None:
        """Validate, enable or cancel a downgrade. The response is a DowngradeResponse with the version."""

    def authenticate(self, request: rpc_pb2.AuthenticateRequest, done: Done, caller: Caller) -> None:
        """Check a password and create a token. The response is an AuthenticateResponse with the token."""

    def hash_password(
        self, password: str, done: Hashed, caller: Caller, find_old: Callable[[], bytes]
    ) -> None:
        """Hash a password for a proposal. `find_old` returns the stored hash. Raises PasswordTooLong."""

    def open_snapshot(self, done: Callable[[SnapshotReader | None, Exception | None], None]) -> None:
        """Create a snapshot of all applied entries.

        `done` receives either the snapshot or an error, and is responsible for closing the snapshot.
        """
