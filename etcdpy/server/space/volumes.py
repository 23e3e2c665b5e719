"""Monitors the free space on the volumes that hold the database and the WAL.

A member with a full volume exits if the other members have a quorum without it, because a NOSPACE alarm would
block writes in a healthy cluster. If the quorum depends on the member, the member instead raises the alarm
before the volume is full, so that reads continue. All members then reject writes before proposing them,
because entries that fail at apply time would still fill that member's WAL.

Deletes and compactions continue during an alarm, but they need space too. A delete that is too large is
rejected, and a compaction takes smaller steps. `WaitingFlush` handles the case where the database still
cannot be written.

Before any of this happens, old WAL segments are removed. `HistoryLimit` reserves space for a defragmentation.
"""

import mmap
import sys
from collections.abc import Callable, Mapping
lazy from pathlib import Path

from etcdpy.proto.sizes import human_bytes
from etcdpy.server.apply.alarms import NOSPACE
from etcdpy.server.apply.quota import estimate_size
from etcdpy.server.interfaces.errors import NoRoomToDelete
from etcdpy.server.space.actions import Action, Actions
from etcdpy.server.space.delete_size import DeletingRequest, estimate_delete
from etcdpy.server.space.history_limit import COPY_SHARE, HistoryLimit, database_bytes_max
from etcdpy.server.space.own_alarm import AlarmCause, OwnAlarm
from etcdpy.server.space.thresholds import PEER_BYTES_MIN, PLENTY_BYTES, is_volume_low, reserve_bytes
from etcdpy.server.space.waiting_flush import WaitingFlush
from etcdpy.server.startup.bootstrap import layout
from etcdpy.storage.backend.volume import SPARE_BYTES, Volume
lazy from etcdpy.server.apply.quota import SizedRequest
lazy from etcdpy.server.disk.log_writer import RaftStorage
lazy from etcdpy.server.interfaces.peers import Peers
lazy from etcdpy.server.interfaces.space_report import SpaceReport
lazy from etcdpy.server.member.member import Member

DATA = "data"
WAL = "wal"
# Repeat the warning at this interval, and whenever the free space has halved.
WARNING_S = 600.0
# Fraction of the last WAL segment that is reserved for deletes and compactions during an alarm.
LOG_RESERVE_SHARE = 1 / 16
# A defragmentation must leave room for the next WAL segment once the current one is down to this fraction.
NEXT_SEGMENT_SHARE = 0.25
# A request grows the database file by at most this multiple of its size.
FILE_FACTOR = 2
PEERS_CHECK_S = 2.0
# This member counts as needed only after the quorum has depended on it for this long, because peers take a
# moment to connect after startup.
NEEDED_S_MIN = 2.0
# A delete may use this fraction of the free space, because compacting it later needs space too. Deletes of up
# to `DELETE_KEYS_MIN` keys are always allowed.
DELETE_SHARE = 0.5
DELETE_KEYS_MIN = 100
# Deletes are not estimated while free space is ample and exceeds this many bytes per key in the store.
AMPLE_KEY_BYTES = 1000
# Space needed to remove one record. LMDB copies up to two pages, and cannot reuse the old pages until several
# flushes later.
REMOVAL_BYTES = 8 * mmap.PAGESIZE
REMOVALS_MIN = 16
# The WAL is trimmed if fewer than this many segments would fit in addition to a copy of the database.
FREE_SEGMENTS_MIN = 2.5
# Minimum volume size, in WAL segments. It allows for two segments, a database that takes a quarter of the
# volume, and a copy of that database.
VOLUME_SEGMENTS_MIN = 4
# After an alarm, writes resume once the writable bytes reach this fraction of the volume.
RESUME_SHARE = 0.01
RESUME_BYTES_MIN = 2 << 20
RESUME_BYTES_MAX = 64 << 20


