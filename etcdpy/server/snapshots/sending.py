"""Opens snapshots for clients and followers, and aborts snapshots that block a compaction for too long."""

import math
from collections.abc import Callable
from dataclasses import dataclass

from etcdpy.server.interfaces.errors import Stopped, TooManyRequests
from etcdpy.server.repair.damage_guard import DamageGuard
from etcdpy.server.snapshots.contents import describe
from etcdpy.server.snapshots.paused_compaction import IDLE_S_MAX, PausedCompaction
from etcdpy.server.snapshots.stream import CopiedRows, OpenSnapshot, SnapshotAborted, SnapshotReader
from etcdpy.storage.backend import READ_ERRORS, BackendError
from etcdpy.storage.bolt.errors import KeyTooLong
lazy from etcdpy.raft.messages import Snapshot
lazy from etcdpy.server.apply.steps import Steps
lazy from etcdpy.server.interfaces.platform import Timer, Worker
lazy from etcdpy.server.member.member import Member

type Done = Callable[[SnapshotReader | None, Exception | None], None]

# Limits on concurrent client snapshots: their number, and the total memory for their copies of the small
# buckets. A million leases take 40 MB.
SNAPSHOTS_MAX = 16
COPIED_BYTES_MAX = 64 << 20
CHECK_INTERVAL_S = 0.05
# How long the log is retained after sending a snapshot, because the follower needs the subsequent entries.
LOG_KEPT_AFTER_SNAPSHOT_S = 30.0


@dataclass(slots=True)
class SnapshotTransfers:
    """How many snapshots are being sent to followers, and when the last one was delivered."""

    running: int = 0
    sent_at: float = -math.inf

    def needs_log(self, now: float) -> bool:
        """Return whether a follower is receiving a snapshot, or has just finished and needs the log."""
        return self.running > 0 or now - self.sent_at < LOG_KEPT_AFTER_SNAPSHOT_S


class _Preparation:
    """A snapshot that is still being prepared, and the callbacks waiting for it."""

    def __init__(self, snapshot: OpenSnapshot, callers: list[Done]) -> None:
        self.snapshot = snapshot
        self.callers = callers
        self.started_at = snapshot.read_at
        self.described = CopiedRows()
        self.steps: Steps[None] | None = None


