"""The sums for one request of `etcdpyctl top`, in tables of a fixed size.

Updating five tables would slow each request down. So a request updates only its *flow*: the row for its user,
connection, method and prefix together. The flows are added to the tables when there are too many of them.

A full table drops its lighter half. A new row could then be dropped again and again before it has caught up
with the older ones. As in the Space-Saving algorithm, it therefore starts with a credit: the greatest load
that has been dropped. The credit decides only what stays, so no reported sum is ever too high.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, cast

from etcdpy.proto.load import EVENT_LOAD, REQUEST_LOAD, WATCHER_LOAD

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.request_keys import Prefixes

# Adding this many flows to the tables takes about a millisecond.
FLOWS_MAX: Final = 1024
ROWS_MAX: Final = 1024

# A user, an address with its port, the path of a method, and a prefix.
Names = tuple[str, str, str, bytes]


class Sums:
    """The counters of one row. See `TopRow` in top.proto.

    Attributes:
        batch: for a flow, the `Tables.batch` to which it belongs.
    """

    __slots__ = (
        "batch",
        "credit",
        "events",
        "failures",
        "received_bytes",
        "requests",
        "sent_bytes",
        "watchers",
    )

    def __init__(self, credit: int = 0, batch: object = None) -> None:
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
        self.rows: dict[object, Sums] = {}
        self._credit = 0

    def add(self, name: object, flow: Sums) -> None:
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
        self.total = Sums()
        self.by_user = Table()
        self.by_address = Table()
        self.by_method = Table()
        self.by_prefix = Table()
        self.by_connection = Table()
        self.batch = object()
        self._flows: dict[object, Sums] = {}

    def flow(self, user: str, peer: str, path: str, prefix: bytes) -> Sums:
        """Return the flow with these names. Update it before the next call of this method."""
        names: object = (user, peer, path, prefix)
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
            user, peer, path, prefix = cast("Names", names)
            self.total.add(flow)
            self.by_user.add(user, flow)
            self.by_address.add(peer.rpartition(":")[0].strip("[]") or peer, flow)
            self.by_method.add(path, flow)
            self.by_prefix.add(prefix, flow)
            self.by_connection.add(names, flow)
        self._flows = {}
        self.batch = object()
