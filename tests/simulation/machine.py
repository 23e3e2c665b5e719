"""A simulated machine that runs a complete member, which can crash and restart at any time.

`server.runtime` and `peer.port` assemble the member as in production. Only the machine is simulated:
`SimLoop` is its event loop, `Host` is its network interface, and `Process` models its threads and disk
latency. `SimDisk` holds the files, and `Database` replaces the LMDB file for speed. A `Machine` survives
crashes; a `Process` lasts from one start to the next crash.
"""

import string
from collections import Counter, deque
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, cast

from etcdpy.api.peer.port import PeerPort
from etcdpy.api.v2.extension import V2Extension
from etcdpy.config.logs.logger import Logger
from etcdpy.raft import codec as raft_codec
from etcdpy.raft.messages import Entry, EntryType
from etcdpy.raft.raw_node import RawNode
from etcdpy.server.interfaces.errors import PermanentlyRemoved
from etcdpy.server.interfaces.platform import Limits, MemberLoop, Platform
from etcdpy.server.interfaces.scheduler import ROWS_MAX, Scheduler
from etcdpy.server.loop.raft_loop import RaftLoop
from etcdpy.server.member.member import Member
from etcdpy.server.runtime import Runtime
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM, layout
from etcdpy.server.tasks.tasks import TaskHooks
from etcdpy.state.auth.tokens import PREFIX_LETTERS, SimpleTokens
from etcdpy.state.cluster.bootstrap import initial_conf_changes
from etcdpy.state.cluster.urls import parse_urls
from etcdpy.storage import wal
from etcdpy.storage.backend import BackendCorrupt, Bucket
from tests.simulation.backend import MemoryBackend
from tests.simulation.checkers import ProgressChecker, Violation
from tests.simulation.database import Database
from tests.simulation.disk import PowerLost, SimDisk
from tests.simulation.loop import Cpu, SimLoop
from tests.simulation.peers import CheckedSender, SimLocalMember

if TYPE_CHECKING:
    import asyncio
    import random
    from collections.abc import Callable

    from google.protobuf.message import Message

    from etcdpy.config.settings import Config
    from etcdpy.net.http1.server import HttpServer
    from etcdpy.raft.messages import Ready
    from etcdpy.server.interfaces.proposals import Result
    from etcdpy.server.space.actions import Action
    from etcdpy.state.cluster.bootstrap import Cluster
    from etcdpy.storage.backend import Backend
    from etcdpy.storage.backend.metrics import BackendMetrics
    from etcdpy.storage.backend.volume import Volume
    from tests.simulation.checkers import RaftChecker, StoreChecker
    from tests.simulation.clock import SimClock
    from tests.simulation.network import SimNetwork


# A small WAL segment size, so that even a short run fills and releases segments.
SMALL_LIMITS = Limits(segment_bytes=6_000, checkpoint_interval_s=2)
HEARTBEAT_MS = 100
# The Unix time at which a simulation begins.
EPOCH_S = 1_700_000_000
TOKEN_TTL_S = 300.0
# A log write that takes longer than this counts as a stall that delays clients.
STALL_S = 0.2
# One turn may touch at most this many steps' worth of rows. The margin is needed because a step scans rows
# before it writes them, and a small entry is never interrupted.
TURN_STEPS_MAX = 8
# Maximum time between two slices of the scheduler, in runs with small steps. Each slice is one step.
STEP_S_MAX = 0.01


@dataclass(frozen=True, slots=True)
class DiskSpeed:
    """The latency distribution of a machine's disk writes.

    Attributes:
        at_once: fraction of writes that finish before `submit` returns.
        slow_s: mean duration of the remaining, asynchronous writes.
        stall: fraction of asynchronous writes that take fifty times as long.
    """

    at_once: float
    slow_s: float
    stall: float

    def delay(self, rng: random.Random) -> float:
        """Return a random duration in seconds for one write; 0 means that it finishes immediately."""
        if rng.random() < self.at_once:
            return 0.0
        delay = self.slow_s * (0.1 + 2 * rng.random())
        return delay * 50 if rng.random() < self.stall else delay


