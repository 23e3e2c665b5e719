"""Connects the archiver to a real member: its settings, threads, free disk space and shutdown."""

import asyncio
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import cast

from etcdpy.config.value_types import ConfigError
from etcdpy.foundation import threads
from etcdpy.foundation.durations import duration_text
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.archiver.archiver import Archiver
from etcdpy.operations.backup.archiver.environment import Environment
from etcdpy.operations.backup.archiver.rpc import backup_methods
from etcdpy.operations.backup.archiver.survey import Survey, find_data, find_revisions, look
from etcdpy.operations.backup.encryption import Recipients
from etcdpy.operations.backup.errors import BackupError, SettingError, StoreError
from etcdpy.operations.backup.location import parse_url
from etcdpy.operations.backup.object_store import PROFILE_IGNORED, is_profile_ignored
from etcdpy.operations.backup.store import open_store
from etcdpy.operations.fencing.files import read_notes
from etcdpy.operations.fencing.records import ArchivedCluster, History
from etcdpy.proto.sizes import human_bytes
from etcdpy.server.space.thresholds import PLENTY_BYTES
from etcdpy.server.startup.bootstrap import layout
from etcdpy.storage.backend.volume import volume_of
from etcdpy.storage.wal import SEGMENT_BYTES, EntryUnavailable
lazy from etcdpy.api.rpc.grpc.router import Method
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.server.interfaces.platform import MemberLoop, Platform
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.server.runtime import Runtime

# How long a stopping member waits for its last upload.
STOP_S = 2.0
# How long a stopping member waits for an unfinished base to be removed, if the last upload did not hang.
ABORT_S = 1.0
# If the archive shares a volume with the member's data, the backup leaves this fraction of the volume free
# (at most 1 GiB), plus space for the next write-ahead log file and for a copy of the database.
FREE_SHARE = 0.25


class Backup:
    """The continuous backup of one member, and its `fencing.witnesses.ArchiveWitness`. Raises ConfigError."""

    archiver: Archiver
    methods: list[Method]
    _member: Member

    def __init__(self, config: Config, log: Logger) -> None:
        archive = open_archive(config)
        self._archive = archive
        self._surveys: dict[str, Survey] = {}  # of the timelines that `list_clusters` has read
        retention = duration_text(config.backup_retention_s)
        recipients = list(archive.recipients.names)
        log.info("backup is enabled", url=archive.store.url, retention=retention, recipients=recipients)
        for warning in find_warnings(config, archive):
            log.warn(warning)

    async def find_data(self) -> str | Exception:
        """Return the id of a timeline that has data, "" if there is none, or the error."""
        return await _read_in_thread(partial(find_data, self._archive))

    async def read_revisions(self, timeline_ids: Collection[str]) -> dict[str, int]:
        """Return the last revision of each of these timelines, or nothing if the archive cannot be read."""
        revisions = await _read_in_thread(partial(find_revisions, self._archive, timeline_ids))
        return {} if isinstance(revisions, Exception) else revisions

    async def list_clusters(self) -> list[ArchivedCluster] | None:
        clusters = await _read_in_thread(lambda: list(self._read_clusters()))
        return None if isinstance(clusters, Exception) else clusters

    async def read_revision(self, timeline_id: str) -> int | None:
        known = self._surveys[timeline_id]
        found = await _read_in_thread(partial(look, self._archive, known, lists=known.base is None))
        if not isinstance(found, Survey):
            return None
        self._surveys[timeline_id] = found
        return found.end.revision

    def _read_clusters(self) -> Iterator[ArchivedCluster]:
        for timeline_id in self._archive.timeline_ids():
            with suppress(BackupError):  # an unreadable timeline must not hide the others
                if timeline_id not in self._surveys:
                    self._surveys[timeline_id] = Survey.of_new(self._archive.read_timeline(timeline_id))
                timeline = self._surveys[timeline_id].timeline
                replaced = frozenset(History(*ids) for ids in timeline.replaced if len(ids) == 2)
                history = History(timeline.cluster_id, timeline.history_id)
                yield ArchivedCluster(timeline_id, history, replaced)

    def attach(self, runtime: Runtime, platform: Platform) -> None:
        """Create the archiver for a member that has not started yet."""
        member = runtime.member
        self._member = member
        worker = DaemonWorker(platform.loop)
        if self._archive.recipients:
            # A peer without a recipient may begin to upload as soon as a new cluster has a quorum, so mark
            # the archive before that. The archiver repeats this, and reports a failure.
            worker.run(self._archive.mark_encrypted, lambda _result, _error: None)
        archiver = Archiver(
            Environment(
                member=member,
                publishing=runtime.background.publishing,
                volumes=runtime.background.space.volumes,
                storage=runtime.storage,
                platform=platform,
                archive=self._archive,
                worker=worker,
                open_snapshot=partial(runtime.snapshots.open, needs_extension=True),
                check_room=partial(_check_room, member.config, directory_of(member.config)),
                read_replaced=partial(_read_replaced, member),
            )
        )
        runtime.background.observer = archiver
        self.archiver = archiver
        self.methods = backup_methods(runtime.api, self.archiver)

    async def stop(self) -> None:
        """Upload the last changes before the member stops. Wait at most `STOP_S` for the store."""
        member = self._member
        finished = asyncio.Event()
        closed = asyncio.Event()
        if not member.is_stopped:
            self.archiver.finish(finished.set)
            try:
                await asyncio.wait_for(finished.wait(), STOP_S)
            except TimeoutError:
                member.log.warn("stopping before the backup is complete; it continues at the next start")
        self.archiver.close(closed.set)
        with suppress(TimeoutError):
            await asyncio.wait_for(closed.wait(), ABORT_S if finished.is_set() else 0)


