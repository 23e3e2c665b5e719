"""Decides how long a compaction waits for the reads that still need its revisions."""

from collections import Counter, deque

lazy from etcdpy.server.member.member import Member
lazy from etcdpy.state.mvcc.compaction import HeldResponse

# How long reads may delay one compaction. Without this limit, a slow client would let the database grow.
HOLD_S_MAX = 60.0
# Above these fractions of the quota, a compaction waits only for responses, and only for those whose clients
# have read something within these seconds. A socket's buffer hides the progress on a slow link for seconds.
UNREAD_S_BY_QUOTA_SHARE = ((0.95, 2.0), (0.8, 10.0))
# If writes would reach the quota within `AHEAD_S`, a client must have read something within this time.
UNREAD_S_BEFORE_FULL = 0.3
AHEAD_S = 1.0
# Time is counted in intervals of this length, and at each tick while a compaction waits. An interval above
# `PAUSE_S` is a pause of this member, and counts as no more.
CHECK_S = 0.5
PAUSE_S = 1.0
LOGGED_CLIENTS_MAX = 3


class CompactionHolds:
    """Measures how long reads have delayed each compaction, and ends them when its time is up."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._checked_at = member.clock()
        # The total time that compactions have waited, and its value when each pending one was scheduled. A
        # compaction also waits while an earlier one does, so queued compactions do not add up their limits.
        self._held_s = 0.0
        self._scheduled: deque[tuple[int, float]] = deque()
        # For each response in progress: its `progress`, and for how long that has not changed.
        self._unread: dict[HeldResponse, tuple[object, float]] = {}
        # The time and the size of the data at each tick of the last `AHEAD_S`, while a compaction waits.
        self._sizes: deque[tuple[float, int]] = deque()

    def tick(self, now: float) -> None:
        """Count the time that compactions have waited and that responses have been unread."""
        member = self._member
        compactor = member.state.store.compactor
        if now < self._checked_at + CHECK_S and not compactor.is_pending:
            return
        passed_s = min(now - self._checked_at, max(PAUSE_S, 2 * member.config.heartbeat_interval_ms / 1000))
        self._checked_at = now
        while self._sizes and now - self._sizes[0][0] > AHEAD_S:
            self._sizes.popleft()
        if compactor.is_held:
            self._held_s += passed_s
            self._sizes.append((now, member.state.backend.live_bytes))
        before, self._unread = self._unread, {}
        for response in compactor.responses():
            progress = response.progress()
            if progress is not None:
                last, unread_s = before.get(response, (None, 0.0))
                self._unread[response] = progress, unread_s + passed_s if progress == last else 0.0

    def note_scheduled(self) -> None:
        """Start the time of the newest compaction, unless it has started."""
        compactor = self._member.state.store.compactor
        scheduled = self._scheduled
        while scheduled and scheduled[0][0] <= compactor.finished_revision:
            scheduled.popleft()
        if not scheduled or scheduled[-1][0] < compactor.revision:
            scheduled.append((compactor.revision, self._held_s))

    def must_wait(self) -> bool:
        """Return whether the next compaction waits for reads. End them if it cannot wait any longer."""
        compactor = self._member.state.store.compactor
        if not compactor.is_held:
            return False
        self.note_scheduled()
        held_s = self._held_s - self._scheduled[0][1]
        responses = compactor.responses(only_holding=True)
        if held_s >= HOLD_S_MAX:
            reason = "the response was not finished in time"
        elif self._needs_space(responses):
            reason = "the database is nearly full, and the client does not read"
        else:
            return True
        compactor.break_holds()
        ended = Counter(response.give_up() for response in responses)
        for (address, user, method), count in ended.most_common(LOGGED_CLIENTS_MAX):
            fields = {"remote-addr": address, "user": user, "method": method, "responses": count}
            totals = {"all-responses": len(responses), "held-seconds": round(held_s)}
            self._member.log.warn(
                "ended a response that delayed a compaction", reason=reason, **fields, **totals
            )
        return False

    def _needs_space(self, responses: list[HeldResponse]) -> bool:
        """Return whether the quota is nearly reached, and none of these responses is being read."""
        unread_s_max = self._unread_s_max()
        return unread_s_max is not None and all(
            self._unread_s(response) >= unread_s_max for response in responses
        )

    def _unread_s_max(self) -> float | None:
        """Return how long a response may be unread, or None while there is space."""
        state = self._member.state
        live = state.backend.live_bytes
        quota = state.quota.limit_bytes
        growth = live - self._sizes[0][1] if self._sizes else 0
        if growth > 0 and 0 < quota <= live + growth:
            return UNREAD_S_BEFORE_FULL
        return next(
            (seconds for share, seconds in UNREAD_S_BY_QUOTA_SHARE if 0 < share * quota <= live), None
        )

    def _unread_s(self, response: HeldResponse) -> float:
        last, unread_s = self._unread.get(response, (None, 0.0))
        return unread_s if response.progress() == last else 0.0
