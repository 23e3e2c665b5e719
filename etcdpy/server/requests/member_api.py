"""Implements `rpc.grpc.member_view`, the interface through which client services use a member.

Operations that only delegate to another class are stored as bound methods, which saves a function call.
"""

from functools import partial
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.version import ETCD_VERSION
from etcdpy.server.apply.alarms import NOSPACE
from etcdpy.server.apply.requests import decode_body
from etcdpy.server.interfaces.errors import BadLeaderTransferee, NoSpace, NotLeader, ServerError
from etcdpy.server.interfaces.proposals import Result, on_success
from etcdpy.server.interfaces.renewal_batches import MUST_WAIT
from etcdpy.server.member.history_id import REFUSED
from etcdpy.server.repair.damage_guard import DamageGuard, Guard
from etcdpy.server.report.status import StatusReport
from etcdpy.server.requests.downgrade import handle_downgrade
from etcdpy.server.requests.lease_lists import Listings, list_keys
from etcdpy.server.space.defragmentation import defragment
from etcdpy.server.tasks.usage_scans import UsageScans
from etcdpy.state.auth import NO_USER, AuthError
from etcdpy.state.cluster.version import Version, is_too_old
from etcdpy.state.lease import LeaseError, LeaseNotFound

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.server.apply.quota import SizedRequest
    from etcdpy.server.interfaces.peers import PeerRequests
    from etcdpy.server.interfaces.proposals import Done, Proposer, RequestIds
    from etcdpy.server.member.member import Member
    from etcdpy.server.member.state import State
    from etcdpy.server.requests.logins import Logins
    from etcdpy.server.requests.membership_changes import MemberChange, Reconfiguration
    from etcdpy.server.snapshots import SnapshotSender
    from etcdpy.server.space.delete_size import DeletingRequest
    from etcdpy.server.space.space import Space
    from etcdpy.server.tasks.hashing import Hashing
    from etcdpy.state.auth import AuthInfo


