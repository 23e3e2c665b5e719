"""Measures the pauses of a proxy, which has no ticks of Raft that would show them."""

from collections.abc import Callable
from math import inf
from time import monotonic
from typing import Final

from etcdpy.server.loop.pauses import Pauses
lazy from etcdpy.foundation.periodic import PeriodicActions

TICK_S: Final = 0.1


def watch_pauses(periodic: PeriodicActions) -> Callable[[], float]:
    """Start ticking. Return a function that gives the length of a pause that has just ended, or 0."""
    pauses = Pauses(monotonic, TICK_S, election_s=inf)
    periodic.every(TICK_S, lambda: pauses.tick(monotonic()))
    return pauses.recent_s
