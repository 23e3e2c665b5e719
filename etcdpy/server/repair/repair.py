"""Replaces a damaged database with that of a healthy member, outside of Raft.

Raft's own snapshots cannot do this: a member ignores a snapshot that its log covers, and discards its log for
any other. So the damaged member asks a healthy one, which need not be the leader, to upload a snapshot with a
special mark. It applies no entries meanwhile, so that the database cannot be older than what it has served.
"""

from collections.abc import Callable, Mapping
from functools import partial
lazy from pathlib import Path

from etcdpy.foundation.advice import fit_to_place
from etcdpy.foundation.systems.files import PINS_MAPPED_FILES
from etcdpy.server.interfaces.damage import Health, PhaseTrigger
from etcdpy.server.repair.damage_guard import DamageGuard
from etcdpy.server.repair.failed_transfers import FailedTransfers
from etcdpy.server.repair.file_decisions import (
    DamagedFile,
    Delete,
    ReceivedFile,
    Request,
    Use,
    decide_arrival,
    decide_damaged_file,
    decide_install,
    decide_old_file,
)
from etcdpy.server.repair.hand_over import HandOver, Leadership, Stall, decide_hand_over
from etcdpy.server.repair.obstacles import NOT_COMPARED, UNDECIDED, Obstacle
from etcdpy.server.repair.repair_log import RepairLog
from etcdpy.server.repair.source_decisions import (
    DamagedMember,
    Fallback,
    Pull,
    choose_source,
    decide_fallback,
    decide_repair,
    explain_undamaged,
)
from etcdpy.server.repair.stalls import RecentStalls
from etcdpy.storage import wal
from etcdpy.storage.backend import BackendError
lazy from etcdpy.raft.messages import Snapshot
lazy from etcdpy.server.agreement.standing import Standing
lazy from etcdpy.server.interfaces.peers import PeerHealth, PeerRequests
lazy from etcdpy.server.interfaces.platform import Platform
lazy from etcdpy.server.member.member import Member

POLL_INTERVAL_S = 0.5
SPACE_CHECK_S = 1.0


