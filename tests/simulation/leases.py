"""Simulated clients that hold leases and check that no lease expires too early or too late.

A new leader resets each lease to its full TTL, plus one or two election timeouts and any time for which the
leader was stalled. The clients check that a leader extends a lease by no more than that, and revokes the
lease once it expires.
"""

from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.proposals import Result
from etcdpy.state.lease import LeaseNotFound
from etcdpy.state.lease.lessor import NEVER
from tests.simulation.checkers import Violation
from tests.simulation.clients import count_at_replica
from tests.simulation.machine import STEP_S_MAX

if TYPE_CHECKING:
    from tests.simulation.machine import Process, World

# Average number of renewal attempts per TTL.
ATTEMPTS = 12
TTLS_S = (1, 2, 2, 4)
# Probability, per attempt, that a client stops renewing its lease.
LEAVES = 0.03
# The leader must revoke an expired lease within this time, plus the time to revoke earlier expired leases.
END_S = 0.5
# Maximum time per batch of revocations, which takes two steps: its own and one of any other work.
REVOKING_STEP_S = 2 * STEP_S_MAX


class LeaseClient:
    """Keeps one lease alive, with up to two keys attached, and requests a new lease when it expires.

    Args:
        stays_at_leader: send renewals only to the leader that granted the lease, and stop when that member
            loses leadership. This is the worst case for the next leader.
        number: selects the members that the client uses (`World.choose_process`).
    """

    def __init__(self, world: World, *, stays_at_leader: bool, number: int = 0) -> None:
        self._world = world
        self._clock = world.clock
        self._rng = world.rng
        self._number = number
        self._ttl_s = 1
        self._lease_id = 0
        self._granted_index = 0
        """An applied index at which the lease is known to exist; 0 if the client has no lease."""
        self._promised_until = 0.0
        self._touched_at = 0.0
        """The last time at which a leader may have renewed the lease; 0 before the first renewal."""
        self._renewals: dict[float, float] = {}
        """In-flight renewals, mapping each send time to its deadline."""
        self._is_kept = False
        self._stays_at_leader = stays_at_leader
        self._renews_at: Process | None = None
        self._revoked_before: dict[int, int] = {}
        """How many leases each member had revoked when this lease was last seen unexpired."""

    def act(self, _: object = None) -> None:
        """Renew the lease, or get a new one."""
        if self._granted_index:
            self._check()
        process = self._world.choose_process(self._number)
        leader = self._renews_at
        is_deposed = leader is not None and not (leader.alive and leader.member.is_leader)
        if self._world.is_healed or is_deposed or self._rng.random() < LEAVES:
            self._is_kept = False
        if process is not None and self._granted_index:
            if self._is_kept and not (self._renews_at or process).api.guard.refusal:
                self._renew(self._renews_at or process)
        elif process is not None and not self._world.is_healed and self._clock.now >= self._promised_until:
            self._grant(process)
        self._clock.later(self._ttl_s / ATTEMPTS * 2 * self._rng.random(), self.act)

    def _grant(self, process: Process) -> None:
        member = process.member
        lease_id = member.request_ids.next_lease_id()
        self._lease_id = lease_id
        self._ttl_s = self._rng.choice(TTLS_S)
        self._promised_until = self._clock.now + self._ttl_s  # do not retry the grant before this time

        def done(result: Result) -> None:
            if result.error is None and process.alive and self._lease_id == lease_id:
                response = result.response
                assert isinstance(response, pb.LeaseGrantResponse), response
                self._ttl_s = response.TTL
                self._granted_index = member.applied_index + 1
                self._touched_at = 0.0
                self._renewals.clear()
                self._is_kept = True
                leader = self._world.machines.get(member.leader_id) if self._stays_at_leader else None
                self._renews_at = None if leader is None else leader.process
                self._attach(process)

        process.propose("lease_grant", pb.LeaseGrantRequest(ID=lease_id, TTL=self._ttl_s), done)
        process.run_pending()

    def _attach(self, process: Process) -> None:
        for number in range(self._rng.randrange(3)):
            key = b"l/%d" % ((self._lease_id + number) % 5)
            process.propose("put", pb.PutRequest(key=key, value=b"%x" % self._lease_id, lease=self._lease_id))

    def _renew(self, process: Process) -> None:
        """Renew the lease in the same way as the LeaseKeepAlive stream in `rpc.services.lease`."""
        lease_id = self._lease_id
        sent_at = self._clock.now
        # Allow two timeouts: a deposed leader first waits for its quorum, then for the new leader.
        waits_s = 2 * process.member.request_timeout_s
        self._renewals[sent_at] = sent_at + waits_s

        def done(result: Result) -> None:
            is_promised = self._lease_id == lease_id and self._clock.now < self._promised_until
            if isinstance(result.error, LeaseNotFound) and is_promised:
                raise Violation(f"{process.machine.name} does not find lease {lease_id:x} before its time")
            # Keep a failed renewal in `_renewals`, because a leader may still process it.
            if isinstance(result.response, pb.LeaseKeepAliveResponse) and self._lease_id == lease_id:
                self._renewals.pop(sent_at, None)
                count_at_replica(process, "renewal")
                self._touched_at = self._clock.now
                self._promised_until = max(self._promised_until, sent_at + result.response.TTL)

        ttl_s = process.api.maybe_renew_lease(lease_id)
        if ttl_s is None:
            process.api.renew_lease(lease_id, done)
        else:
            done(Result(pb.LeaseKeepAliveResponse(TTL=ttl_s)))
        process.run_pending()

    def _check(self) -> None:
        """Check that the lease expires neither early nor late on any member that has applied the grant."""
        for machine in self._world.machines.values():
            process = machine.process
            if process is None or process.member.applied_index < self._granted_index:
                continue
            lessor = process.member.state.lessor
            if lessor.is_loading or process.api.guard.is_halted:  # its leases are incomplete
                continue
            lease = lessor.lookup(self._lease_id)
            if lease is None:
                left_s = self._promised_until - self._clock.now
                if left_s > 0:
                    raise Violation(f"lease {self._lease_id:x} was revoked {left_s:.1f} s before its time")
                self._world.events["lease expired"] += 1
                self._granted_index = 0
                return
            if lease.remaining_ttl:
                self._world.events["lease checkpoint"] += 1
            is_running = machine.cpu.paused_until <= self._clock.now
            if is_running and process.member.is_leader and process.member.quorum_contact.is_recent():
                self._check_leader(process)

    def _check_leader(self, process: Process) -> None:
        lessor = process.member.state.lessor
        now = self._clock.now
        lease = lessor.lookup(self._lease_id)
        if lease is None or process.primary_since is None or lease.expires_at == NEVER:
            return
        left_s = self._promised_until - lease.expires_at
        is_latest = process.node.term == max(self._world.raft_checker.leader_by_term)
        if self._renews_at is not None and is_latest and left_s > 0:
            raise Violation(f"{lease} expires {left_s:.1f} s before its time")
        for sent_at, until in list(self._renewals.items()):
            if until < now:  # the renewal's deadline has passed
                del self._renewals[sent_at]
                self._touched_at = max(self._touched_at, until)
        if self._touched_at and not self._renewals:
            # A renewal can take effect late. The leader may be waiting for a stalled disk. A paused member
            # forwards the renewal when it resumes, even if another member has already responded.
            paused_until = max(machine.cpu.paused_until for machine in self._world.machines.values())
            waited_until = max(paused_until, process.stalled_until)
            forwarded_at = process.peer_api.renewed_at.get(self._lease_id, 0.0)
            touched_at = max(self._touched_at, process.primary_since, waited_until, forwarded_at)
            # Stalls extend a lease by at most its TTL or the longest stall, whichever is greater.
            stalled_s = min(lessor.stalls.mark(now), max(lease.ttl, waited_until - process.primary_since))
            late_s = lease.expires_at - touched_at - lease.ttl - stalled_s
            if late_s > process.member.lease_extension_s + END_S:
                raise Violation(f"{lease} expires {late_s:.1f} s too late")
        # A renewal soon after an election can shorten the lease, but the lease is revoked only at the
        # original, extended deadline. Allow for that extension.
        waited_s = (
            now - max(lease.expires_at, process.machine.cpu.paused_until) - process.member.lease_extension_s
        )
        member = process.member
        revoked = lessor.metrics.revoked
        if waited_s <= 0:
            self._revoked_before[member.member_id] = revoked
        if waited_s <= END_S or lease.has_expired:
            return
        others = max(revoked - self._revoked_before.get(member.member_id, revoked), 0)
        others += sum(lease.has_expired for lease in lessor.leases())
        if waited_s > END_S + REVOKING_STEP_S * others / self._world.rows_max:
            raise Violation(f"{lease} expired {waited_s:.1f} s ago and was not revoked")
