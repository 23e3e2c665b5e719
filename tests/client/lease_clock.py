"""A clock for leases that tests can move forward."""

import time


class LeaseClock:
    """Runs like the real clock and jumps on request, as the real one does for a paused process."""

    def __init__(self) -> None:
        self._offset = 0.0

    def __call__(self) -> float:
        return time.monotonic() + self._offset

    def advance(self, seconds: float) -> None:
        self._offset += seconds

    def advance_to_renewal(self, lease):
        """Jump to the next renewal. Return a condition that is true once the server has confirmed it."""
        state = lease._handle.lease
        self.advance(lease.ttl / 3 + 1)
        confirmed = self() + lease.ttl * 5 / 6
        return lambda: state.deadline > confirmed