def _read_replaced(member: Member) -> tuple[History, ...]:
    """Return the histories that a new timeline names. A recovery that may be a copy names none."""
    try:
        notes = read_notes(layout(member.config).wal_dir, member.cluster_id)
    except OSError as error:
        raise BackupError(f"cannot read the record of the recovery: {error}") from error
    return () if notes is None else notes.record.named


async def _read_in_thread[T](job: Callable[[], T]) -> T | Exception:
    """Return the result of a job, or its error. This also works before the member runs."""
    try:
        found, error = await asyncio.wrap_future(threads.start(_attempt, job, name="backup"))
    except RuntimeError as no_thread:
        return BackupError(str(no_thread))
    return error or cast("T", found)


def _attempt[T](job: Callable[[], T]) -> tuple[T | None, Exception | None]:
    """Return the result of a job, and its error."""
    try:
        return job(), None
    except (BackupError, EntryUnavailable) as error:
        return None, error
    except BaseException as error:  # noqa: BLE001 - a backup must not end the member
        return None, BackupError(repr(error))


def open_archive(config: Config) -> Archive:
    """Return the archive of `--backup-url` without contacting it. Raises ConfigError."""
    flag = "--backup-recipient"
    try:
        recipients = Recipients(config.backup_recipient)
        flag = "--backup-url"
        return Archive(open_store(config.backup_url, must_exist=True), recipients=recipients)
    except SettingError as error:
        raise ConfigError(f"{flag}: {error}") from None


def directory_of(config: Config) -> Path | None:
    """Return the directory of the archive, or None if the archive is remote."""
    location = parse_url(config.backup_url)
    return None if location.is_remote else Path(location.path).absolute()


def find_warnings(config: Config, archive: Archive) -> list[str]:
    directory = directory_of(config)
    found = []
    if directory is None and not archive.recipients and "backup-recipient" not in config.declined:
        found.append(
            "the backup is not encrypted, and contains all values and password hashes; set --backup-recipient"
        )
    if directory is not None and directory.is_relative_to(config.data_dir.absolute()):
        found.append(
            "the backup is in the data directory and would be lost with it; choose another --backup-url"
        )
    if parse_url(config.backup_url).scheme == "s3" and is_profile_ignored():
        found.append(PROFILE_IGNORED)
    return found


class DaemonWorker:
    """A `Worker` that runs each job in a daemon thread, so a hung job does not block process exit."""

    def __init__(self, loop: MemberLoop) -> None:
        self._loop = loop

    def run[T](self, job: Callable[[], T], done: Callable[[T | None, Exception | None], None]) -> None:
        try:
            threads.start(lambda: self._loop.call_from_thread(partial(done, *_attempt(job))), name="backup")
        except RuntimeError as error:
            self._loop.call_soon(partial(done, None, BackupError(str(error))))


def _check_room(config: Config, directory: Path | None, size_bytes: int) -> None:
    """Raise StoreError if writing `size_bytes` to the archive would leave the member too little space.

    This can only happen if the archive is on the volume of the database or of the write-ahead log.
    """
    if directory is None:
        return
    volume = next(filter(None, map(volume_of, (directory, *directory.parents))), None)
    where = layout(config)
    own = filter(None, map(volume_of, (where.snap_dir, where.wal_dir)))
    if volume is None or all(volume.device != other.device for other in own):
        return
    kept = (
        min(int(FREE_SHARE * volume.size_bytes), PLENTY_BYTES) + SEGMENT_BYTES + where.backend.stat().st_size
    )
    if volume.available_bytes - size_bytes < kept:
        raise StoreError(
            f"{directory} is on the volume of the member's data, which needs the last {human_bytes(kept)}; "
            "use another volume, or a shorter --backup-retention"
        )
