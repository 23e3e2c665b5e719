"""Operation counters of the v2 store, for `/v2/stats/store`.

They match etcd's, including its quirks: a failed compare-and-delete and most attempts to modify the root
count as successes. Each member has its own counters.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from etcdpy.api.v2.store.errors import V2Error

_OPERATIONS = ("gets", "sets", "delete", "update", "create", "compareAndSwap", "compareAndDelete")


class Stats:
    """Counters since the member started. The names and the order of `counts` match the JSON response."""

    def __init__(self) -> None:
        self.counts = {name + outcome: 0 for name in _OPERATIONS for outcome in ("Success", "Fail")}
        self.counts["expireCount"] = 0

    def count_success(self, operation: str) -> None:
        self.counts[operation + "Success"] += 1

    @contextmanager
    def counting(self, operation: str) -> Iterator[None]:
        """Count an operation: as a failure if the block raises V2Error, and as a success if it completes."""
        try:
            yield
        except V2Error:
            self.counts[operation + "Fail"] += 1
            raise
        self.count_success(operation)

    def fields(self, watchers: int) -> dict[str, object]:
        """Return the fields of the JSON object."""
        return {**self.counts, "watchers": watchers}
