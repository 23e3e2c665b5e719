"""Simulated watch clients, which check that every change arrives exactly once and in order.

A client moves to another member when its member crashes, and sometimes at random. A watch that resumes from
the next revision must neither miss nor repeat an event, despite crashes, slow receivers and snapshots.
"""

from typing import TYPE_CHECKING

from etcdpy.proto.kv_pb2 import Event, KeyValue
from etcdpy.proto.rpc_pb2 import WatchResponse
from etcdpy.state.mvcc.records import REVISION_BYTES, TOMBSTONE_MARK
from tests.simulation.checkers import Violation
from tests.simulation.clients import count_at_replica

if TYPE_CHECKING:
    from etcdpy.state.mvcc.watch.events import EncodedEvents
    from etcdpy.state.mvcc.watch.watcher import Watcher
    from tests.simulation.machine import Process, World

FIRST_REVISION = 2
ALL_KEYS = b"\0"
MOVES = 0.1


class WatchClient:
    """A client that watches all keys. Implements `WatchSink`.

    Args:
        refusals: fraction of deliveries that the client rejects, simulating a full buffer.
        uses_newest: watch only at the newest member, and so stay at a learner through its promotion.
    """

    def __init__(self, world: World, refusals: float, *, uses_newest: bool = False) -> None:
        self._world = world
        self._clock = world.clock
        self._rng = world.rng
        self._stores = world.store_checker
        self._refusals = refusals
        self._uses_newest = uses_newest
        self._process: Process | None = None
        self._watcher: Watcher | None = None
        self._is_at_replica = False
        self.last_revision = FIRST_REVISION - 1
        """The last revision whose events have all arrived."""
        self._remaining_records: list[bytes] = []
        """Records of the next revision whose events have not arrived yet."""

    def check_member(self, _: object = None) -> None:
        """Move the watch to a random member if its member has crashed, and sometimes even if it has not."""
        process = self._process
        watcher = self._watcher
        if process is None or watcher is None or not process.alive:
            self._begin()
        elif self._wants_to_move(process) or process.machine.database.is_faulty:
            process.member.state.hub.cancel(watcher)
            self._begin()
        self._clock.later(0.1 + 0.5 * self._rng.random(), self.check_member)

    def _wants_to_move(self, process: Process) -> bool:
        if self._uses_newest:
            return process.machine is not next(reversed(self._world.machines.values()))
        return self._rng.random() < MOVES

    def _begin(self) -> None:
        machines = list(self._world.machines.values())
        machine = machines[-1] if self._uses_newest else self._rng.choice(machines)
        self._process = machine.process
        self._watcher = None
        self._is_at_replica = False
        if (
            self._process is not None
            and not self._process.api.guard.refusal
            and not self._is_at_faulty_member
        ):
            hub = self._process.member.state.hub
            self._watcher = hub.watch(ALL_KEYS, ALL_KEYS, self.last_revision + 1, watch_id=1, sink=self)

    @property
    def _is_at_faulty_member(self) -> bool:
        return self._process is not None and self._process.machine.database.is_faulty

    # The `WatchSink` interface.

    def deliver(self, watcher: Watcher, revision: int, events: EncodedEvents) -> bool:
        """Check each delivered event, or randomly reject the delivery to simulate backpressure."""
        if self._is_at_faulty_member or self._rng.random() < self._refusals:
            self._clock.later(0.2 * self._rng.random(), self._resume, self._process)
            return False
        for event in WatchResponse.FromString(events.data).events:
            self._check_event(event)
        if self._remaining_records:
            raise Violation(f"a watcher at {self.last_revision} got a part of the next revision")
        self._count_delivery()
        return True

    def _count_delivery(self) -> None:
        assert self._process is not None, "a watcher without a member got events"
        count_at_replica(self._process, "watch event")
        was_replica, self._is_at_replica = self._is_at_replica, self._process.member.is_read_replica
        if was_replica and not self._process.member.is_learner:
            self._world.events["replica: watch through its promotion"] += 1

    def _resume(self, process: Process | None) -> None:
        if process is not None and process.alive and process is self._process:
            process.member.state.hub.resume(self)

    def _check_event(self, event: Event) -> None:
        """Check that the event matches the next expected record in the store."""
        revision = event.kv.mod_revision
        if revision != self.last_revision + 1:
            raise Violation(f"a watcher at revision {self.last_revision} got an event of {revision}")
        if not self._remaining_records:
            self._remaining_records = list(self._stores.records_of[revision])
        record = self._remaining_records.pop(0)
        stored = KeyValue.FromString(self._stores.records[record])
        is_delete = record.endswith(TOMBSTONE_MARK) and len(record) > REVISION_BYTES
        newest_revision = (event.type == Event.DELETE, event.kv.key, event.kv.value)
        if newest_revision != (is_delete, stored.key, stored.value):
            raise Violation(f"a watcher got {event} at revision {revision}, which is {stored}")
        if not self._remaining_records:
            self.last_revision = revision

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        """Check that the compaction really overtook the watch, then continue from the compacted revision."""
        self._watcher = None
        if self._is_at_faulty_member:
            return
        if self.last_revision + 1 >= compact_revision:
            raise Violation(f"a watcher at {self.last_revision} got a compaction at {compact_revision}")
        self.last_revision = compact_revision - 1

    def unreadable(self, watcher: Watcher, error: Exception) -> None:
        """Continue from the same revision later, because the member's database is damaged."""
        self._watcher = None

    def progress(self, watcher: Watcher, revision: int) -> None:
        """Check that all events up to this revision have arrived."""
        if revision > self.last_revision and not self._is_at_faulty_member:
            raise Violation(f"a watcher at {self.last_revision} got a progress notification for {revision}")
