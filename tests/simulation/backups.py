"""Continuous backup in a simulation: each member runs the archiver against an unreliable object store.

Requests to the store can fail, take effect despite a timeout, or hang. At the end of a run, every archived
entry must equal the committed entry, and replaying the archive must reproduce the cluster's state.
"""

import io
import random
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, cast

from etcdpy.api.v2.extension import V2Extension
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.archiver.archiver import Archiver
from etcdpy.operations.backup.archiver.entries import without_logins
from etcdpy.operations.backup.archiver.environment import ArchiverLimits, Environment
from etcdpy.operations.backup.catalog import Catalog, TimelineCatalog
from etcdpy.operations.backup.errors import BackupError, StoreError
from etcdpy.operations.backup.moments import Moment
from etcdpy.operations.backup.replay import replayed
from etcdpy.server.snapshots import database, describe
from etcdpy.state.mvcc.compaction import SCHEDULED
from etcdpy.state.mvcc.records import main_of
from etcdpy.storage import bolt
from etcdpy.storage.backend import Bucket, DamagedRecord
from etcdpy.storage.backend.volume import Volume
from etcdpy.storage.wal import EntryUnavailable
from tests.simulation.checkers import Violation
from tests.simulation.memory_store import MemoryStore

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.operations.backup.archiver.environment import BaseReader
    from etcdpy.raft.messages import Entry
    from etcdpy.server.member.state import State
    from etcdpy.storage.backend import Reader
    from tests.simulation.database import View
    from tests.simulation.machine import Process, World


INTERVAL_S = 0.3
RETENTION_S = 4.0
SMALL_LIMITS = ArchiverLimits(
    segment_bytes=2000, memory_bytes_max=5000, log_bytes_min=0, check_s=5.0, read_requests_max=4
)
HANGING_S_MAX = 5.0
# A volume with enough free space for all writes, but not for retaining extra WAL segments.
_SMALL_VOLUME = Volume(1, 2 << 30, 3 << 29)
# The buckets that a replay must reproduce exactly. Compactions are verified through the remaining keys.
_COMPARED = (Bucket.KEY, Bucket.AUTH, Bucket.AUTH_USERS, Bucket.AUTH_ROLES, Bucket.ALARM)


class _Snapshot(io.BytesIO):
    """`BaseReader` for a simulated database."""

    def __init__(self, view: View) -> None:
        super().__init__()
        self.head, version = describe(view, V2Extension)
        compact_revision = main_of(view.get(Bucket.META, SCHEDULED) or bytes(8))
        last = view.last(Bucket.KEY)
        self.revision = max(1, compact_revision, 0 if last is None else main_of(last[0]))
        self.size_bytes = bolt.write_file(
            self, database(cast("Reader", view), self.head.conf_state, version)
        ).size_bytes
        self.seek(0)