@dataclass
class World:
    """The state shared by all machines in one simulation.

    Attributes:
        machines: the machines by member id, excluding removed members.
        rows_max: maximum rows per scheduler step. If less than `ROWS_MAX`, steps are randomly delayed.
        delayed_share: the fraction of events after which a process delays its pending callbacks.
        on_start: called with each new process before it runs.
        has_divergence: one member may go wrong without noticing (see `divergence`).
        ever_damaged: the members whose database has been hit by a fault.
        is_cold: the databases are larger than memory, so entries and background work wait for fetches.
        small_batch_wait_s: how long a small batch may wait for its flush.
        is_healed: the run is ending. No more faults occur, and clients and operators make no more changes.
    """

    clock: SimClock
    rng: random.Random
    network: SimNetwork
    raft_checker: RaftChecker
    store_checker: StoreChecker
    trace: Callable[..., None]
    log: Logger = field(default_factory=Logger.silent)
    machines: dict[int, Machine] = field(default_factory=dict)
    limits: Limits = SMALL_LIMITS
    rows_max: int = ROWS_MAX
    delayed_share: float = 0.1
    on_start: Callable[[Process], None] = lambda process: None
    has_divergence: bool = False
    ever_damaged: set[int] = field(default_factory=set)
    is_healed: bool = False
    is_cold: bool = False
    small_batch_wait_s: float = 0.0

    @property
    def events(self) -> Counter[str]:
        """Counters for the situations that a run is expected to cover."""
        return self.network.events

    def choose_process(self, client: int = 0) -> Process | None:
        """Choose the member for a client's next request. Odd-numbered clients stick to one member.

        Client -1 sticks to the newest member. Learners are chosen too, because all run as read replicas.
        """
        machines = list(self.machines.values())
        machine = machines[(client // 2 if client % 2 else int(self.rng.random() * 1000)) % len(machines)]
        process = machine.process
        cpu = machine.cpu
        is_frozen = cpu.starved_until <= self.clock.now < cpu.paused_until
        if process is None or is_frozen or process.api.guard.refusal:
            return None
        return None if machine.database.is_faulty else process


class CheckedMember(Member):
    """A member that checks how much work each of its callbacks does."""

    process: Process

    def run(self, callback: Callable[[], None]) -> None:
        backend = self.process.backend
        backend.touched_rows = 0
        lessor = self.state.lessor
        lessor.visited = 0
        try:
            super().run(callback)
            rows_max = TURN_STEPS_MAX * self.scheduler.rows_max
            if backend.touched_rows > rows_max:
                raise Violation(f"one turn has touched {backend.touched_rows} rows, more than {rows_max}")
            if lessor.visited > rows_max:
                raise Violation(f"one turn has visited {lessor.visited} items of leases, over {rows_max}")
        except Exception as error:
            self.process.loop.fail(error)  # or the peer port would just close the connection
            raise


class CheckedLoop(RaftLoop):
    """A Raft loop that reports its output and the applied state to the invariant checkers."""

    _member: CheckedMember

    def next_ready(self) -> Ready | None:
        ready = super().next_ready()
        if ready is not None:
            self._member.process.world.raft_checker.ready(self._member.node, ready)
            self._member.process.unsaved = ready if ready.must_sync else None
        return ready

    def apply(self, ready: Ready) -> None:
        index = self._member.applied_index
        super().apply(ready)
        self._check_applied(is_changed=self._member.applied_index > index)

    def report_applied(self) -> None:
        self._check_applied(is_changed=True)
        super().report_applied()

    def _check_applied(self, *, is_changed: bool) -> None:
        member = self._member
        process = self._member.process
        process.record_lessor_role()
        process.world.raft_checker.check_history_id(member.member_id, member.history_id.value)
        if is_changed and not member.node.has_unsaved_snapshot and not member.state.damage.is_halted:
            process.check_store()
            process.world.raft_checker.configured(member.applied_index, member.node.conf_state.voters)


class CheckedRuntime(Runtime):
    """Assembles a member from the checked classes."""

    member_type = CheckedMember
    loop_type = CheckedLoop


def founding_entries(cluster: Cluster) -> list[Entry]:
    """Return the bootstrap entries at the start of each initial member's log."""
    return [
        Entry(BOOTSTRAP_TERM, index, EntryType.CONF_CHANGE, raft_codec.encode_conf_change(change))
        for index, change in enumerate(initial_conf_changes(cluster.members), start=1)
    ]


class Machine:
    """The disk and database of one member, and its process if it is running."""

    def __init__(self, world: World, config: Config, cluster: Cluster, speed: DiskSpeed) -> None:
        self.world = world
        urls = parse_urls(cluster.local.peer_urls)
        self.config = replace(config, listen_peer_urls=urls, initial_advertise_peer_urls=urls)
        self.host = world.network.add_host(cluster.local.id, urls[0].host)
        self.cpu = Cpu()
        self.cluster = cluster
        self.speed = speed
        self.id = cluster.local.id
        self.name = config.name
        self.disk = SimDisk()
        self.disk.make_directory(layout(config).snap_dir)
        self.database = Database()
        self.damaged_database: Database | None = None
        """The database that the latest repair has replaced."""
        self.differing_databases: list[Database] = []
        """The replaced databases that differed from another member's."""
        self.received: dict[int, Database] = {}
        """Databases received with snapshots, by index. Each is stored before its message is handled."""
        self.process: Process | None = None
        self.give_up: Callable[[], None] = lambda: None
        """Called when the member has stopped because of an error."""
        self.during_save: Callable[[], None] | None = None
        """Called once during the next save, to inject a fault at that moment."""
        self.starts = 0
        self.suspended_s = 0.0
        """Time spent suspended, which only the boot clock counts."""
        self.volumes: dict[str, Volume] = {}
        """Volume sizes reported to the member for `snap` and `wal`. `SimDisk` does not enforce them."""

    def start(self) -> Process:
        """Start a new process from the data on disk."""
        assert self.process is None, f"{self.name} runs already"
        self.starts += 1
        self.host.has_power = True
        process = Process(self)
        self.process = process
        return process

    def boot(self) -> None:
        """Start a process unless one is running. Its ticks begin after a random delay."""
        if self.process is not None:
            return
        process = self.start()
        world = self.world
        world.trace("start", self.name, process.node.term, process.node.commit, process.node.last_index)
        process.run_pending()
        process.call_later(world.rng.random() * HEARTBEAT_MS / 1000, process.runtime.start)
        if world.rng.random() < 0.5:
            process.call_later(5 * HEARTBEAT_MS / 1000, process.runtime.skip_ticks)

    def remove(self) -> None:
        """Remove the machine from the world, because its member has left the cluster."""
        if self.process is not None:
            self.world.trace("removed", self.name)
            self.crash()
        self.world.machines.pop(self.id, None)

    def crash(self, *, is_silent: bool = False) -> None:
        """Simulate a power failure: in-flight writes may not complete, and unsynced sectors may be lost.

        Args:
            is_silent: do not notify the peers. By default, connections are closed and new ones are refused,
                as after SIGKILL.
        """
        process, self.process = self.process, None
        assert process is not None, f"{self.name} does not run"
        self.host.end_process(has_power=not is_silent)
        process.die()
        self.disk = self.disk.after_crash(self.world.rng)


class SimDatabases:
    """Implements `server.interfaces.platform.Databases` for a simulated machine."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._machine = process.machine

    @property
    def is_empty(self) -> bool:
        return self._machine.database.index == 0

    def open(self, metrics: BackendMetrics | None = None) -> Backend:
        """Open the machine's database."""
        if self._machine.database.is_unreadable:
            raise BackendCorrupt("the database is unreadable")
        process = self._process
        backend = MemoryBackend(
            self._machine.database,
            process.flush_later,
            process.world.store_checker.record,
            digests_records=not process.world.has_divergence,
            small_batch_wait_s=process.world.small_batch_wait_s,
        )
        process.backend = backend
        if process.world.is_cold:
            backend.make_cold(process.world.rng, process.platform.loop.call_later)
        process.covered_index = backend.consistent_index
        return cast("Backend", backend)

    def open_stand_in(self) -> Backend:
        """Open an empty database that is not the machine's."""
        process = self._process
        process.backend = MemoryBackend(Database(), process.flush_later, process.world.store_checker.record)
        return cast("Backend", process.backend)

    def check_at_next_start(self, reason: str) -> None:
        """Do nothing. A restarted simulated member finds the damage again in its first pass."""

    def keep_damaged(self) -> None:
        self._machine.world.events["repair"] += 1
        self._machine.damaged_database = self._machine.database

    def keep_differing(self, index: int) -> None:
        self._machine.world.events["kept a database that differed"] += 1
        self._machine.differing_databases.append(self._machine.database)

    def give_up(self, backend: Backend) -> None:
        self._machine.database = Database()

    def drop_damaged(self) -> None:
        self._machine.damaged_database = None

    def install(self, index: int) -> None:
        """Install a received database. Clear its identity, so that the member can write its own identity."""
        if index not in self._machine.received:
            raise FileNotFoundError(index)
        database = self._machine.received[index].copy()
        self._machine.database = database
        database.buckets[Bucket.IDENTITY].clear()

    def clean(self, up_to_index: int | None = None) -> None:
        """Delete received databases that are no longer needed."""
        received = self._machine.received
        for index in [index for index in received if up_to_index is None or index <= up_to_index]:
            del received[index]


class SimTokens(SimpleTokens):
    """Simple tokens whose random part depends on the seed."""

    def __init__(self, clock: SimClock, rng: random.Random) -> None:
        super().__init__(TOKEN_TTL_S, clock.time)
        self._rng = rng

    def new_token_prefix(self) -> str:
        """Return the random part of a token."""
        return "".join(self._rng.choices(string.ascii_letters, k=PREFIX_LETTERS))


class Process:
    """A running member, with its peer port and the simulated worker threads and log writer that it uses."""

    backend: MemoryBackend

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        world = machine.world
        self.world = world
        self.started_at = world.clock.now
        self.covered_index = 0
        self.primary_since: float | None = None
        """When this member's lessor became primary and started to track lease expiry, or None."""
        self.stalled_until = 0.0
        """The time at which the most recent stalled log write finished."""
        self._is_log_lost = False
        self.unsaved: Ready | None = None
        """Raft output that the next submitted job makes durable."""
        self._jobs: deque[tuple[Callable[[], None], Callable[[Exception | None], None]]] = deque()
        self.loop = SimLoop(world.clock, world.rng, machine.cpu, machine.host, lambda: world.delayed_share)
        self.call_later = self.loop.call_later
        self.run_pending = self.loop.run_event
        """Runs the callbacks scheduled from outside the event loop, then checks the member."""
        self._loop = MemberLoop(cast("asyncio.AbstractEventLoop", self.loop))
        platform = Platform(
            loop=self._loop,
            clock=world.clock.time,
            unix_ns=self._unix_ns,
            randrange=world.rng.randrange,
            files=machine.disk,
            databases=SimDatabases(self),
            tokens=SimTokens(world.clock, world.rng),
            worker=self,
            login_worker=self,
            scheduler=Scheduler(self._call_step, world.clock.time, rows_max=world.rows_max, slice_s=0.0),
            limits=world.limits,
            extension=V2Extension,
            volume_of=lambda directory: machine.volumes.get(directory.name),
            boot_clock=lambda: world.clock.now + machine.suspended_s,
        )
        self.platform = platform
        runtime = CheckedRuntime(machine.config, world.log, machine.cluster, platform, self._failed)
        self.runtime = runtime
        self.member = runtime.member
        cast("CheckedMember", self.member).process = self
        self.node = self.member.node
        self.node.read_index = self._read_index  # type: ignore[method-assign]
        world.raft_checker.restarted(self.node)
        self.loop.after_event = ProgressChecker(world.raft_checker, self.node).check_progress
        self.peer_api = SimLocalMember(self)
        self.run_pending(self._open_peer_port)
        self.raft_loop = runtime.raft_loop
        world.on_start(self)
        self.member.wakeup.wake()

    def _open_peer_port(self) -> None:
        machine = self.machine
        runtime = self.runtime
        peers = PeerPort(self.peer_api, self.member, self.world.log)
        self.peers = peers
        runtime.connect(self, CheckedSender(self), peers, TaskHooks(on_action=self._count_action))
        runtime.ticker.riders.append(peers.transport.periodic)
        self.api = runtime.api

        async def start() -> None:
            await peers.bind(machine.config.listen_peer_urls)
            await peers.start(machine.cluster.others if machine.starts == 1 else ())

        self.loop.create_task(start())
        self.loop.run_soon()
        assert machine.host.listener is not None, "the peer port is not open"
        cast("HttpServer", machine.host.listener[1]).report = self.loop.fail

    @property
    def alive(self) -> bool:
        """Whether the process is still running."""
        return self.loop.is_alive

    def propose(self, kind: str, request: Message, done: Callable[[Result], None] = lambda _: None) -> None:
        """Propose a request as the user root."""
        self.member.propose_internal(kind, request, done)

    def _read_index(self, context: bytes) -> None:
        self.world.raft_checker.read_requested(context)
        RawNode.read_index(self.node, context)

    def _count_action(self, action: Action) -> None:
        self.world.events[f"self-maintenance: {action.name.lower()}"] += 1

    def _unix_ns(self) -> int:
        # Offset each start by a millisecond, so that request ids do not repeat across restarts.
        return int((EPOCH_S + self.world.clock.now) * 1e9) + self.machine.starts * 1_000_000

    # The database.

    def flush_later(self, commit: Callable[[], None]) -> None:
        """Run `commit`, which writes a database batch, after a random delay."""

        def committed(_: object) -> None:
            if self.alive and not self.loop.maybe_postpone(committed):
                self.loop.run_event(self.member.run, commit)
                self._check_flushed()

        self.world.clock.later(0.002 + 0.05 * self.world.rng.random(), committed)

    def _check_flushed(self) -> None:
        database = self.machine.database
        is_untouched = not (database.index or database.digest)  # even a start writes a row
        if not database.is_faulty and not is_untouched:
            self.world.store_checker.flushed(self.machine.id, database)
            self.world.raft_checker.check_flushed_term(self.machine.id, database.index, database.term)

    # The log writer: `server.disk.log_writer.Disk`.

    def submit(self, job: Callable[[], None], done: Callable[[Exception | None], None]) -> bool:
        """Queue a job that writes the log. Return True if it has already completed successfully."""
        if self.unsaved is not None:
            job = self._recording(job, self.unsaved)
            self.unsaved = None
        delay = self.machine.speed.delay(self.world.rng)
        if not delay and not self._jobs:
            error = self._run_job(job)
            if error is not None:
                self._loop.call_soon(lambda: done(error))
            return error is None
        self._jobs.append((job, done))
        self.world.clock.later(delay, self._job_done, delay)
        if self.machine.during_save is not None:
            fault, self.machine.during_save = self.machine.during_save, None
            self.world.clock.later(delay * self.world.rng.random(), lambda _: fault())
        return False

    def _job_done(self, delay: float) -> None:
        if self.alive and not self.loop.maybe_postpone(self._job_done, delay):
            if delay > STALL_S:
                self.stalled_until = self.world.clock.now
            # Jobs run in the order of their submission.
            job, done = self._jobs.popleft()
            error = self._run_job(job)
            self.loop.run_event(self.member.run, lambda: done(error))

    def _run_job(self, job: Callable[[], None]) -> Exception | None:
        try:
            job()
        except (wal.WalError, OSError) as error:
            disk = self.machine.disk
            if disk.allowed is None and not disk.fails_syncs and not self._is_log_lost:
                raise
            self._is_log_lost = True
            return error
        return None

    def close(self) -> None:
        """Do nothing, because the simulated log writer has no buffer to flush."""

    def _recording(self, job: Callable[[], None], ready: Ready) -> Callable[[], None]:
        """Wrap `job` so that it also tells the checker which entries and hard state are now durable."""

        def run_and_record() -> None:
            job()
            if not self.machine.disk.is_synced:
                raise Violation(f"{self.machine.name} ends a save before it is on disk")
            checker = self.world.raft_checker
            if ready.snapshot is not None:
                checker.saved_snapshot(self.machine.id, ready.snapshot.index)
            checker.durable[self.machine.id].save(ready.entries, ready.hard_state)

        return run_and_record

    # Steps of long-running tasks, and worker threads.

    def _call_step(self, callback: Callable[[], None]) -> None:
        if self.world.rows_max < ROWS_MAX:
            self.call_later(STEP_S_MAX * self.world.rng.random(), callback)
        else:
            self.loop.call_soon(callback)

    def run[T](self, job: Callable[[], T], done: Callable[[T | None, Exception | None], None]) -> None:
        """Run a worker-thread job immediately, and report its result after a short delay."""
        result = job()
        self._loop.call_later(0.01 * self.world.rng.random(), lambda: done(result, None))

    # Stopping.

    def _failed(self, error: Exception) -> None:
        """Handle a member's failure. Only a full or failing disk or removal from the cluster is expected."""
        if isinstance(error, PermanentlyRemoved):
            self.world.clock.later(0.0, lambda _: self.machine.remove())
        elif self._is_log_lost:
            self.world.clock.later(0.0, lambda _: self.machine.give_up())
        else:
            raise error

    def die(self) -> None:
        """Simulate the effect of a crash on in-flight log writes and on the current database batch."""
        self.check_streams()
        self.loop.close()
        if self.member.state.applier.is_busy:
            self.world.events["crash during a large entry"] += 1
        rng = self.world.rng
        disk = self.machine.disk
        for job, _ in self._jobs:
            if rng.random() < 0.3:
                break
            disk.syncs_left = rng.choice((0, 0, 0, 1, 2, 3, 4, 10))
            try:
                if self._run_job(job) is not None:
                    break
            except PowerLost:
                break
        if rng.random() < 0.5:
            self.backend.commit_frozen()
            self._check_flushed()

    def check_streams(self) -> None:
        """Check that no peer stream had a read error, which the peer port would otherwise hide."""
        metrics = self.peers.transport.metrics
        for member_id in self.world.raft_checker.durable:
            if metrics.peer(member_id).received_failures:
                raise Violation(f"{self.machine.name} has failed to read a stream of {member_id:x}")

    def record_lessor_role(self) -> None:
        """Record the time at which the member's lessor becomes primary, or resumes after a dispute."""
        is_paused = self.member.state.damage.is_undecided or self.runtime.background.leases._was_undecided
        if is_paused or not self.member.state.lessor.is_primary:
            self.primary_since = None
        elif self.primary_since is None:
            self.primary_since = self.world.clock.now

    def check_store(self) -> None:
        """Compare this member's store with the stores of other members at the same applied index."""
        member = self.member
        backend = self.backend
        # Skip entries that are replayed after a restart, because the database is already ahead of them.
        if member.applied_index >= self.covered_index and not self.machine.database.is_faulty:
            self.world.store_checker.applied(
                member.member_id, member.applied_index, member.state.store.revision, backend.digest
            )