class Repair:
    """The repair task of one member. It does nothing while the database is healthy.

    A member that is only stalled or outvoted hands over the leadership, and replaces nothing.

    Args:
        install: replaces the database with the received one.
        resume: continues applying entries.

    Attributes:
        obstacle: why the damage is not being repaired, and what the operator can do. None if it is.
        received: the head of the database that has arrived, until it is installed.
    """

    def __init__(
        self,
        member: Member,
        calls: PeerRequests,
        platform: Platform,
        snap_dir: Path,
        wal_dir: Path,
        standing: Standing,
        install: Callable[[Snapshot], None],
        resume: Callable[[], None],
    ) -> None:
        self._member = member
        self._calls = calls
        self._measure_volume = partial(platform.volume_of, snap_dir)
        self._standing = standing
        self._install = install
        self._resume = resume
        self._databases = platform.databases
        self._has_log = partial(wal.exists, wal_dir, files=platform.files)
        self._log = RepairLog(platform.files, wal_dir, platform.unix_ns)
        self.obstacle: Obstacle | None = None
        self.stalls = RecentStalls()
        self._is_polling = False
        self.received: Snapshot | None = None
        self._source = 0
        # The members that were asked, and have reported no fault since. An earlier source may still finish.
        self._asked: set[int] = set()
        # The index of the latest database that was refused because it had not been requested from its sender.
        self._refused_index = 0
        self._failures = FailedTransfers()
        # (when it was set, the index that a source must have applied). If the index rose with each entry that
        # this member applies, all other members would seem to be behind. So it stays fixed between polls.
        self._wanted: tuple[float, int] | None = None
        self._poll_at = 0.0
        self._received_at = 0.0
        self._space_check_at = 0.0

    @property
    def is_pulling(self) -> bool:
        """Whether a database has been requested."""
        return self._member.state.damage.is_pulling

    @property
    def repairs(self) -> int:
        """The number of repairs in the last day."""
        return len(self._log.recent())

    def tick(self, now: float) -> None:
        """Take the next step of a repair. Called at each housekeeping."""
        member = self._member
        if now >= self._space_check_at:
            self._space_check_at = now + SPACE_CHECK_S
            self._maybe_drop_old_file()
        if member.state.damage.is_halted:
            self._fail_requests()
        if member.state.damage.is_healthy:
            self._forget()
        elif not self._has_log():
            # The WAL files have been deleted. Entries that this member acknowledges to the leader would be
            # lost at its next start, so it must stop.
            member.fail("cannot repair the database", wal.WalError("the log was removed too"))
        elif self.received is not None:
            self._maybe_install(self.received, now)
        elif now >= self._poll_at and not self._is_polling:
            self._is_polling = True
            self._wanted = self._wanted or (now, self._oldest_index())
            if member.state.damage.is_halted and len(member.state.membership) > 1:
                # After a restart, the member would use a damaged key index until the background scrubber
                # finds the damage again. So make the next start check the whole database first.
                self._databases.check_at_next_start(member.state.damage.findings[0].reason)
            self._calls.fetch_health(self._wanted[1], self._polled)

    def _maybe_drop_old_file(self) -> None:
        """Remove the file that the last repair kept, before writes or a copy of the database need its space.

        `VolumeMonitor` cannot tell, because it rests while the member is halted.
        """
        backend = self._member.state.backend
        volume = self._measure_volume()
        available_bytes = None if volume is None else volume.available_bytes
        decision = decide_old_file(
            available_bytes, backend.size_bytes, is_full=backend.lack_of_room is not None
        )
        if isinstance(decision, Delete):
            self._databases.drop_damaged()

    def _fail_requests(self) -> None:
        """End the requests that wait for an entry, which a halted member would leave to their timeouts."""
        member = self._member
        refusal = DamageGuard(member).refusal
        assert refusal is not None, "a halted member serves"
        member.inbox.clear()
        member.inbox.pending.fail_all(refusal)
        member.reads.fail(refusal)

    def _forget(self) -> None:
        if self._wanted is not None:
            self.obstacle = None
            self._wanted = None
            self._failures = FailedTransfers()

    def _polled(self, reports: Mapping[int, PeerHealth | None]) -> None:
        member = self._member
        damage = self._member.state.damage
        self._is_polling = False
        self._poll_at = member.clock() + POLL_INTERVAL_S
        if member.is_stopped or damage.is_healthy or self.received is not None or self._wanted is None:
            return
        health = {member_id: report.health for member_id, report in reports.items() if report is not None}
        self._asked -= {member_id for member_id, state in health.items() if state is not Health.HEALTHY}
        fallback = decide_fallback(
            health.values(), self._wanted[0], member.clock(), is_contradicted=damage.is_contradicted
        )
        if fallback is Fallback.UNDECIDED:
            return
        if fallback is Fallback.PEER:
            damage.maybe_move(PhaseTrigger.HEALTHY_PEER)
        elif fallback is Fallback.SELF:
            self._stop_pulling()
            damage.move(PhaseTrigger.NO_HEALTHY_PEER)
        stalls_s = {
            peer: report.stall_s for peer, report in reports.items() if report and report.stall_s is not None
        }
        if damage.is_undecided and not damage.is_found:
            # This member's data differs from a peer's, and it is not known which is right. If that peer runs
            # etcd and became the leader, it would copy its data to the others. So do not hand over.
            self.obstacle = UNDECIDED
            return
        self._maybe_hand_over(health, stalls_s)
        if damage.is_found:
            self._repair(health)
        else:
            obstacle = explain_undamaged(
                is_outvoted=damage.is_outvoted,
                has_seen_difference=self._standing.has_seen_difference,
                is_scrubbed=self._standing.is_scrubbed,
            )
            self._report(obstacle)

    def _maybe_hand_over(self, health: Mapping[int, Health], stalls_s: Mapping[int, float]) -> None:
        member = self._member
        node = self._member.node
        own = self._member.state.damage.health
        raft = Leadership(
            is_leader=member.is_leader,
            takes_proposals=node.takes_proposals,
            voters=node.conf_state.voters,
            matched={
                member_id: progress.match for member_id, progress in node.status().progress_by_id.items()
            },
        )
        stall = Stall(held_s=self.stalls.held_s, hand_overs=self.stalls.hand_overs, peers_s=stalls_s)
        decision = decide_hand_over(raft, own, health, stall)
        if isinstance(decision, HandOver):
            target = decision.target
            self.stalls.has_handed_over = own is Health.STALLED
            member.log.warn(
                "handing over the leadership", transferee=f"{target:x}", database=own.name.lower()
            )
            member.transfer_leadership(target, lambda _: None)

    def _repair(self, health: Mapping[int, Health]) -> None:
        decision = decide_repair(self._describe_member(), health, self._standing.evidence())
        if isinstance(decision, Pull):
            if self._failures.is_full:
                self._maybe_give_up_file(decision.sources)
            self._report(self._failures.obstacle)
            if self._failures.may_retry(self._member.clock(), self._available_bytes()):
                self._pull(decision.sources)
                return
        else:
            self._report(decision)
        self._stop_pulling()
        self._resume()

    def _describe_member(self) -> DamagedMember:
        damage = self._member.state.damage
        return DamagedMember(
            has_file=damage.has_file,
            has_opponents=bool(damage.opponents),
            is_halted=damage.is_halted,
            is_outvoted=damage.is_outvoted,
            is_disputed=damage.is_disputed,
            is_scrubbed=self._standing.is_scrubbed,
            has_auto_maintenance=self._member.config.auto_maintenance,
            repairs=self.repairs,
            repairs_path=str(self._log.path),
        )

    def _report(self, obstacle: Obstacle | None) -> None:
        # NOT_COMPARED is not logged, because it usually ends within seconds.
        if obstacle is not None and obstacle not in (self.obstacle, NOT_COMPARED):
            reason = fit_to_place(obstacle.text)
            self._member.log.error("the damaged database is not being repaired", reason=reason)
        self.obstacle = obstacle

    def _available_bytes(self) -> int:
        volume = self._measure_volume()
        return 0 if volume is None else volume.available_bytes

    def _maybe_give_up_file(self, sources: list[int]) -> None:
        """Delete the damaged file to make room for its replacement, if that cannot lose anything."""
        member = self._member
        state = self._member.state
        backend = state.backend
        file = DamagedFile(
            exists=state.damage.has_file,
            size_bytes=backend.size_bytes,
            in_use_bytes=backend.size_in_use_bytes,
            available_bytes=self._available_bytes(),
            is_in_doubt=self._standing.is_in_doubt,
            sources=sources,
        )
        if not isinstance(decide_damaged_file(file, self._standing.evidence()), Delete):
            return
        if PINS_MAPPED_FILES:  # the deletion would fail, so the member would halt for nothing
            return
        member.halt()
        if backend.is_flushing or backend.is_defragmenting:
            return
        try:
            self._databases.give_up(backend)
        except (OSError, BackendError) as error:
            member.log.warn("failed to remove the damaged database file", error=error)
            return
        state.damage.lose_file()
        self._failures = FailedTransfers()
        member.log.warn("removed the damaged database file to make room for its replacement")

    def _pull(self, sources: list[int]) -> None:
        """Ask a healthy peer for a copy of its database, or whether it is still sending that copy."""
        member = self._member
        if self._source not in sources:
            self._source = choose_source(sources, self._failures.sources, member.leader_id)
            self._databases.drop_damaged()
            member.log.warn("requesting a database for the repair", source=f"{self._source:x}")
        if not self.is_pulling:
            member.state.damage.move(PhaseTrigger.PULL)
            self._wanted = (member.clock(), self._oldest_index())
        # This member applies no entries while it waits for the database, so it would miss lease revocations.
        # If it could not hand over the leadership, it must therefore stop managing leases.
        member.state.lessor.demote()
        self._asked.add(self._source)
        self._calls.request_database(self._source, self._oldest_index(), partial(self._failed, self._source))

    def _failed(self, source: int) -> None:
        if source == self._source:
            self._failures.add(source, self._member.clock())
            self._source = 0

    def not_stored(self, error: Exception) -> None:
        """Record why a requested database could not be stored."""
        if self.is_pulling:
            size_bytes = self._member.state.backend.size_bytes
            self._failures.not_stored(error, self._member.clock(), self._available_bytes(), size_bytes)

    def _oldest_index(self) -> int:
        """Return the lowest index that a new database may have. It is never below a Raft snapshot."""
        return max(self._member.applied_index, self._member.state.backend.consistent_index)

    def _stop_pulling(self) -> None:
        if self.is_pulling:
            self._member.state.damage.move(PhaseTrigger.STOP_PULLING)
            self._end_request()

    def state_replaced(self) -> None:
        """End the repair, if there is one. Any new database does that, also one from Raft."""
        if self._wanted is not None:
            self._forget()
            self._end_request()

    def _end_request(self) -> None:
        self.received = None
        self._source = 0
        self._asked = set()
        self._member.propose_empty()  # a leader manages leases again once it has applied this entry
        self._resume()

    def wants_database_of(self, member_id: int) -> bool:
        """Return whether this member has asked that peer for its database, and is still waiting for one."""
        return self._describe_request().is_waiting_for(member_id)

    def _describe_request(self) -> Request:
        return Request(
            is_pulling=self.is_pulling,
            asked=self._asked,
            has_received=self.received is not None,
            refused_index=self._refused_index,
        )

    def receive(self, head: Snapshot, sender: int) -> None:
        """Accept a database that has been converted and synced. It is installed on a later tick."""
        request = self._describe_request()
        node = self._member.node
        decision = decide_arrival(request, sender, head.index, has_unsaved_snapshot=node.has_unsaved_snapshot)
        if isinstance(decision, Use):
            self.received = head
            self._received_at = self._member.clock()
        elif isinstance(decision, Delete):
            self._refused_index = 0 if request.is_waiting_for(sender) else head.index
            self._databases.clean(head.index)

    def _maybe_install(self, head: Snapshot, now: float) -> None:
        member = self._member
        node = self._member.node
        file = ReceivedFile(
            index=head.index,
            term=head.term,
            waited_s=now - self._received_at,
            oldest_index=self._oldest_index(),
            saved_index=node.saved_index,
            term_in_log=node.term_at(head.index),
            has_unsaved_snapshot=node.has_unsaved_snapshot,
        )
        decision = decide_install(file)
        if isinstance(decision, Use):
            try:
                self._log.add()
            except OSError as error:
                member.log.warn("failed to record a repair", error=error)
            self._install(head)
        elif isinstance(decision, Delete):
            member.log.warn("the database for the repair does not match the log", index=head.index)
            self.received = None
            self._databases.clean(head.index)
            self._failed(self._source)