class SnapshotSender:
    """Prepares a member's snapshots one at a time, and monitors them until they have been read.

    All requests that arrive before a snapshot starts share that snapshot. Followers get separate snapshots.
    Their requests are never rejected: the cluster needs those snapshots, and there is at most one per member.
    """

    def __init__(
        self, member: Member, timer: Timer, worker: Worker, writable_bytes: Callable[[], int | None]
    ) -> None:
        self._member = member
        self._guard = DamageGuard(member)
        self._writable_bytes = writable_bytes
        self._timer = timer
        self._worker = worker
        self._clients: list[Done] = []
        self._followers: list[Done] = []
        self._preparation: _Preparation | None = None
        self._open: list[OpenSnapshot] = []
        self._paused: PausedCompaction | None = None
        self._is_checking = False
        self._needs_extension = False  # whether a waiting client needs the extension's data
        self._job = member.scheduler.job("snapshots", self._step, self._backlog)

    def open(self, done: Done, *, is_for_follower: bool = False, needs_extension: bool = False) -> None:
        """Open a snapshot that includes everything applied so far. `done` is called on the event loop.

        The snapshot's `head` includes the extension's data only for a follower or with `needs_extension`.
        """
        self._needs_extension |= needs_extension
        (self._followers if is_for_follower else self._clients).append(done)
        self._begin_next()
        self._check_later()

    def state_replaced(self) -> None:
        """Abort all snapshots. Called before a snapshot from the leader replaces the backend."""
        self._paused = None
        for snapshot in self._still_open():
            self._abort(snapshot, "a snapshot from the leader has replaced the database")

    def _backlog(self) -> int:
        preparing = 0 if self._preparation is None else len(self._preparation.callers)
        return len(self._clients) + len(self._followers) + preparing

    def _still_open(self) -> list[OpenSnapshot]:
        self._open = [snapshot for snapshot in self._open if snapshot.is_open]
        return self._open

    # Preparation.

    def _begin_next(self) -> None:
        """Start a snapshot for the waiting followers, or for the clients if no follower is waiting."""
        if self._preparation is not None or not (self._followers or self._clients) or self._compacts_first():
            return
        is_for_followers = bool(self._followers)
        has_extension = False
        if is_for_followers:
            callers, self._followers = self._followers, []
        else:
            callers, self._clients = self._clients, []
            has_extension, self._needs_extension = self._needs_extension, False
            if not self._may_open_another():
                _fail(callers, TooManyRequests())
                return
        snapshot = OpenSnapshot(
            self._member.state.store,
            self._member.clock,
            self._guard,
            is_for_followers=is_for_followers,
            has_extension=has_extension,
        )
        self._open.append(snapshot)
        preparation = _Preparation(snapshot, callers)
        self._preparation = preparation

        def flushed(error: BackendError | None) -> None:
            if error is not None:
                self._end(preparation, error)
            elif preparation is self._preparation:
                preparation.steps = snapshot.prepare(preparation.described)
                self._job.wake()

        self._member.state.backend.flush_unless_full(flushed)

    def _compacts_first(self) -> bool:
        """Return whether the next snapshot must wait for a compaction."""
        member = self._member
        if self._paused is not None and self._paused.is_over(member.clock()):
            self._paused = None  # do not wait for later compactions, or snapshots could starve
            return False
        if self._paused is None and member.state.store.compactor.is_pending:
            self._paused = PausedCompaction(member.state, self._writable_bytes, member.clock())
        return self._paused is not None and self._paused.goes_first(is_for_followers=bool(self._followers))

    def _may_open_another(self) -> bool:
        """Return whether another client snapshot may be opened. Abort idle snapshots to make room."""
        kept = [snapshot for snapshot in self._still_open() if not snapshot.is_for_followers]
        kept.sort(key=lambda snapshot: snapshot.read_at, reverse=True)
        while (
            len(kept) >= SNAPSHOTS_MAX or sum(snapshot.copied_bytes for snapshot in kept) >= COPIED_BYTES_MAX
        ):
            if self._member.clock() - kept[-1].read_at < IDLE_S_MAX:
                return False
            self._abort(kept.pop(), f"it was not read for {IDLE_S_MAX:g} s, and another one is requested")
        return True

    def _step(self) -> bool:
        preparation = self._preparation
        if preparation is None or preparation.steps is None:
            return False
        snapshot = preparation.snapshot
        snapshot.note_progress()
        try:
            for _ in preparation.steps:
                return True
        except (KeyTooLong, OSError) as error:  # a user or role name may be too long for bbolt
            self._abort(snapshot, str(error))
            return False
        except READ_ERRORS as error:
            self._end(preparation, SnapshotAborted("the database is damaged", self._guard.explain(error)))
            return False
        preparation.steps = None
        if not snapshot.has_extension:
            self._end(preparation, None)
            return False

        def described(found: tuple[Snapshot, str] | None, error: Exception | None) -> None:
            if found is not None:
                snapshot.head = found[0]
                snapshot.note_progress()
            self._end(preparation, error)

        # Use a worker thread: the extension's data may be large, and is decoded and encoded in one piece.
        extension = type(self._member.state.extension)
        self._worker.run(lambda: describe(preparation.described, extension), described)
        return False

    def _end(self, preparation: _Preparation, error: Exception | None) -> None:
        """Finish a preparation and invoke its callbacks. Do nothing if it was already aborted."""
        if preparation is not self._preparation:
            return
        self._preparation = None
        member = self._member
        snapshot = preparation.snapshot
        self._timer.call_later(0, self._begin_next)
        if error is not None:
            if preparation.steps is not None:
                preparation.steps.close()
            snapshot.close()
            _fail(preparation.callers, error)
            return
        member.state.backend.metrics.snapshots_s.observe(member.clock() - preparation.started_at)
        # Create all readers first, because the snapshot closes when its last reader closes.
        readers = [SnapshotReader(snapshot) for _ in preparation.callers]
        for done, reader in zip(preparation.callers, readers, strict=True):
            done(reader, None)

    # Open snapshots.

    def _check_later(self) -> None:
        if not self._is_checking and (self._still_open() or self._backlog() or self._paused):
            self._is_checking = True
            self._timer.call_later(CHECK_INTERVAL_S, self._check)

    def _check(self) -> None:
        """Start a snapshot that has waited for a compaction. Abort snapshots that starve a compaction."""
        self._is_checking = False
        member = self._member
        if member.is_stopped:
            waiting = self._clients + self._followers
            self._clients = []
            self._followers = []
            _fail(waiting, Stopped())
            if self._preparation is not None:
                self._end(self._preparation, Stopped())
            return
        now = member.clock()
        self._begin_next()
        if self._paused is not None and self._paused.is_over(now):
            self._paused = None
        if self._still_open() and member.state.store.compactor.is_pending:
            paused = self._paused or PausedCompaction(member.state, self._writable_bytes, member.clock())
            self._paused = paused
            for snapshot in self._open:
                reason = paused.reason_to_abort(snapshot, now)
                if reason is not None:
                    self._abort(snapshot, reason)
        self._check_later()

    def _abort(self, snapshot: OpenSnapshot, reason: str) -> None:
        receiver = "follower" if snapshot.is_for_followers else "client"
        self._member.log.warn("aborted a snapshot", receiver=receiver, reason=reason)
        error = SnapshotAborted(reason)
        snapshot.close(error)
        if self._preparation is not None and self._preparation.snapshot is snapshot:
            self._end(self._preparation, error)


def _fail(callers: list[Done], error: Exception) -> None:
    for done in callers:
        done(None, error)
