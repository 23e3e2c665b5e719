"""Writes Raft snapshots, and removes entries from the in-memory log when they are covered or in the WAL."""

from collections.abc import Callable
from dataclasses import replace

from etcdpy.foundation.memory import scale_to_memory
from etcdpy.proto.raft_pb2 import Snapshot
from etcdpy.raft import codec as raft_codec
from etcdpy.raft.tracker import ProgressState
lazy from etcdpy.raft.messages import Snapshot as RaftSnapshot
lazy from etcdpy.server.disk.log_writer import Disk, RaftStorage
lazy from etcdpy.server.interfaces.platform import Limits
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.server.snapshots.sending import SnapshotTransfers
lazy from etcdpy.storage.backend import BackendError

# When the in-memory log exceeds this size, a Raft snapshot is written and the log's older half is dropped.
# Evicted entries count too.
LOG_BYTES_MAX = scale_to_memory(4 << 20, 64 << 20)
# Size limit for the in-memory log while a connected follower still needs the older half of the log.
LOG_BYTES_MAX_FOR_FOLLOWERS = scale_to_memory(4 << 20, 256 << 20)
# That limit if the WAL may lack the entries. A follower that is further behind then needs the whole database.
LOG_BYTES_MAX_WITHOUT_WAL = scale_to_memory(16 << 20, 256 << 20)
# The log varies by this fraction around `Limits.applied_log_bytes`, so that entries are evicted in batches.
EVICTION_SHARE = 0.05
# For this long after the WAL was last trimmed, it does not count as a source for lagging followers.
TRIMMED_S = 60.0


