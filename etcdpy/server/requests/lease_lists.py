"""Lists all leases, or all keys of one lease, in steps (`server.apply.steps`).

Each list is a point-in-time view: the first step copies the references, and later steps sort and encode them.
"""

import heapq
from collections import deque
from collections.abc import Callable, Iterable
from itertools import islice, repeat
from typing import Any

from etcdpy.server.interfaces.errors import ServerError
from etcdpy.state.auth import AuthError
from etcdpy.storage.backend import READ_ERRORS
lazy from etcdpy.server.apply.steps import Steps
lazy from etcdpy.server.interfaces.scheduler import Scheduler
lazy from etcdpy.state.lease.lessor import Lease

type Listed = Callable[[Exception | None], None]

# Checking the permissions for a lease reads its keys from the database.
_ERRORS: tuple[type[Exception], ...] = (AuthError, ServerError, *READ_ERRORS)


def list_leases(leases: list[Lease], rows_max: int, add: Callable[[list[int]], None]) -> Steps[None]:
    """Pass lease IDs to `add` in batches, earliest deadline first."""
    pairs = ((lease.expires_at, lease.id) for lease in leases)
    return _sort(pairs, rows_max, lambda piece: add([lease_id for _, lease_id in piece]))


def list_keys(lease: Lease, rows_max: int, add: Callable[[list[bytes]], None]) -> Steps[None]:
    """Pass the keys currently attached to a lease to `add` in sorted batches."""
    return _sort(list(lease.keys), rows_max, add)


class Listings:
    """Runs listings. Long listings run one at a time, because each holds all its items in memory."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._long: deque[tuple[Steps[None], Listed]] = deque()

    def run(self, steps: Steps[None], done: Listed) -> None:
        """Start a listing. Call `done` with its error or None."""

        def first_step() -> None:
            if self._step(steps, done):
                self._long.append((steps, done))
                if len(self._long) == 1:
                    self._scheduler.add(self._next_step)

        self._scheduler.run(first_step)

    def _next_step(self) -> None:
        has_more = False
        try:
            has_more = self._step(*self._long[0])
        finally:
            if not has_more:
                self._long.popleft()
            if self._long:
                self._scheduler.add(self._next_step)

    def _step(self, steps: Steps[None], done: Listed) -> bool:
        rows = 0
        try:
            while rows < self._scheduler.rows_max:
                rows += next(steps)
        except StopIteration:
            done(None)
        except _ERRORS as error:
            done(error)
        else:
            return True
        return False


def _sort(items: Iterable[Any], rows_max: int, add: Callable[[list[Any]], None]) -> Steps[None]:
    """Sort the items in batches, then merge the batches, freeing items as the merge proceeds."""
    unsorted = iter(items)
    runs: list[Iterable[Any]] = []
    while run := sorted(islice(unsorted, rows_max), reverse=True):
        runs.append(map(list.pop, repeat(run, len(run))))
        yield len(run)
    merged = heapq.merge(*runs)
    while piece := list(islice(merged, rows_max)):
        add(piece)
        yield len(piece)