class SimBackups:
    """The archive of one simulation, and the archivers of its members.

    Attributes:
        store: fault-free access to the archive's files. Members use the views in `stores`, keyed by id.
        failing: the fraction of requests that fail without taking effect.
        arriving: the fraction of requests that take effect and then fail.
        hanging: the fraction of jobs that take several seconds.
        archivers: the archiver of each member's most recent process, by member id.
    """

    def __init__(self, world: World, seed: int) -> None:
        self._world = world
        self._rng = random.Random(seed)
        self.store = MemoryStore()
        self.stores: dict[int, MemoryStore] = {}
        self.archivers: dict[int, Archiver] = {}
        self.limits = ArchiverLimits()
        self.releases: dict[int, str] = {}
        self.failing = 0.0
        self.arriving = 0.0
        self.hanging = 0.0
        self._outages: tuple[float, ...] = ()  # possible fractions of members cut off from the store
        self._has_room = True
        world.on_start = self._attach

    def add_faults(self) -> None:
        rng = self._rng
        self.limits = SMALL_LIMITS
        self.failing, self.arriving, self.hanging = (rng.choice((0.0, 0.02, 0.1)) for _ in range(3))
        self._outages = rng.choice(((0.0, 0.0, 0.5, 1.0), (0.0, 0.8, 1.0)))
        self._has_room = rng.random() < 0.5
        self._change_outage(None)

    def heal(self) -> None:
        self.failing = 0.0
        self.arriving = 0.0
        self.hanging = 0.0
        self._outages = ()
        for store in self.stores.values():
            store.is_down = False

    @property
    def is_calm(self) -> bool:
        """Whether every member reports that it has nothing left to archive."""
        return all(not self.archivers[member_id].unarchived_age_s for member_id in self._world.machines)

    def check(self) -> None:
        """Check all files. Replay each timeline that is in use, and compare the result with the cluster."""
        events = self._world.events
        catalog = Catalog(Archive(self.store))
        for timeline in catalog.timelines:
            self.check_files(timeline)
            events["backup: gap"] += sum(base.gap is not None for base in timeline.bases)
        events["backup: second timeline"] += len(catalog.timelines) - 1
        states = {}
        for member_id, machine in self._world.machines.items():
            survey = self.archivers[member_id].survey
            if self.archivers[member_id].report.damage_ns:
                raise Violation(f"{machine.name} has reported damage in an intact archive")
            assert survey is not None, f"{machine.name} has no timeline"
            assert machine.process is not None, f"{machine.name} does not run"
            states[survey.timeline.id] = machine.process.member.state
        for timeline_id, state in states.items():
            if not restores(catalog.choose_timeline(timeline_id), state):
                raise Violation(f"the replay of {timeline_id} differs from the cluster")
            events["backup: restore"] += 1

    def check_files(self, timeline: TimelineCatalog) -> None:
        """Check a timeline's entries and timestamp markers against what the members applied."""
        committed = self._world.raft_checker.committed
        revision_at = self._world.store_checker.revision_at
        marks = [base.mark for base in timeline.bases]
        for first_index in timeline.segments:
            header, entries = timeline.archive.read_segment(timeline.id, first_index)
            marks += header.marks
            if entries != without_logins(cast("list[Entry]", committed[first_index : header.last_index + 1])):
                raise Violation(f"{header.name} does not have the committed entries")
        for mark in marks:
            if revision_at(mark.index) not in (None, mark.revision):
                raise Violation(f"the archive has {mark}, but the revision was {revision_at(mark.index)}")
        timeline.check_headers()
        if timeline.problems:
            raise Violation(f"the archive is damaged: {timeline.problems}")

    def _attach(self, process: Process) -> None:
        member_id = process.machine.id
        if member_id not in self.stores:
            store = MemoryStore(self.store.contents)
            self.stores[member_id] = store
            store.before = lambda *_: self._maybe_fail(self.failing)
            store.after = lambda *_: self._maybe_fail(self.arriving)
        if not self._has_room:
            process.machine.volumes = {"snap": _SMALL_VOLUME, "wal": _SMALL_VOLUME}
        environment = Environment(
            member=process.member,
            publishing=process.runtime.background.publishing,
            volumes=process.runtime.background.space.volumes,
            storage=process.runtime.storage,
            platform=process.platform,
            archive=Archive(self.stores[member_id]),
            worker=_Worker(process, self._delay_s),
            open_snapshot=partial(_open_snapshot, process),
            limits=self.limits,
            raises_bugs=True,
        )
        environment = replace(environment, release=self.releases.get(member_id, environment.release))
        archiver = Archiver(environment)
        process.runtime.background.observer = archiver
        self.archivers[member_id] = archiver

    def _maybe_fail(self, share: float) -> None:
        if share and self._rng.random() < share:
            raise StoreError("the request has timed out")

    def _delay_s(self) -> float:
        return self._rng.random() * (HANGING_S_MAX if self._rng.random() < self.hanging else 0.02)

    def _change_outage(self, _: object) -> None:
        """Make the store unreachable for none, some or all members, and schedule the next change."""
        if self._outages:
            share = self._rng.choice(self._outages)
            for store in self.stores.values():
                store.is_down = self._rng.random() < share
            self._world.clock.later(6 * self._rng.random(), self._change_outage)


def restores(timeline: TimelineCatalog, state: State) -> bool:
    """Return whether replaying a timeline to its end reproduces a member's state. Raises BackupError."""
    with replayed(timeline, Moment()) as replay:
        return _contents(replay.state) == _contents(state)


class _Worker:
    """A `Worker` that adds a random delay before each job and before its callback."""

    def __init__(self, process: Process, delay_s: Callable[[], float]) -> None:
        self._loop = process.platform.loop
        self._delay_s = delay_s

    def run[T](self, job: Callable[[], T], done: Callable[[T | None, Exception | None], None]) -> None:
        def run_job() -> None:
            try:
                ended = partial(done, job(), None)
            except (BackupError, EntryUnavailable) as error:
                ended = partial(done, None, error)
            self._loop.call_later(self._delay_s(), ended)

        self._loop.call_later(self._delay_s(), run_job)


def _open_snapshot(process: Process, done: Callable[[BaseReader | None, Exception | None], None]) -> None:
    backend = process.backend

    def flushed(error: Exception | None) -> None:
        try:
            snapshot = None if error else _Snapshot(backend.view())
        except DamagedRecord as damage:
            process.member.report_damage(damage)
            snapshot = None
            error = damage
        done(snapshot, error)

    backend.flush(flushed)


def _contents(state: State) -> list[object]:
    buckets = [dict(state.backend.items(bucket)) for bucket in _COMPARED]
    leases = [key for key, _ in state.backend.items(Bucket.LEASE)]
    return [state.store.revision, state.store.compact_revision, leases, *buckets]
