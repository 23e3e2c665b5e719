"""`--compact-on-quota`: compacts the oldest history before the quota is reached.

A compaction at revision R removes the records that were replaced at or before R. The links bucket is ordered
by revision, so scanning it shows how much a compaction at each revision would free. The search therefore
reads only the history, not the current values.
"""

from bisect import bisect_left
from collections import deque
from operator import itemgetter

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.sizes import human_bytes
from etcdpy.server.apply.alarms import NOSPACE
from etcdpy.server.interfaces.space_report import has_room
from etcdpy.server.space.actions import Action, Actions
from etcdpy.state.mvcc.records import REVISION_BYTES, TOMBSTONE_MARK, encode_main, main_of
from etcdpy.storage.backend import READ_ERRORS, BackendError, Bucket
from etcdpy.storage.backend.budget import StepBudget
from etcdpy.storage.backend.reader import AFTER
from etcdpy.storage.backend.tally import record_bytes
lazy from etcdpy.server.interfaces.proposals import Result
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.state.mvcc import Store

# Fractions of the quota at which a compaction starts. The leader compacts if the data will reach
# `START_SHARE` within `AHEAD_S`. Followers use a higher threshold, as a fallback: the leader may be a Go
# member, may not have the flag set, or may have a larger quota.
START_SHARE = 0.8
FOLLOWER_START_SHARE = 0.85
# Target size after a compaction, as a fraction of the quota. Half of the history is still kept for watchers.
TARGET_SHARE = 0.6
# More than half of the history is compacted if that is needed to stay below `SAFE_SHARE` of the quota, or to
# get below `RESUME_SHARE` while writes are rejected.
SAFE_SHARE = 0.93
RESUME_SHARE = 0.85
# A compaction must free at least this fraction of the quota, unless writes are being rejected.
GAIN_SHARE_MIN = 0.02
AHEAD_S = 1.0
# After a fruitless search, pause for `PAUSE_RATIO` times as long as it took, and at least `PAUSE_S_MIN`.
PAUSE_RATIO = 10
PAUSE_S_MIN = 0.5
# Maximum bytes read per search step.
STEP_BYTES = 4 << 20
# Approximate number of candidate revisions that the search records.
MARKS = 1024


class HistorySearch:
    """Computes, in steps, how many bytes a compaction at each revision of a store would free.

    Attributes:
        freed_bytes: the total so far. The search stops early when this reaches `enough_bytes`.
        last_revision: the last revision to search.
    """

    def __init__(self, store: Store, enough_bytes: int) -> None:
        self.store = store
        self.compact_revision = store.compact_revision
        self.freed_bytes = 0
        self._enough_bytes = enough_bytes
        self._position = encode_main(max(store.compact_revision, 0) + 1)
        self.last_revision = store.revision
        # (revision, minimum number of bytes that a compaction at this revision frees)
        self._marks: list[tuple[int, int]] = []
        self._revision = 0

    def is_for(self, store: Store) -> bool:
        """Return False if a received snapshot or a compaction has made the search obsolete."""
        return self.store is store and self.compact_revision == store.compact_revision

    def extend(self) -> None:
        """Extend a finished search to the revisions written since it started."""
        self._position = encode_main(self.last_revision + 1)
        self.last_revision = self.store.revision

    def step(self, rows_max: int) -> bool:
        """Read a page of links and their records. Return whether there are more."""
        backend = self.store.backend
        budget = StepBudget(bytes_max=STEP_BYTES)
        rows, next_start = backend.page(
            Bucket.LINKS, self._position, encode_main(self.last_revision + 1), rows_max
        )
        for revision, replaced in rows:
            self._revision = main_of(revision)
            freed_before = self.freed_bytes
            self._count(replaced[:REVISION_BYTES])
            if self._count(revision + TOMBSTONE_MARK):  # a tombstone is only removed by a later compaction
                self._revision = min(self._revision + 1, self.last_revision)
            marked_bytes = self._marks[-1][1] if self._marks else 0
            if self.freed_bytes - marked_bytes > self._enough_bytes // MARKS:
                self._marks.append((self._revision, self.freed_bytes))
            if budget.spend(1, self.freed_bytes - freed_before):
                next_start = revision + AFTER
                break
        self._position = next_start or b""
        return next_start is not None and self.freed_bytes < self._enough_bytes

    def revision_for(self, wanted_bytes: int) -> int:
        """Return the oldest revision that frees `wanted_bytes`, or else the last revision searched."""
        place = bisect_left(self._marks, wanted_bytes, key=itemgetter(1))
        return self._marks[place][0] if place < len(self._marks) else self._revision

    def _count(self, record: bytes) -> bool:
        """Add a record's size to `freed_bytes`. Return whether the record exists."""
        value = self.store.backend.unchecked_record(record)  # only its size is used
        if value is not None:
            self.freed_bytes += record_bytes(len(record) + len(value))
        return value is not None


