"""The sums for one request of `etcdpyctl top`, in tables of a fixed size.

Updating five tables would slow each request down. So a request updates only its *flow*: the row for its user,
connection, method and prefix together. The flows are added to the tables when there are too many of them.

A full table drops its lighter half. A new row could then be dropped again and again before it has caught up
with the older ones. As in the Space-Saving algorithm, it therefore starts with a credit: the greatest load
that has been dropped. The credit decides only what stays, so no reported sum is ever too high.
"""

from typing import TYPE_CHECKING, Final, cast

from etcdpy.proto.load import TABLES

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.request_keys import Prefixes

# Adding this many flows to the tables takes about a millisecond.
FLOWS_MAX: Final = 1024
ROWS_MAX: Final = 1024
# Rough ratios of CPU time to that of one byte received or sent.
REQUEST_LOAD: Final = 4096
EVENT_LOAD: Final = 1024
# An idle watcher costs only memory. This keeps a client with thousands of them in the tables.
WATCHER_LOAD: Final = 16

# The values of the fields that name a row. Those of a flow are a user, an address with its port, the path of
# a method, and a prefix.
Names = tuple[str | bytes, ...]


class Sums:
    """The counters of one row. See `TopRow` in top.proto.

    Attributes:
        batch: for a flow, the `Tables.batch` to which it belongs.
    """

    def __init__(self, credit: int, batch: object = None) -> None:
        self.credit = credit
        self.batch = batch
        self.requests = 0
        self.failures = 0
        self.received_bytes = 0
        self.sent_bytes = 0
        self.watchers = 0
        self.events = 0

    @property
    def load(self) -> int:
        load = self.requests * REQUEST_LOAD + self.events * EVENT_LOAD + self.watchers * WATCHER_LOAD
        return load + self.received_bytes + self.sent_bytes

    def add(self, other: Sums) -> None:
        self.requests += other.requests
        self.failures += other.failures
        self.received_bytes += other.received_bytes
        self.sent_bytes += other.sent_bytes
        self.watchers += other.watchers
        self.events += other.events


class Table:
    """The heaviest rows, by their name."""

    def __init__(self) -> None:
        self.rows: dict[Names, Sums] = {}
        self._credit = 0

    def add(self, name: Names, flow: Sums) -> None:
        row = self.rows.get(name)
        if row is None:
            if len(self.rows) >= ROWS_MAX:
                self._drop_lighter_half()
            row = Sums(self._credit)
            self.rows[name] = row
        row.add(flow)

    def _drop_lighter_half(self) -> None:
        limit = sorted([row.credit + row.load for row in self.rows.values()])[ROWS_MAX // 2]
        self.rows = {name: row for name, row in self.rows.items() if row.credit + row.load > limit}
        self._credit = limit


class Tables:
    """All sums for one request of `top`. They are complete after `add_flows`.

    Attributes:
        batch: changes when the flows are added to the tables. A flow of another batch counts no longer.
    """

    def __init__(self, prefixes: Prefixes) -> None:
        self.prefixes = prefixes
        self.by_name = {name: Table() for name in TABLES}
        self.batch = object()
        self._flows: dict[Names, Sums] = {}

    def flow(self, user: str, peer: str, path: str, prefix: bytes) -> Sums:
        """Return the flow with these names. Update it before the next call of this method."""
        names: Names = (user, peer, path, prefix)
        flow = self._flows.get(names)
        if flow is None:
            if len(self._flows) >= FLOWS_MAX:
                self.add_flows()
            flow = Sums(0, self.batch)
            self._flows[names] = flow
        return flow

    def add_flows(self) -> None:
        """Add the flows to the tables, and start a new batch."""
        for names, flow in self._flows.items():
            user, peer, path, prefix = cast("tuple[str, str, str, bytes]", names)
            self.by_name["users"].add((user,), flow)
            self.by_name["addresses"].add((peer.rpartition(":")[0].strip("[]") or peer,), flow)
            self.by_name["methods"].add((path,), flow)
            self.by_name["prefixes"].add((prefix,), flow)
            self.by_name["connections"].add(names, flow)
        self._flows = {}
        self.batch = object()
