"""The member's timer: one tick per heartbeat interval.

Waking a process costs more than a tick does. A follower therefore *defers* each tick until the next message
arrives, and its own timer fires only if the leader's heartbeat is late. A tick stays due at its usual time,
and runs before any message that arrives after that time. Raft thus gets ticks and messages in the same order
as without the deferral. Above all, followers keep their own random phases: if they all counted from the same
heartbeat, their elections would start later and collide more often.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.foundation.periodic import Cancellable, PeriodicActions
    from etcdpy.server.interfaces.platform import MemberLoop

# How late a heartbeat may be before the follower's own timer fires, unless half an interval is less.
# A follower's `etcdpy_event_loop_delay_seconds` includes this time.
GRACE_S_MAX: Final = 0.05


class Ticker:
    """Calls `tick` once per interval, from a timer or when a message arrives.

    Args:
        tick: called with the delay of the event loop, in seconds. Returns whether ticks should continue.

    Attributes:
        is_deferring: whether ticks wait for messages. The caller must then call `catch_up` before each one.
        riders: other periodic work, which runs with a tick to save a wake-up of its own.
    """

    def __init__(
        self, loop: MemberLoop, clock: Callable[[], float], interval_s: float, tick: Callable[[float], bool]
    ) -> None:
        self._loop = loop
        self._clock = clock
        self._interval_s = interval_s
        self._grace_s = min(interval_s / 2, GRACE_S_MAX)
        self._tick = tick
        self._timer: Cancellable | None = None  # None before the start and after the last tick
        self._due_at = 0.0  # when the next tick is due
        self._expected_at = 0.0  # when it should run: at `_due_at`, or with the next heartbeat
        self._fires_at = 0.0
        """When `_timer` fires. While ticks are deferred, that is a grace period after `_expected_at`."""
        self.is_deferring = False
        self.riders: list[PeriodicActions] = []

    def start(self) -> None:
        """Run the first tick now."""
        now = self._clock()
        self._due_at = now
        self._expected_at = now
        self._fires_at = now
        self._on_timer()

    def catch_up(self) -> None:
        """Run the deferred ticks that are due."""
        now = self._clock()
        if now >= self._due_at:
            self._run_due(now)

    def defer(self) -> None:
        """Let the next tick wait for the next heartbeat. Call this when the leader's heartbeat arrives."""
        now = self._clock()
        if self.is_deferring and self._fires_at >= now + self._interval_s:
            # The timer is late enough already. Each linearizable read causes a heartbeat, and setting a new
            # timer for each would be costly.
            return
        if self._timer is not None and now < self._due_at:
            self.is_deferring = True
            self._expected_at = now + self._interval_s
            self._set_timer(self._expected_at + self._grace_s, now)

    def resume(self) -> None:
        """Stop deferring, because the leader or this member's role has changed."""
        if self.is_deferring:
            now = self._clock()
            self.is_deferring = False
            self._expected_at = max(self._due_at, now)
            self._set_timer(self._expected_at, now)

    def _set_timer(self, when: float, now: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._fires_at = when
        self._timer = self._loop.event_loop.call_later(when - now, self._loop.run, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self.is_deferring = False
        # A timer can fire a little early, because the event loop rounds to milliseconds. By the clock, the
        # tick would then not be due yet.
        if self._run_due(max(self._clock(), self._fires_at)):
            self._expected_at = self._due_at
            self._set_timer(self._due_at, self._clock())

    def _run_due(self, now: float) -> bool:
        """Run the ticks that are due, which are at most two. Return whether ticks continue."""
        half_s = self._interval_s / 2
        while self._due_at <= now:
            self._due_at += self._interval_s
            if not self._tick(now - self._expected_at):
                self.is_deferring = False
                return False
            self._expected_at = max(self._expected_at, now)  # count each delay once
            # After a pause of the process, many ticks are overdue, and the messages of that time are still
            # unread. Replaying the ticks would depose the leader, so they are dropped. Even the next tick
            # could revoke leases whose renewals are unread, so it waits at least half an interval.
            ended_at = self._clock()
            if ended_at > self._fires_at + half_s:
                self._due_at = max(self._due_at, ended_at + half_s)
        for rider in self.riders:
            if now >= rider.ready_at:
                rider.run_early()
        return True
