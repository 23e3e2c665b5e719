"""The dependencies and limits that all parts of the archiver share."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, cast

from etcdpy import __version__
from etcdpy.foundation.memory import scale_to_memory
lazy from etcdpy.operations.backup.format import BaseManifest, SegmentHeader

if TYPE_CHECKING:
    from etcdpy.operations.backup.archive import Archive
    from etcdpy.raft.messages import Snapshot
    from etcdpy.server.disk.log_writer import RaftStorage
    from etcdpy.server.interfaces.platform import Platform, Worker
    from etcdpy.server.member.member import Member
    from etcdpy.server.space.volumes import VolumeMonitor
    from etcdpy.server.tasks.publishing import Publishing


MIB = 1 << 20
# The revision of a store that has never had a key, and that of accounts that have never changed.
EMPTY_REVISION = 1


@dataclass(frozen=True, slots=True)
class ArchiverLimits:
    """Sizes and intervals that have no flag. The simulator uses smaller values.

    Attributes:
        segment_bytes: a backlog of this size is uploaded immediately. An upload holds several copies of it.
        memory_bytes_max: memory limit of the backlog. Older entries are re-read from the write-ahead log.
        unmarked_bytes_max: a segment must end at a mark. If the log has none within this size, a base is
            uploaded instead. That leaves a gap, so this limit does not shrink with the memory.
        notes_max: number of marks that survive a restart; enough for all files that the log retains.
            Smaller segments need more marks.
        log_bytes_min: the log written since the last base must exceed this size to trigger a new base.
        check_s: the interval between checks of the archive, and between comparisons of all timelines.
        read_requests_max, read_bytes_max: limits on how much file content one check reads.
    """

    segment_bytes: int = scale_to_memory(MIB, 4 * MIB)
    memory_bytes_max: int = scale_to_memory(4 * MIB, 32 * MIB)
    unmarked_bytes_max: int = 32 * MIB
    notes_max: int = scale_to_memory(8192, 2048)
    log_bytes_min: int = 256 * MIB
    check_s: float = 3600.0
    read_requests_max: int = 1000
    read_bytes_max: int = 256 * MIB


class BaseReader(Protocol):
    """A database in etcd's format, without its digest. `server.snapshots.SnapshotReader` implements it."""

    head: Snapshot
    revision: int
    size_bytes: int

    def read(self, size: int, /) -> bytes: ...

    def close(self) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Environment:
    """The dependencies of one member's archiver.

    Attributes:
        worker: runs blocking jobs. Several run at once, and a job may hang forever.
        open_snapshot: opens a snapshot that has at least all applied entries, including the v2 store.
        check_room: raises StoreError if there is too little free space for the given size. Blocks.
        read_replaced: returns `Timeline.replaced`. Raises BackupError.
        raises_bugs: raise unexpected errors (for the simulator) instead of stopping only the backup.
    """

    member: Member
    publishing: Publishing
    volumes: VolumeMonitor
    storage: RaftStorage
    platform: Platform
    archive: Archive
    worker: Worker
    open_snapshot: Callable[[Callable[[BaseReader | None, Exception | None], None]], None]
    check_room: Callable[[int], None] = lambda size: None
    read_replaced: Callable[[], tuple[tuple[int, ...], ...]] = tuple
    limits: ArchiverLimits = ArchiverLimits()
    release: str = __version__
    raises_bugs: bool = False

    @property
    def interval_s(self) -> float:
        return self.member.config.backup_interval_s

    @property
    def has_data(self) -> bool:
        """Whether clients have ever stored a key, a user or a role, or the v2 store has keys."""
        state = self.member.state
        return max(state.store.revision, state.auth.revision) > EMPTY_REVISION or state.extension.has_data

    async def wait[T](self, start: Callable[[Callable[[T | None, Exception | None], None]], object]) -> T:
        """Call `start` with a callback, and return the result or raise the error that the callback receives.

        If the member stops before or during the wait, the task is cancelled, as the state may be invalid.
        """
        # A future would create a reference cycle: it keeps the error, whose traceback refers to the callback.
        outcome: list[Any] = []
        ended = asyncio.Event()

        def done(result: T | None, error: Exception | None) -> None:
            outcome.extend((result, error))
            ended.set()

        if not self.member.is_stopped:
            start(done)
            await ended.wait()
        if self.member.is_stopped:
            raise asyncio.CancelledError
        if outcome[1] is not None:
            raise outcome.pop()
        return cast("T", outcome[0])

    async def in_thread[**P, T](self, job: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T:
        """Run a blocking job in `worker`, and `wait` for its result."""
        return await self.wait(partial(self.worker.run, partial(job, *arguments, **options)))

    def has_settings_of(self, file: SegmentHeader | BaseManifest) -> bool:
        """Return whether a file was written with this member's release, minimum lease TTL and recipients."""
        own = (self.release, self.member.config.lease_ttl_min_s, self.archive.recipients.names)
        return own == (file.release, file.lease_ttl_min_s, file.recipients)