class QuotaCompaction:
    """Proposes the `--compact-on-quota` compactions of one member.

    Args:
        scale: multiplier for the pauses.
    """

    def __init__(self, member: Member, actions: Actions, scale: float) -> None:
        self._member = member
        self._actions = actions
        self._scale = scale
        self._sizes: deque[tuple[float, int]] = deque()  # (time, size) samples from the last `AHEAD_S`
        self._is_busy = False
        self._started_at = 0.0
        self._paused_until = 0.0
        self._fruitless = 0, False  # (revision, `_is_refusing()`) at the last search that found too little
        self._search: HistorySearch | None = None
        self._job = member.scheduler.job(
            "quota_compaction", self._step, lambda: int(self._search is not None)
        )

    def tick(self, now: float) -> None:
        state = self._member.state
        self._sizes.append((now, state.backend.live_bytes))
        while now - self._sizes[0][0] > AHEAD_S:
            self._sizes.popleft()
        if self._is_busy or now < self._paused_until or not self._is_due():
            return
        self._is_busy = True
        self._started_at = now
        compact_revision = state.store.compact_revision
        # Flush first: the size reflects the last compaction only after a flush.
        state.backend.flush(lambda error: self._begin(compact_revision, error))

    def _is_due(self) -> bool:
        member = self._member
        state = self._member.state
        live = state.backend.live_bytes
        quota = state.quota.limit_bytes
        if quota < 0 or not member.leader_id or state.store.compactor.is_pending:
            return False
        if (state.store.revision, self._is_refusing()) == self._fruitless:
            return False
        if not member.is_leader:
            return live >= FOLLOWER_START_SHARE * quota
        growth = max(live - min(size for _, size in self._sizes), 0)
        return live + growth >= START_SHARE * quota and live > (TARGET_SHARE + 2 * GAIN_SHARE_MIN) * quota

    def _is_refusing(self) -> bool:
        """Return whether NOSPACE is blocking writes and this member has too much data to clear the alarm."""
        state = self._member.state
        return state.alarms.is_active(NOSPACE) and not has_room(
            state.backend.live_bytes, state.quota.limit_bytes
        )

    def _begin(self, compact_revision: int, error: BackendError | None) -> None:
        state = self._member.state
        if error is None and state.store.compact_revision == compact_revision and self._is_due():
            self._search = HistorySearch(state.store, 2 * self._excess_bytes(TARGET_SHARE))
            self._job.wake()
        else:
            self._is_busy = False

    def _excess_bytes(self, share: float) -> int:
        state = self._member.state
        return int(state.backend.live_bytes - share * state.quota.limit_bytes)

    def _step(self) -> bool:
        search = self._search
        store = self._member.state.store
        assert search is not None, "no search is running"
        if not search.is_for(store):
            self._search = None
            self._is_busy = False
            return False
        try:
            if search.step(self._member.scheduler.rows_max):
                return True
        except READ_ERRORS as error:
            if not self._member.report_damage(error):
                raise
            self._pause()
        else:
            self._propose(search)
        self._search = None
        return False

    def _propose(self, search: HistorySearch) -> None:
        member = self._member
        state = self._member.state
        live = state.backend.live_bytes
        quota = state.quota.limit_bytes
        history = search.freed_bytes
        is_refusing = self._is_refusing()
        necessary = self._excess_bytes(RESUME_SHARE if is_refusing else SAFE_SHARE)
        wanted = min(self._excess_bytes(TARGET_SHARE), max(history // 2, necessary), history)
        if wanted <= (0 if is_refusing else GAIN_SHARE_MIN * quota):
            self._fruitless = search.last_revision, is_refusing
            self._pause()
            return
        revision = search.revision_for(wanted)

        def compacted(result: Result) -> None:
            if result.error is not None:
                self._pause()
                return
            self._is_busy = False
            reason = f"the data is at {live / quota:.0%} of the quota"
            self._actions.record(Action.COMPACT, reason, revision=revision, freed=human_bytes(wanted))

        member.propose_internal("compaction", pb.CompactionRequest(revision=revision), compacted)

    def _pause(self) -> None:
        now = self._member.clock()
        self._is_busy = False
        self._paused_until = now + max(PAUSE_RATIO * (now - self._started_at), PAUSE_S_MIN) * self._scale
