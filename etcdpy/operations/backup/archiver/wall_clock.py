"""Detects when the wall clock is set back, so that the archive can record which timestamps are unreliable."""

from etcdpy.operations.backup.archive import CLOCK_SKEW_NS_MAX, merge_periods
from etcdpy.operations.backup.format import Period
from etcdpy.server.runtime import NS_PER_S
lazy from etcdpy.server.interfaces.platform import Platform


class WallClock:
    """Compares the wall clock with the monotonic one.

    Attributes:
        uncertain_times: the periods in which the wall clock was wrong, before or after it was set back.
    """

    def __init__(self, platform: Platform) -> None:
        self._platform = platform
        self.uncertain_times: tuple[Period, ...] = ()
        self._unix_ns = platform.unix_ns()
        self._clock_ns = int(platform.boot_clock() * NS_PER_S)
        # Forward jumps, as (time, size). A clock that is ahead has been so since startup or one of these
        # jumps.
        self._started_ns = self._unix_ns
        self._jumps: list[tuple[int, int]] = []

    def tick(self) -> bool:
        """Return whether the clock was set back since the last call."""
        platform = self._platform
        before = platform.boot_clock()
        unix_ns = platform.unix_ns()
        clock_ns = int(platform.boot_clock() * NS_PER_S)
        if clock_ns - before * NS_PER_S > CLOCK_SKEW_NS_MAX / 4:
            return False  # the process was paused between the readings
        last_ns = self._unix_ns
        expected_ns = self._unix_ns + clock_ns - self._clock_ns
        self._unix_ns = unix_ns
        self._clock_ns = clock_ns
        if unix_ns - expected_ns > CLOCK_SKEW_NS_MAX:
            self._jumps.append((last_ns, unix_ns - expected_ns))
        if expected_ns - unix_ns <= CLOCK_SKEW_NS_MAX:
            return False
        first_ns = unix_ns
        error_ns = expected_ns - unix_ns
        while error_ns > CLOCK_SKEW_NS_MAX:
            since_ns, size_ns = self._jumps.pop() if self._jumps else (self._started_ns - error_ns, error_ns)
            first_ns = min(first_ns, since_ns)
            error_ns = error_ns - size_ns
        self.uncertain_times = merge_periods([*self.uncertain_times, Period(max(first_ns, 0), expected_ns)])
        return True
