"""Replaces a damaged database with that of a healthy member, outside of Raft.

Raft's own snapshots cannot do this: a member ignores a snapshot that its log covers, and discards its log for
any other. So the damaged member asks a healthy one, which need not be the leader, to upload a snapshot with a
special mark. It applies no entries meanwhile, so that the database cannot be older than what it has served.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from etcdpy.server.agreement.standing import MANUAL
from etcdpy.server.base.damage import Cause, Health
from etcdpy.server.repair.damage_guard import DamageGuard
from etcdpy.server.repair.failed_transfers import FailedTransfers
from etcdpy.server.repair.hand_over import maybe_hand_over
from etcdpy.server.repair.repair_log import REPAIRS_MAX, RepairLog
from etcdpy.storage import wal
from etcdpy.storage.backend import BackendError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from etcdpy.raft.messages import Snapshot
    from etcdpy.server.agreement.standing import Standing
    from etcdpy.server.base.peers import PeerRequests
    from etcdpy.server.base.platform import Platform
    from etcdpy.server.core.member import Member

POLL_INTERVAL_S = 0.5
SPACE_CHECK_S = 1.0
# The old file is kept while this much is free besides the room for a copy of the database.
FREE_BYTES_MIN = 1 << 30
# How long a received database waits for this member's log to reach it.
LOG_WAIT_S = 30.0
# How long clients are sent away while the only healthy members are behind. Usually they catch up at once.
CATCH_UP_S = 5.0
# While a database arrives and is converted, it takes about this multiple of its size.
TRANSFER_FACTOR = 1.5
REPLACE = "remove this member from the cluster, and add it again with an empty data directory"
LAST_RESORT = "If no other member has data, run `etcdpyutl salvage` on this one, or restore a backup"
UNEXPLAINED = (
    "its data differs from that of other members, and no damage of its own explains that: "
    f"decide which data is right, {MANUAL}"
)
NOT_COMPARED = "its data has not been compared since its start"
NO_MAJORITY = (
    "it has no database, and no member of the majority that outvoted it is healthy: start them. "
    f"If they are running, decide which of them is right, {MANUAL}"
)
SOURCES_DIFFER = f"the data of the other members differs: decide which data is right, {MANUAL}"


class Repair:
    """The repair task of one member. It does nothing while the database is healthy.

    A member that is only stalled or outvoted hands over the leadership, and replaces nothing.

    Args:
        install: replaces the database with the received one.
        resume: continues applying entries.

    Attributes:
        obstacle: why the damage is not being repaired, and what the operator can do. Empty if it is.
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
        self.obstacle = ""
        self._is_polling = False
        self.received: Snapshot | None = None
        self._source = 0
        # The members that were asked, and have reported no fault since. An earlier source may still finish.
        self._asked: set[int] = set()
        self._refused_index = 0  # of the latest database from any other member
        self._failures = FailedTransfers()
        # The index that a source must have applied, and since when. It does not follow each applied entry,
        # because then all other members would seem to be behind.
        self._wanted: tuple[float, int] | None = None
        self._poll_at = self._received_at = self._space_check_at = 0.0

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
        elif not self._has_log():  # what this member acknowledges would be lost at its next start
            member.fail("cannot repair the database", wal.WalError("the log was removed too"))
        elif self.received is not None:
            self._maybe_install(self.received, now)
        elif now >= self._poll_at and not self._is_polling:
            self._is_polling = True
            self._wanted = self._wanted or (now, self._oldest_index())
            if member.state.damage.is_halted and len(member.state.membership) > 1:
                # Otherwise a restarted member would use a damaged index until a pass finds the damage again.
                self._databases.check_at_next_start(member.state.damage.findings[0].reason)
            self._calls.fetch_health(self._wanted[1], self._polled)

    def _maybe_drop_old_file(self) -> None:
        """Remove the file that the last repair kept, before writes or a copy of the database need its space.

        `VolumeMonitor` cannot tell, because it rests while the member is halted.
        """
        backend, volume = self._member.state.backend, self._measure_volume()
        is_short = volume is not None and volume.available_bytes < backend.size_bytes + FREE_BYTES_MIN
        if is_short or backend.lack_of_room is not None:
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
            self.obstacle, self._wanted, self._failures = "", None, FailedTransfers()

    def _polled(self, reports: Mapping[int, Health | None]) -> None:
        member, damage = self._member, self._member.state.damage
        self._is_polling, self._poll_at = False, member.clock() + POLL_INTERVAL_S
        if member.is_stopped or damage.is_healthy or self.received is not None or self._wanted is None:
            return
        health = {member_id: state for member_id, state in reports.items() if state is not None}
        self._asked -= {member_id for member_id, state in health.items() if state is not Health.HEALTHY}
        healthy = [member_id for member_id, state in health.items() if state is Health.HEALTHY]
        if not healthy and Health.BEHIND in health.values() and member.clock() < self._wanted[0] + CATCH_UP_S:
            return
        if any(state < Health.DAMAGED for state in health.values()):
            damage.maybe_move(Cause.HEALTHY_PEER)
        elif not damage.is_outvoted:
            self._stop_pulling()
            damage.move(Cause.NO_HEALTHY_PEER)
        maybe_hand_over(member, health)
        if damage.is_found:
            self._repair(healthy, set(health.values()))
        elif damage.is_outvoted and not self._standing.has_seen_difference:
            self.obstacle = NOT_COMPARED  # not logged, because it usually ends within seconds
        else:
            self._report(UNEXPLAINED if damage.is_outvoted and self._standing.is_scrubbed else "")

    def _repair(self, healthy: list[int], reported: set[Health]) -> None:
        sources = list(filter(self._standing.may_be_replaced_by, healthy))
        obstacle = self._find_obstacle(healthy, sources, reported)
        if not obstacle and self._failures.is_full:
            self._maybe_give_up_file(sources)
        self._report(obstacle or self._failures.obstacle)
        if not obstacle and self._failures.may_retry(self._member.clock(), self._available_bytes()):
            self._pull(sources)
        else:
            self._stop_pulling()
            self._resume()

    def _report(self, obstacle: str) -> None:
        if obstacle and obstacle != self.obstacle:
            self._member.log.error("the damaged database is not being repaired", reason=obstacle)
        self.obstacle = obstacle

    def _find_obstacle(self, healthy: list[int], sources: list[int], reported: set[Health]) -> str:
        member, damage = self._member, self._member.state.damage
        if damage.opponents and not sources and (healthy or damage.is_disputed):
            if damage.is_outvoted and not damage.has_file and not healthy:
                return NO_MAJORITY
            return UNEXPLAINED if self._standing.is_scrubbed or damage.is_halted else "it is being checked"
        if not healthy and Health.DISPUTED in reported:
            return SOURCES_DIFFER
        if not healthy and Health.UNKNOWN not in reported:
            remove = "" if damage.is_halted else ", or delete or overwrite the damaged keys and compact"
            return f"no healthy member is reachable: start one{remove}. {LAST_RESORT}"
        if not member.config.auto_maintenance:
            return f"--auto-maintenance is off: restart with it, or {REPLACE}"
        if not sources:
            return f"etcd and earlier releases of etcdpy cannot send their database: {REPLACE}"
        if self.repairs >= REPAIRS_MAX:
            return (
                f"it was repaired {REPAIRS_MAX} times within a day: check the disk and the memory, then "
                f"delete {self._log.path}"
            )
        return ""

    def _available_bytes(self) -> int:
        volume = self._measure_volume()
        return 0 if volume is None else volume.available_bytes

    def _maybe_give_up_file(self, sources: list[int]) -> None:
        """Delete the damaged file to make room for its replacement, if that cannot lose anything."""
        member, state = self._member, self._member.state
        backend = state.backend
        would_fit = self._available_bytes() + backend.size_bytes > TRANSFER_FACTOR * backend.size_in_use_bytes
        is_dispensable = not self._standing.is_in_doubt and self._standing.are_agreeing_quorum(sources)
        if not (state.damage.has_file and would_fit and is_dispensable):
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
            # Take turns with sources that have failed. Otherwise prefer a follower, to spare the leader.
            failed = {member_id: turn for turn, member_id in enumerate(self._failures.sources)}
            self._source = min(sources, key=lambda one: (failed.get(one, -1), one == member.leader_id))
            self._databases.drop_damaged()
            member.log.warn("requesting a database for the repair", source=f"{self._source:x}")
        if not self.is_pulling:
            member.state.damage.move(Cause.PULL)
            self._wanted = (member.clock(), self._oldest_index())
        member.state.lessor.demote()  # a leader that could not hand over would miss revocations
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
            self._member.state.damage.move(Cause.STOP_PULLING)
            self._end_request()

    def state_replaced(self) -> None:
        """End the repair, if there is one. Any new database does that, also one from Raft."""
        if self._wanted is not None:
            self._forget()
            self._end_request()

    def _end_request(self) -> None:
        self.received, self._source, self._asked = None, 0, set()
        self._member.propose_empty()  # a leader manages leases again once it has applied this entry
        self._resume()

    def wants_database_of(self, member_id: int) -> bool:
        """Return whether this member has asked that peer for its database, and is still waiting for one."""
        return self.is_pulling and self.received is None and member_id in self._asked

    def receive(self, head: Snapshot, sender: int) -> None:
        """Accept a database that has been converted and synced. It is installed on a later tick."""
        is_wanted = self.wants_database_of(sender)
        if is_wanted and head.index != self._refused_index:
            self.received, self._received_at = head, self._member.clock()
        elif self.received is None and not self._member.node.has_unsaved_snapshot:
            # Files are named by their index, so a wanted transfer may have found this one and kept it.
            self._refused_index = 0 if is_wanted else head.index
            self._databases.clean(head.index)

    def _maybe_install(self, head: Snapshot, now: float) -> None:
        member, node = self._member, self._member.node
        is_recent = head.index >= self._oldest_index()
        # An equal term proves that the database was built from the same entries that this member has saved.
        is_in_log = head.index <= node.saved_index and node.term_at(head.index) == head.term
        if node.has_unsaved_snapshot:  # it will replace the database
            return
        if is_recent and is_in_log:
            try:
                self._log.add()
            except OSError as error:
                member.log.warn("failed to record a repair", error=error)
            self._install(head)
        elif not is_recent or now - self._received_at > LOG_WAIT_S:
            member.log.warn("the database for the repair does not match the log", index=head.index)
            self.received = None
            self._databases.clean(head.index)
            self._failed(self._source)