class VolumeMonitor:
    """Warns about low disk space, limits defragmentations, and blocks writes before a volume is full.

    Attributes:
        by_name: the volumes whose size is known.
        writable_bytes: how many request bytes still fit, or None if free space is ample.
        removals_max: how many records a compaction may remove between two flushes.
        needs_log_trimmed: whether the WAL should keep only the segments that are still needed.
    """

    def __init__(
        self,
        member: Member,
        storage: RaftStorage,
        peers: Peers,
        alarm: OwnAlarm,
        actions: Actions,
        volume_of: Callable[[Path], Volume | None],
    ) -> None:
        self._member = member
        self._storage = storage
        self._peers = peers
        self._alarm = alarm
        self._actions = actions
        self._volume_of = volume_of
        where = layout(member.config)
        self._directories = {DATA: where.snap_dir, WAL: where.wal_dir}
        self.by_name: dict[str, Volume] = {}
        self.writable_bytes: int | None = None
        self.removals_max = sys.maxsize
        self.needs_log_trimmed = False
        self._history_limit = HistoryLimit(member.scheduler, lambda: member.state.store)
        self._are_sizes_checked = False
        self._waiting_flush = WaitingFlush(member.log)
        self._warnings: dict[str, tuple[float, int]] = {}  # (time, free bytes) at each volume's last warning
        self._copy_gives_way = False  # whether a running defragmentation aborts before the volume fills
        self._needed_since: float | None = None
        self._is_needed = False
        self._peers_due_at: float | None = 0.0  # None while peer reports are being fetched
        # For each peer, the size that this member's database file will have when that peer runs out of space.
        self._peer_limits: dict[int, int] = {}

    def tick(self, now: float) -> None:
        member = self._member
        writable = self.measure()
        self._warn(now)
        if len(self.by_name) == len(self._directories):
            self._check_sizes(self.by_name[DATA], self.by_name[WAL])
        if writable is not None and writable > SPARE_BYTES:
            member.state.backend.keep_spare()
        has_other_alarm = any(member_id != member.member_id for _, member_id in member.state.alarms.active)
        if (
            (writable is not None or has_other_alarm)
            and self._peers_due_at is not None
            and now >= self._peers_due_at
        ):
            self._peers_due_at = None
            self._peers.calls.fetch_space(self._note_peers, needs_size=False)
        if writable is None or not self._is_needed_for_quorum():
            self._needed_since = None
        elif self._needed_since is None:
            self._needed_since = now
        self._is_needed = self._needed_since is not None and (
            member.node.is_alone or now - self._needed_since >= NEEDED_S_MIN
        )
        room = None if writable is None else self._room_for_changes()
        self.removals_max = sys.maxsize if room is None else max(room // REMOVAL_BYTES, REMOVALS_MIN)
        available = self.by_name[DATA].available_bytes if DATA in self.by_name else 0
        self._waiting_flush.tick(
            member.state.backend, now, available, is_needed=self._needed_since is not None
        )
        member.is_short_of_disk = self._is_needed or self._is_short_member_alarmed()
        if self._is_needed and writable is not None and writable < 0 and not self._copy_gives_way:
            self._raise_alarm()

    @property
    def has_room_to_resume(self) -> bool:
        """Whether the volumes have enough free space to resume writes without raising the alarm again."""
        size = self.by_name[DATA].size_bytes if DATA in self.by_name else 0
        margin = min(max(RESUME_SHARE * size, RESUME_BYTES_MIN), RESUME_BYTES_MAX)
        return self._history_limit.is_known and (self.writable_bytes is None or self.writable_bytes >= margin)

    @property
    def has_room_for_copy(self) -> bool:
        """Whether there is enough free space for a defragmentation now."""
        data = self.by_name.get(DATA)
        return data is not None and data.available_bytes > self._member.state.backend.defragmented_bytes

    def admit(self, request: SizedRequest) -> bool:
        """Return whether a new request fits on the disk. Propose the NOSPACE alarm if it does not."""
        size = estimate_size(request)
        writable = self.writable_bytes
        if not size:
            return True
        if self._is_short_member_alarmed():
            return False
        if not self._is_needed:
            return True
        if writable is not None and writable < size:
            writable = self.measure()  # earlier requests may have used less than estimated
        if writable is None:
            return True
        if writable < size and not self._copy_gives_way:
            self._raise_alarm()
            return False
        self.writable_bytes = writable - size
        return True

    def check_delete(self, request: DeletingRequest) -> None:
        """Raise NoRoomToDelete if a request would fill the volumes of members that the quorum needs."""
        state = self._member.state
        data = self.by_name.get(DATA)
        if data is None or (
            self.writable_bytes is None and state.store.counts.total * AMPLE_KEY_BYTES < data.available_bytes
        ):
            return
        keys, key_bytes = estimate_delete(state, request)
        if keys <= DELETE_KEYS_MIN:
            return
        self.measure()  # a flush may have ended since the last tick
        keys_max = int(DELETE_SHARE * self._room_for_changes()) // key_bytes
        if keys > keys_max and self._is_needed_for_quorum(keys * key_bytes):
            # Suggest batches of half the limit: each batch uses up free space, which lowers the limit.
            raise NoRoomToDelete(max(keys_max // 2, DELETE_KEYS_MIN))

    def _room_for_changes(self) -> int:
        """Return the free bytes in the database file and on its volume, after pending writes are flushed.

        The reserve counts as free.
        """
        backend = self._member.state.backend
        data = self.by_name.get(DATA)
        if data is None or backend.lack_of_room is not None:
            return 0
        return data.available_bytes + backend.size_bytes - backend.size_in_use_bytes - backend.growth_bytes

    def measure(self) -> int | None:
        """Measure the volumes, then set and return `writable_bytes` (negative if the reserve is in use).

        Also set how much space a defragmentation must leave free.
        """
        found = {name: self._volume_of(directory) for name, directory in self._directories.items()}
        self.by_name = {name: volume for name, volume in found.items() if volume is not None}
        data = found[DATA]
        wal = found[WAL]
        member = self._member
        backend = self._member.state.backend
        if backend.lack_of_room is not None:
            self.writable_bytes = -1
            self._copy_gives_way = False
            return -1
        if data is None or wal is None:
            self.writable_bytes = None
            return None
        reserve = reserve_bytes(data.size_bytes)
        is_shared = data.device == wal.device
        (left, segment) = self._storage.segment_room
        history_room = self._history_limit.room_bytes(data.size_bytes, segment if is_shared else 0)
        history_room = sys.maxsize if history_room is None else history_room
        if min(data.available_bytes, wal.available_bytes, history_room) > PLENTY_BYTES:
            backend.keep_free(PLENTY_BYTES // 2)
            self.writable_bytes = None
            return None
        # Count free pages toward the reserve, so that writes can continue after a compaction.
        compacted = backend.quota_bytes - backend.live_bytes
        reserve -= min(backend.size_bytes - backend.size_in_use_bytes, compacted, reserve // 2)
        pending = member.inbox.pending.size_bytes
        unwritten = backend.growth_bytes + FILE_FACTOR * pending
        room = data.available_bytes - reserve - unwritten
        # If the segment is full, the next one is being allocated and may already count as used space.
        log_room = (left if left > 0 else segment) - pending - int(LOG_RESERVE_SHARE * segment)
        if is_shared:
            writable = max(min(room // FILE_FACTOR, log_room), (room - segment) // (FILE_FACTOR + 1))
        else:
            log_room += wal.available_bytes // segment * segment
            writable = min(room // FILE_FACTOR, log_room)
        writable = min(writable, (history_room - unwritten) // FILE_FACTOR)
        if self._alarm.cause is AlarmCause.VOLUME:
            # During the alarm, a defragmentation may use the reserve. It flushes pending writes before it
            # starts, so it need not leave space for them either.
            backend.keep_free(0)
            self._copy_gives_way = False
        else:
            is_segment_due = is_shared and left < NEXT_SEGMENT_SHARE * segment
            backend.keep_free(unwritten + reserve + (segment if is_segment_due else 0))
            self._copy_gives_way = backend.is_defragmenting and (is_shared or log_room > 0)
        self.writable_bytes = writable
        return writable

    def _check_sizes(self, data: Volume, wal: Volume) -> None:
        """Set `needs_log_trimmed`. On the first call, also warn if a volume is too small."""
        member = self._member
        segment = self._storage.segment_room[1]
        is_shared = data.device == wal.device
        quota = member.state.quota.limit_bytes
        copy = min(member.state.backend.size_bytes, COPY_SHARE * data.size_bytes) if is_shared else 0
        self.needs_log_trimmed = wal.available_bytes - copy < FREE_SEGMENTS_MIN * segment
        if self._are_sizes_checked:
            return
        self._are_sizes_checked = True
        if wal.size_bytes < VOLUME_SEGMENTS_MIN * segment:
            member.log.warn(
                "volume is too small for the write-ahead log; writes may stop for good",
                path=str(self._directories[WAL]),
                size=human_bytes(wal.size_bytes),
                minimum_size=human_bytes(VOLUME_SEGMENTS_MIN * segment),
            )
        quota_max = database_bytes_max(data.size_bytes, segment if is_shared else 0)
        if quota > quota_max:
            member.log.warn(
                "quota does not fit on the volume; enlarge the volume or lower --quota-backend-bytes",
                path=str(self._directories[DATA]),
                size=human_bytes(data.size_bytes),
                quota_size_bytes=quota,
                largest_quota_bytes=max(quota_max, 0),
            )

    def _warn(self, now: float) -> None:
        quota = self._member.state.quota.limit_bytes
        segment = self._storage.segment_room[1]
        for name, volume in self.by_name.items():
            free = volume.available_bytes
            is_low = is_volume_low(volume.size_bytes, free, quota)
            if name == WAL and is_low and DATA in self.by_name and self.by_name[DATA].device == volume.device:
                continue  # already reported as the database volume
            if not is_low and (name != WAL or free >= segment):
                continue
            warned_at, warned_free = self._warnings.get(name, (now - WARNING_S, 0))
            if now >= warned_at + WARNING_S or free < warned_free // 2:
                self._warnings[name] = now, free
                self._member.log.warn(
                    "volume is running out of disk space",
                    path=str(self._directories[name]),
                    available=human_bytes(free),
                    available_bytes=free,
                    size_bytes=volume.size_bytes,
                )

    def _note_peers(self, reports: Mapping[int, SpaceReport | None]) -> None:
        self._peers_due_at = self._member.clock() + PEERS_CHECK_S
        size = self._member.state.backend.size_bytes
        self._peer_limits = {
            member_id: size + report.writable_bytes - PEER_BYTES_MIN
            for member_id, report in reports.items()
            if report is not None and report.writable_bytes is not None
        }

    def _is_short_member_alarmed(self) -> bool:
        """Return whether a member that has raised the alarm is too full to log even rejected entries.

        Its defragmentation may take the space of its next WAL segment.
        """
        member = self._member
        backend = self._member.state.backend
        active = self._member.state.alarms.active
        if not active:
            return False
        limits = dict(self._peer_limits)
        if self.writable_bytes is not None:
            limits[member.member_id] = backend.size_bytes + self.writable_bytes - PEER_BYTES_MIN
        needed = backend.size_bytes + backend.live_bytes + self._storage.segment_room[1]
        return any((NOSPACE, member_id) in active and limit < needed for member_id, limit in limits.items())

    def _is_needed_for_quorum(self, growth_bytes: int = 0) -> bool:
        """Return whether the other connected voters with free space cannot form a quorum on their own.

        Args:
            growth_bytes: the expected growth of every member's database file.
        """
        member = self._member
        active_since = self._peers.transport.active_since
        voters = member.node.conf_state.voters
        size = member.state.backend.size_bytes + growth_bytes
        others = sum(
            active_since(voter) is not None and size <= self._peer_limits.get(voter, size)
            for voter in voters
            if voter != member.member_id
        )
        return member.member_id in voters and others <= len(voters) // 2

    def _raise_alarm(self) -> None:
        if self._alarm.cause >= AlarmCause.VOLUME or self._alarm.is_raising or not self._member.leader_id:
            return
        self._actions.record(
            Action.RAISE_ALARM,
            "further writes would fill the volume of a member that the quorum needs",
            **{f"{name}_available_bytes": volume.available_bytes for name, volume in self.by_name.items()},
        )
        self._alarm.raise_for_volume()
