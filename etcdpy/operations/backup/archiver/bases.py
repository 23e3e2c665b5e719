"""Makes bases from the member's snapshots. The event loop reads in small steps, and a thread uploads."""

import hashlib
import io
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

from etcdpy.operations.backup import names
from etcdpy.operations.backup.archiver.survey import End, Survey
from etcdpy.operations.backup.errors import BackupError
from etcdpy.operations.backup.format import BaseManifest, BaseState, Damage, Gap
from etcdpy.server.interfaces.errors import ServerError
from etcdpy.storage.backend import BackendError
lazy from etcdpy.operations.backup.archive import BaseWriter
lazy from etcdpy.operations.backup.archiver.backlog import Backlog
lazy from etcdpy.operations.backup.archiver.environment import BaseReader, Environment
lazy from etcdpy.server.interfaces.proposals import Result

# Bytes read per step, and steps uploaded per background job.
STEP_BYTES = 64 << 10
PIECE_STEPS = 16
# A database up to this size is copied when the member starts.
COPY_BYTES_MAX = 1 << 20


class _Copy(io.BytesIO):
    """A `BaseReader` in memory."""

    def __init__(self, reader: BaseReader, data: bytes) -> None:
        super().__init__(data)
        self.head = reader.head
        self.revision = reader.revision
        self.size_bytes = reader.size_bytes


class _Upload:
    """Uploads a database, followed by its digest. The methods block.

    Each call runs in its own thread. `close` therefore waits for any running call to finish, and may run
    before a call that was submitted earlier.
    """

    def __init__(self, begin: Callable[[], BaseWriter], check_room: Callable[[int], None]) -> None:
        self._begin = begin
        self._check_room = check_room
        self._writer: BaseWriter | None = None
        self._digest = hashlib.sha256()
        self._lock = threading.Lock()
        self._is_closed = False

    def write(self, piece: bytes) -> None:
        with self._lock:
            self._check_open()
            self._check_room(len(piece))
            self._writer = self._writer or self._begin()
            self._digest.update(piece)
            self._writer.write(piece)

    def finish(self, v2_data: bytes) -> BaseManifest:
        with self._lock:
            self._check_open()
            assert self._writer is not None, "the database is empty"
            self._writer.write(self._digest.digest())
            return self._writer.finish(v2_data)

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            if self._writer is not None:
                self._writer.close()

    def _check_open(self) -> None:
        if self._is_closed:
            raise BackupError("the base was cancelled")


