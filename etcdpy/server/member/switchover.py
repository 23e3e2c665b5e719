"""Recognizes an unfinished switchover, for doctor. The member list does not show which voters are new."""


class SwitchoverTracker:
    """Watches for as many promotions as there were voters, with no member added or removed in between."""

    def __init__(self) -> None:
        self.wanted: set[int] = set()  # the voters that the switchover should leave; empty if there is none
        self._old: set[int] = set()
        self._promoted: set[int] = set()
        self._members: set[int] = set()  # at the last promotion
        self._learners: set[int] = set()

    def observe(self, voters: set[int], learners: set[int]) -> None:
        """Call this at the start, and after each change of Raft's configuration."""
        if self._learners & voters:
            if self._members != voters | learners:
                self._old = voters - self._learners
            self._promoted = voters - self._old
            self._members = voters | learners
        self._learners = learners
        is_even = len(voters) % 2 == 0
        is_promoting = is_even and (len(self._promoted) < len(self._old) or len(voters) == 2)
        new = self._promoted | learners if is_promoting else self._promoted
        # An odd number of voters may be intended, unless one has already become a replica.
        is_open = len(new) == len(self._old) and (is_even or learners) and voters <= self._old | new
        wanted = new if self._promoted <= voters else self._old  # calling it off removes the promoted ones
        self.wanted = wanted if is_open and voters - wanted and wanted <= voters | learners else set()