class MemberApi:
    """Implements `MemberView`: proposals, reads, leases, cluster and maintenance.

    Attributes:
        state: the replicated state. Installing a snapshot replaces it, so callers must not keep a reference.
    """

    def __init__(
        self,
        member: Member,
        reconfiguration: Reconfiguration,
        forwarding: PeerRequests,
        space: Space,
        snapshots: SnapshotSender,
        hashing: Hashing,
        logins: Logins,
    ) -> None:
        self._member = member
        self._reconfiguration = reconfiguration
        self._forwarding = forwarding
        self._space = space
        self.work = member.scheduler
        self._listings = Listings(member.scheduler)
        self.config = member.config
        self.cluster_id = member.cluster_id
        self.member_id = member.member_id
        self.guard: Guard = DamageGuard(member)
        self._status = StatusReport(member)
        self._checked_version: Version | None = None
        self._is_capable = True
        self.state: State = member.state
        self.clock = member.clock
        self.metrics = member.metrics
        self.failure_log = member.failure_log
        self.propose = self._propose  # an attribute, because tracing replaces it
        self.propose_entry = member.propose_entry
        self.confirm_read = member.confirm_read
        self.authenticate = logins.authenticate
        self.hash_password = logins.hash_password
        self.scan_usage = UsageScans(member).add
        self.hash = hashing.hash
        self.hash_kv = hashing.hash_kv
        self.open_snapshot = snapshots.open
        # A watcher's history has the records of all keys, also of those that its user may not see.
        member.state.hub.explain = partial(self.guard.explain, names_key=False)

    @property
    def raft_term(self) -> int:
        return self._member.node.term

    @property
    def commit_index(self) -> int:
        return self._member.node.commit

    @property
    def leader_id(self) -> int:
        return self._member.node.leader

    @property
    def applied_index(self) -> int:
        return self._member.applied_index

    @property
    def is_learner(self) -> bool:
        return self._member.is_learner

    @property
    def is_read_replica(self) -> bool:
        return self._member.is_read_replica

    @property
    def is_removed(self) -> bool:
        return self._member.is_removed

    @property
    def request_ids(self) -> RequestIds:
        return self._member.request_ids

    @property
    def refusal(self) -> str:
        history_id = self._member.history_id
        if history_id.foreign and history_id.is_refused(self._member.node.conf_state.voters):
            return REFUSED
        return ""

    @property
    def is_capable(self) -> bool:
        version = self.state.membership.cluster_version
        if version is not self._checked_version:
            self._checked_version = version
            self._is_capable = not is_too_old(Version.parse(ETCD_VERSION), version)
        return self._is_capable

    @property
    def is_healthy_voter(self) -> bool:
        state = self.state
        if state.membership.cluster_version is not self._checked_version:
            return False  # `is_capable` has to check it
        member = self._member
        return self._is_capable and not (member.is_learner or member.is_removed) and state.damage.is_healthy

    def _propose(
        self, kind: str, data: bytes, done: Done, info: AuthInfo = NO_USER, proposer: Proposer | None = None
    ) -> None:
        """Propose a client's request, unless there is not enough space for it."""
        member = self._member
        if member.is_short_of_disk or self.state.alarms.active:
            try:
                if member.is_short_of_disk:
                    self._check_volumes(kind, data, info)
                done = self._space.allowance.reserve(kind, data, info, done)
            except (AuthError, ServerError) as error:
                done(Result(error=error))
                return
        member.propose(kind, data, done, info, proposer)

    def _check_volumes(self, kind: str, data: bytes, info: AuthInfo) -> None:
        """Raise NoSpace if a request does not fit on the volumes. This may propose the NOSPACE alarm.

        Permissions are checked first, and a failed check raises the same error as at apply time. An
        unauthorized caller must not be able to raise the alarm or to fill the WAL with rejected entries.
        """
        state = self.state
        request_kind = state.applier.kinds[kind]
        request = decode_body(kind, data)
        # A signed token may be newer than the permissions that this member has applied.
        if state.auth.is_enabled and info.revision <= state.auth.revision:
            state.applier.check_allowed(request_kind, request, info)
        if request_kind.needs_space and not self._space.volumes.admit(request):
            raise NoSpace

    def has_space(self, request: SizedRequest) -> bool:
        state = self.state
        if state.quota.fits_any_request or state.quota.fits(request):
            return True
        if not state.alarms.is_active(NOSPACE):
            self._space.alarm.raise_for_quota()
        return False

    def check_room_to_delete(self, request: DeletingRequest) -> None:
        self._space.volumes.check_delete(request)

    # Cluster.

    def member_list(self) -> list[pb.Member]:
        return self._reconfiguration.member_list()

    def change_members(
        self, request: MemberChange, done: Done, token: str = "", proposer: Proposer | None = None
    ) -> None:
        if isinstance(request, pb.MemberPromoteRequest) and not self._member.is_leader:
            self._forwarding.promote(request.ID, token, done, proposer)
        else:
            self._reconfiguration.change(request, done, proposer)

    def move_leader(self, target_id: int, done: Done) -> None:
        member = self._member
        if not member.is_leader:
            done(Result(error=NotLeader()))
        elif target_id not in member.node.conf_state.voters:
            done(Result(error=BadLeaderTransferee()))
        else:
            member.transfer_leadership(target_id, lambda error: done(Result(pb.MoveLeaderResponse(), error)))

    def downgrade(self, request: pb.DowngradeRequest, done: Done) -> None:
        handle_downgrade(self._member, request, done)

    # Leases.

    def maybe_renew_lease(self, lease_id: int) -> int | None:
        """Renew a lease and return its TTL, or return None if that cannot be done synchronously.

        This member must be the confirmed leader, the lease must not have expired, and the renewal must not
        need a log entry.
        """
        member = self._member
        if not member.is_confirmed_leader:
            return None
        lessor = member.state.lessor
        lease = lessor.lookup(lease_id)
        if lease is None or lessor.has_checkpoint(lease):
            return None
        try:
            return lessor.renew(lease_id, member.clock())
        except LeaseError:
            return None

    def renew_lease(self, lease_id: int, done: Done) -> None:
        if self._member.is_leader:
            self.renew_lease_here(lease_id, done, lambda: self._forwarding.renew_lease(lease_id, done))
        else:
            self._forwarding.renew_lease(lease_id, done)

    def renew_lease_here(self, lease_id: int, done: Done, otherwise: Callable[[], None]) -> None:
        """Renew a lease if this member is the leader, else call `otherwise`."""
        self.at_leader(lambda: self._renew_lease(lease_id, done, otherwise), otherwise, done)

    def renew_lease_now(self, lease_id: int) -> int:
        """Renew a lease and return its TTL, or `MUST_WAIT`. Call this only from an `at_leader` callback."""
        member = self._member
        lessor = member.state.lessor
        lease = lessor.lookup(lease_id)
        if lease is None or lease.has_expired or lessor.has_checkpoint(lease):
            return MUST_WAIT
        return lessor.renew(lease_id, member.clock())

    def at_leader(self, here: Callable[[], None], otherwise: Callable[[], None], done: Done) -> None:
        """Call `here` if this member is the leader, else `otherwise`. On error, call `done` instead.

        A newly elected leader first waits until it has applied its first entry, which sets the lease
        deadlines. A leader without recent quorum contact first confirms its leadership, because it may have
        been replaced. Even a slow confirmation proves that no successor had been elected when the request was
        sent.
        """
        member = self._member

        def confirmed(error: Exception | None) -> None:
            if error is not None:
                done(Result(error=error))
            elif member.is_leader and member.state.lessor.is_primary:
                here()
            else:
                otherwise()

        if member.is_leader and not member.state.lessor.is_primary:
            member.state.lessor.when_role_changes(lambda: self.at_leader(here, otherwise, done))
        elif member.is_leader and not member.is_confirmed_leader:
            member.confirm_leader(confirmed)
        else:
            confirmed(None)

    def _renew_lease(
        self, lease_id: int, done: Done, otherwise: Callable[[], None], is_caught_up: bool = False
    ) -> None:
        member = self._member
        lessor = member.state.lessor
        ttl = self.renew_lease_now(lease_id)
        lease = lessor.lookup(lease_id)
        if ttl > 0:
            done(Result(pb.LeaseKeepAliveResponse(ID=lease_id, TTL=ttl)))
        elif lease is not None and not lease.has_expired:
            self._renew_checkpointed(lease_id, done, otherwise)
        elif lease is not None:
            # Wait for the revocation. If the leader changes first, the revocation fails and the lease
            # survives.
            lessor.when_revoked(lease_id, lambda: self.renew_lease_here(lease_id, done, otherwise))
        elif is_caught_up:
            done(Result(error=LeaseNotFound(f"lease {lease_id:x} not found")))
        else:
            # Confirm with a quorum before reporting "not found". A newer leader may have granted the lease,
            # and clients give up on a lease after this error.
            retry = partial(self._renew_lease, lease_id, done, otherwise, True)
            member.confirm_read(on_success(partial(self.at_leader, retry, otherwise, done), done))

    def _renew_checkpointed(self, lease_id: int, done: Done, otherwise: Callable[[], None]) -> None:
        """Renew a lease, and respond only once its checkpoint is cleared.

        Otherwise a new leader would use the checkpoint's shorter remaining TTL.
        """
        member = self._member
        ttl = member.state.lessor.renew(lease_id, member.clock())

        def cleared(result: Result) -> None:
            if result.error is None:
                done(Result(pb.LeaseKeepAliveResponse(ID=lease_id, TTL=ttl)))
            elif member.is_leader or member.is_stopped:
                done(result)
            else:
                otherwise()

        reset = pb.LeaseCheckpointRequest(checkpoints=[pb.LeaseCheckpoint(ID=lease_id, remaining_TTL=0)])
        member.propose_as_leader("lease_checkpoint", reset, cleared)

    def lease_time_to_live(self, request: pb.LeaseTimeToLiveRequest, done: Done) -> None:
        if self._member.is_leader:
            # Confirm leadership first, because a newer leader may have granted or revoked the lease.
            self._member.confirm_read(on_success(partial(self._look_up_lease, request, done), done))
        else:
            self._forwarding.lease_time_to_live(request, done)

    def _look_up_lease(self, request: pb.LeaseTimeToLiveRequest, done: Done) -> None:
        forward = partial(self._forwarding.lease_time_to_live, request, done)
        self.at_leader(partial(self._lease_time_to_live, request, done), forward, done)

    def _lease_time_to_live(self, request: pb.LeaseTimeToLiveRequest, done: Done) -> None:
        member = self._member
        if request.keys and member.state.applier.is_busy:
            # A partly applied entry may have detached some of the keys.
            member.when_caught_up(on_success(partial(self._look_up_lease, request, done), done))
            return
        lessor = member.state.lessor
        lease = lessor.lookup(request.ID)
        revision = member.state.store.revision
        if lease is None:
            done(Result(pb.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1), revision=revision))
            return
        remaining = lessor.time_to_live(lease.id, member.clock())
        response = pb.LeaseTimeToLiveResponse(ID=lease.id, TTL=remaining, grantedTTL=lease.ttl)
        if not request.keys:
            done(Result(response, revision=revision))
            return
        listed = on_success(partial(done, Result(response, revision=revision)), done)
        self._listings.run(list_keys(lease, self.work.rows_max, response.keys.extend), listed)

    # Maintenance of this member.

    def status(self) -> bytes:
        return self._status.encoded()

    def defragment(self, done: Done) -> None:
        member = self._member
        response = pb.DefragmentResponse()
        self._space.volumes.measure()  # the alarm may have come since the last tick
        defragment(
            member.state.backend, member.log, member.clock, lambda error: done(Result(response, error))
        )