class Bases:
    """Makes one base at a time."""

    def __init__(self, environment: Environment, backlog: Backlog) -> None:
        self._environment = environment
        self._backlog = backlog
        self._copy: tuple[BaseReader, bytes, BaseState] | None = None
        self._upload: _Upload | None = None
        # The piece that a task waits for: its source, the parts read so far, and the callback of `wait`.
        self._piece: tuple[BaseReader, list[bytes], Callable[[bytes, Exception | None], None]] | None = None
        self._job = environment.member.scheduler.job(
            "backup", self._read_step, lambda: int(bool(self._upload))
        )

    @property
    def copied_end(self) -> End | None:
        """The log position of the copy made by `copy_if_small`, or None without a copy."""
        if self._copy is None:
            return None
        state = self._copy[2]
        return End(state.index, state.term, state.revision, state.anchor)

    async def copy_if_small(self) -> None:
        """Copy a small database into memory, as the first base of a new timeline.

        The first writes to a new cluster can then be restored even if the store is slow to respond.
        """
        if self._environment.member.state.backend.size_in_use_bytes > COPY_BYTES_MAX:
            return
        with suppress(BackupError):
            reader, state = await self._open()
            data = await self._read(reader)  # an aborted snapshot is closed already
            reader.close()
            if len(data) == reader.size_bytes:
                self._copy = reader, data, state

    def drop_copy(self) -> None:
        self._copy = None

    async def make(
        self, survey: Survey, gap: Gap | None, damage: Damage | None, *, is_fresh: bool
    ) -> BaseManifest:
        """Upload the current state as a base, or the startup copy if the timeline begins at its index.

        Args:
            is_fresh: commit an entry first, so that the base has all acknowledged writes and an unused index.

        Raises:
            BackupError: the base was not stored.
        """
        environment = self._environment
        timeline = survey.timeline
        if is_fresh:
            self.drop_copy()
            await environment.wait(self._commit_entry)  # resumes after the entry's whole batch is applied
        if self._copy is not None and gap is None and self._copy[2].index == timeline.start_index:
            reader: BaseReader = _Copy(*self._copy[:2])
            state = self._copy[2]
        else:
            reader, state = await self._open()
            # If a slow clock made the base look too old, a restore to an earlier time could choose it.
            state = replace(state, time_ns=max(state.time_ns, survey.newest_time_ns))
        upload_id = names.random_id(environment.platform.randrange(1 << 64))
        state = replace(state, gap=gap, damage=damage, retention_s=self._backlog.notes.retention_s)
        begin = partial(environment.archive.begin_base, timeline, state, upload_id)
        upload = _Upload(begin, environment.check_room)
        self._upload = upload
        try:
            while piece := await self._read(reader):
                await environment.in_thread(upload.write, piece)
            manifest = await environment.in_thread(upload.finish, reader.head.data)
        except BackupError:
            reader.close()
            self.close()
            raise
        self.close()
        return manifest

    def close(self, done: Callable[[], None] = lambda: None) -> None:
        """Remove the parts of an unfinished upload, and then call `done`."""
        upload, self._upload = self._upload, None
        if upload is None:
            done()
        else:
            self._environment.worker.run(upload.close, lambda _result, _error: done())

    def _commit_entry(self, done: Callable[[None, Exception | None], None]) -> None:
        def applied(result: Result) -> None:
            problem = result.error and BackupError(f"cannot make a base without a quorum: {result.error}")
            done(None, problem)

        self._environment.publishing.propose(applied)

    async def _open(self) -> tuple[BaseReader, BaseState]:
        environment = self._environment
        backlog = self._backlog
        if environment.member.state.damage.is_disputed:
            raise BackupError("this member's data differs from a peer's, and no majority confirms it")
        anchor = backlog.anchor()
        asked_ns = environment.platform.unix_ns()
        try:
            reader = await environment.wait(environment.open_snapshot)
        except (ServerError, BackendError, OSError) as error:
            raise BackupError(f"cannot open a snapshot for a base: {error!r}") from error
        backlog.add_applied()
        return reader, BaseState(
            index=reader.head.index,
            term=reader.head.term,
            revision=reader.revision,
            time_ns=max(asked_ns, backlog.time_ns_of(reader.head.index)),
            release=environment.release,
            lease_ttl_min_s=environment.member.config.lease_ttl_min_s,
            anchor=anchor,
            has_data=environment.has_data,
        )

    async def _read(self, reader: BaseReader) -> bytes:
        """Return the next piece of the snapshot; empty at the end."""

        def start(done: Callable[[bytes, Exception | None], None]) -> None:
            self._piece = reader, [], done
            self._job.wake()

        try:
            return await self._environment.wait(start)
        except OSError as error:
            raise BackupError(f"cannot make a base: {error}") from error

    def _read_step(self) -> bool:
        """Read one part of the requested piece, as a scheduler job. Return whether there is more to read."""
        if self._piece is None or self._environment.member.is_stopped:
            return False
        (reader, parts, done), self._piece = self._piece, None
        try:
            parts.append(reader.read(STEP_BYTES))
        except Exception as error:  # noqa: BLE001 - raised in the waiting task; here it would end the member
            done(b"", error)
            return False
        if len(parts) < PIECE_STEPS and len(parts[-1]) == STEP_BYTES:
            self._piece = reader, parts, done
        else:
            done(b"".join(parts), None)
        return self._piece is not None