class RaftSnapshots:
    """Decides when a member writes a Raft snapshot, and how much of the log it keeps."""

    def __init__(
        self,
        member: Member,
        storage: RaftStorage,
        disk: Disk,
        transfers: SnapshotTransfers,
        limits: Limits,
        before_compaction: Callable[[], None],
    ) -> None:
        self._member = member
        self._storage = storage
        self._disk = disk
        self._transfers = transfers
        self._before_compaction = before_compaction
        self._is_snapshotting = False
        self._is_trimming = False
        self._is_wanted_for_space = False
        self._snapshot_at_bytes = LOG_BYTES_MAX
        self._limits = limits
        self._evict_at = 0.0
        self._evict_to = 0
        config = member.config
        # With one segment, each snapshot may remove the latest entries from the WAL.
        self._keeps_wal = member.node.has_compacted_entries and config.max_wals != 1
        self._evicts_by_size = self._keeps_wal and not config.has_catchup_entries
        self._eviction_bytes = int(EVICTION_SHARE * limits.applied_log_bytes)
        self._large_log_bytes = limits.applied_log_bytes + self._eviction_bytes
        self._evict_at_bytes = self._large_log_bytes
        self._trimmed_until = 0.0
        self._active_at: dict[int, float] = {}  # when each follower was last seen to respond

    def evict_old_entries(self, now: float) -> None:
        """Remove entries from memory that were applied at least `Limits.log_age_s` ago.

        Otherwise the memory use of a member with few writes would grow for hours, until the next snapshot. A
        leader keeps the entries that any follower lacks. A member that becomes leader later reads evicted
        entries from its WAL.
        """
        member = self._member
        node = self._member.node
        if node.applied != member.applied_index or node.has_unsaved_snapshot:
            return
        self._evict_by_size()  # a follower may have caught up since the last entry was applied
        if now < self._evict_at:
            return
        end = min([self._evict_to, *(follower.match for follower in node.status().progress_by_id.values())])
        self._evict_at = now + self._limits.log_age_s
        self._evict_to = min(node.applied, node.saved_index)
        is_large = node.log_bytes >= self._limits.aging_log_bytes_min
        if is_large and end >= node.first_index and node.has_compacted_entries:
            self._evict(end)

    def _evict_by_size(self) -> None:
        """Shrink a large log to about `Limits.applied_log_bytes`.

        A leader keeps what a connected follower lacks. Reading from the WAL may be slower than new writes, so
        that follower might otherwise never catch up.
        """
        member = self._member
        node = self._member.node
        if self._evicts_by_size and node.log_bytes > self._large_log_bytes and self._may_evict():
            end = min(node.applied, node.saved_index, self._replicated_index())
            if end >= node.first_index:
                kept_bytes = self._limits.applied_log_bytes - self._eviction_bytes
                self._evict(node.find_compaction_index(kept_bytes, end))
        self._evict_at_bytes = max(self._large_log_bytes, member.node.log_bytes + self._eviction_bytes)

    def _may_evict(self) -> bool:
        member = self._member
        now = self._member.clock()
        if member.node.has_unsaved_snapshot or not member.state.damage.applies_entries:
            return False
        return now >= self._trimmed_until and not self._transfers.needs_log(now)

    def _evict(self, end: int) -> None:
        node = self._member.node
        self._register_snapshot()
        size_before = node.log_bytes
        self._compact(end)
        # Evicted entries still fill the WAL, and a restart loads all entries after the saved snapshot.
        self._snapshot_at_bytes -= size_before - node.log_bytes

    def maybe_snapshot(self) -> None:
        """Start a snapshot if enough entries or bytes have been applied since the last snapshot.

        Also evict entries if the log has grown large.

        Call this only after reporting all applied entries to Raft. It does nothing while a snapshot from the
        leader is unsaved, because Raft would return the leader's snapshot instead of creating a new one.
        Saving the leader's snapshot here would release the log before that snapshot is known to be committed.
        """
        member = self._member
        log_bytes = member.node.log_bytes
        behind = member.applied_index - self._storage.snapshot_index
        is_due = behind > member.config.snapshot_count or (
            behind > 0 and (log_bytes > self._snapshot_at_bytes or self._is_wanted_for_space)
        )
        if is_due and not self._is_snapshotting and not member.node.has_unsaved_snapshot:
            self._snapshot()
        elif log_bytes > self._evict_at_bytes:
            self._evict_by_size()

    def trim_log(self) -> None:
        """Remove old WAL segments earlier than `--max-wals` would, because disk space is low.

        A segment can only be removed once a saved snapshot covers it, so a snapshot is written as soon as
        that would free a segment. Followers that need the removed entries get a database snapshot instead.
        """
        member = self._member
        storage = self._storage
        self._trimmed_until = member.clock() + TRIMMED_S
        job = None if self._is_trimming else storage.trim_job()
        if job is not None:
            self._is_trimming = True
            if self._disk.submit(job, self._trimmed):
                self._trimmed(None)
        is_useful = member.config.max_wals and 0 < storage.releasing_index <= member.applied_index
        self._is_wanted_for_space = bool(is_useful) and not self._is_snapshotting
        # If the indexes differ, a save is in progress, and `maybe_snapshot` is called when it ends.
        if member.node.applied == member.applied_index:
            self.maybe_snapshot()

    def _trimmed(self, error: Exception | None) -> None:
        self._is_trimming = False
        if error is not None:
            self._member.fail("failed to remove a file of the write-ahead log", error)
        else:
            self._member.log.info("removed old WAL segments because disk space is low")

    def _snapshot(self) -> None:
        """Flush the backend, then write a Raft snapshot of the flushed state and truncate the log."""
        self._is_snapshotting = True
        self._is_wanted_for_space = False
        state = self._member.state
        snapshot = replace(self._register_snapshot(), data=state.extension.snapshot_data())
        encoded = Snapshot.FromString(raft_codec.encode_snapshot(snapshot))
        state.backend.flush(lambda error: self._flushed(encoded, error))

    def _register_snapshot(self) -> RaftSnapshot:
        """Give Raft a snapshot of the applied state, so that it can compact its log. Nothing is saved.

        The snapshot has no data, because a large v2 store is slow to dump. `SnapshotSender` adds the data
        when a follower needs it.
        """
        member = self._member
        node = self._member.node
        return node.create_snapshot(member.applied_index, node.conf_state)

    def _flushed(self, snapshot: Snapshot, error: BackendError | None) -> None:
        self._member.wakeup.wake()  # writes may have waited for the flush
        if error is None:
            self._write_snapshot(snapshot)
        else:  # a received snapshot has replaced the backend, or the member will stop
            self._is_snapshotting = False

    def _write_snapshot(self, snapshot: Snapshot) -> None:
        member = self._member
        index = snapshot.metadata.index
        is_skipped = False

        def skipped() -> None:
            nonlocal is_skipped
            is_skipped = True

        def written(error: Exception | None) -> None:
            self._is_snapshotting = False
            if error is not None:
                member.fail("failed to save a snapshot", error)
            elif is_skipped:
                member.log.warn("skipped a snapshot because the volume is full", **{"snapshot-index": index})
            else:
                member.log.info("saved snapshot", **{"snapshot-index": index})

        if self._disk.submit(self._storage.snapshot_job(snapshot, skipped), written):
            written(None)
        self._compact_log(index)
        # A start loads all entries after the snapshot, so a small log must not make snapshots rarer.
        bytes_min = 0 if self._evicts_by_size else LOG_BYTES_MAX
        self._snapshot_at_bytes = max(bytes_min, member.node.log_bytes + LOG_BYTES_MAX // 2)

    def _compact_log(self, covered: int) -> None:
        """Drop the in-memory entries covered by the snapshot at `covered`, except the most recent ones.

        The recent entries are kept so that slightly lagging followers do not need the whole database.
        """
        member = self._member
        node = self._member.node
        has_wal = self._keeps_wal and member.clock() >= self._trimmed_until
        bytes_max = LOG_BYTES_MAX_FOR_FOLLOWERS if has_wal else LOG_BYTES_MAX_WITHOUT_WAL
        is_too_large = node.log_bytes > bytes_max
        end = covered - member.config.snapshot_catchup_entries
        if node.log_bytes > LOG_BYTES_MAX:
            by_size = min(covered, node.find_compaction_index(LOG_BYTES_MAX // 2))
            end = max(end, by_size if is_too_large else min(by_size, self._replicated_index()))
        if end >= node.first_index and (is_too_large or not self._transfers.needs_log(member.clock())):
            self._compact(end)

    def _compact(self, end: int) -> None:
        self._before_compaction()
        self._member.node.compact(end)

    def _replicated_index(self) -> int:
        """Return the index of the last entry that all connected followers have."""
        member = self._member
        status = member.node.status()
        now = member.clock()
        # Raft clears `is_active` at each election timeout, until the follower's next response.
        since = now - member.config.election_timeout_ms / 1000
        self._active_at = {
            member_id: now if follower.is_active else self._active_at.get(member_id, now)
            for member_id, follower in status.progress_by_id.items()
            if follower.state is ProgressState.REPLICATE
        }
        connected = (member_id for member_id, active_at in self._active_at.items() if active_at >= since)
        return min(
            (status.progress_by_id[follower_id].match for follower_id in connected), default=status.applied
        )
