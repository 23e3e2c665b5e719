"""Opens a member's database, and replaces it with a database received in a snapshot."""

from collections.abc import Callable
from contextlib import nullcontext, suppress
lazy from pathlib import Path

from etcdpy.foundation.memory import memory_bytes
from etcdpy.foundation.paths import is_present, size_of
from etcdpy.foundation.systems.files import PINS_MAPPED_FILES
from etcdpy.server.agreement.disagreement import DISAGREEMENT_NAME
from etcdpy.server.interfaces.scheduler import ROWS_MAX
from etcdpy.server.snapshots import ReceivedDatabases
from etcdpy.server.startup.crash_note import CrashNote
from etcdpy.state.mvcc.scrub import CrossCheck
from etcdpy.storage.backend import Backend, BackendCorrupt, BackendError
from etcdpy.storage.backend.deletion import freed_in_background, start_deletion
from etcdpy.storage.backend.environment import MAP_BYTES_MIN, Database, readers_of, remove_file
from etcdpy.storage.backend.errors import damaged
from etcdpy.storage.backend.flush_schedule import INTERVAL_S, SMALL_BATCH_WAIT_S
from etcdpy.storage.backend.replacement import can_rename_over_open, remove_leftovers
from etcdpy.storage.backend.residency import Residency
from etcdpy.storage.backend.structure import check_structure
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.storage.backend.metrics import BackendMetrics

type CallSoon = Callable[[Callable[[], None]], None]

# How long startup waits for a cold database file to load into memory. The rest loads in the background.
WARMING_S_MAX = 5.0
STAND_IN_NAME = "db.stand-in"
DAMAGED_NAME = "db.damaged"
DIFFERING_NAME = "db.differed"


class DatabaseFiles:
    """The `Databases` implementation that uses LMDB files.

    Args:
        call_soon: schedules a callback on the event loop, from any thread.
    """

    def __init__(self, config: Config, path: Path, call_soon: CallSoon, log: Logger) -> None:
        self._config = config
        self.path = path
        self._call_soon = call_soon
        self._log = log
        self._is_starting = True
        self._residency = Residency(memory_bytes() // 2, self._handle_lock_error, lock=config.memory_mlock)
        self._crash_note = CrashNote(path.parent)
        self.received = ReceivedDatabases(path.parent)

    @property
    def is_empty(self) -> bool:
        return not size_of(self.path)

    def open(self, metrics: BackendMetrics | None = None) -> Backend:
        config = self._config
        crash = self._crash_note.read() if self._is_starting and not self.is_empty else ""
        if crash:
            self._log.warn(
                "checking the whole database, because the last run has crashed or halted", crash=crash
            )
            check_structure(self.path)
            # LMDB also maps its reader table, so an unreadable block there would end each start.
            with suppress(OSError):
                readers_of(self.path).unlink()
        backend = Backend.open(
            self.path,
            call_soon=self._call_soon,
            batch_interval_s=config.backend_batch_interval_s or INTERVAL_S,
            small_batch_wait_s=0.0 if config.backend_batch_interval_s else SMALL_BATCH_WAIT_S,
            batch_operations_max=config.backend_batch_limit,
            sync=not config.unsafe_no_fsync,
            metrics=metrics,
        )
        backend.waits_for_room = True  # `VolumeMonitor` limits the wait
        try:
            if crash:
                _check_rows(backend)
                self._crash_note.clear()
            backend.observe_file(self._residency.follow)
        except OSError, BackendError:
            backend.abandon()
            raise
        if self._is_starting:
            self._is_starting = False
            if backend.consistent_index:  # an earlier release would have put an empty file beside the copy
                remove_leftovers(self.path)
            self._residency.wait_until_warm(WARMING_S_MAX)
        return backend

    def _handle_lock_error(self, error: OSError) -> None:
        """Raise an mlock error during startup. After startup, just log it, since mlock only affects speed."""
        if self._is_starting:
            raise error
        self._log.warn("database is not completely locked in memory", error=str(error))

    def open_stand_in(self) -> Backend:
        path = self.path.with_name(STAND_IN_NAME)
        remove_file(path)
        backend = Backend.open(path, sync=False)
        if not PINS_MAPPED_FILES:  # `install` removes it there
            remove_file(path)
        self._is_starting = False
        return backend

    def check_at_next_start(self, reason: str) -> None:
        if not self._crash_note.read():
            self._crash_note.write(BackendCorrupt(reason))

    def keep_damaged(self) -> None:
        with suppress(OSError):
            self.drop_damaged()
            self.path.with_name(DAMAGED_NAME).hardlink_to(self.path)

    def drop_damaged(self) -> None:
        path = self.path.with_name(DAMAGED_NAME)
        with suppress(OSError), freed_in_background(path):
            path.unlink()
            self._log.info("removed the damaged database file", path=str(path))

    def keep_differing(self, index: int) -> None:
        kept = self.path.with_name(f"{DIFFERING_NAME}-{index}")
        if self.is_empty or is_present(kept):
            return
        try:
            kept.hardlink_to(self.path)
        except FileExistsError:  # a rename would delete it
            return
        except OSError:  # some file systems have no links
            self.path.rename(kept)
        self._log.warn(
            "kept the database file that differed; delete it when it is not needed", path=str(kept)
        )

    def give_up(self, backend: Backend) -> None:
        assert not PINS_MAPPED_FILES, "this system cannot delete a database that is in use"
        path = self.path.with_name(STAND_IN_NAME)
        remove_file(path)
        empty = Database(path, MAP_BYTES_MIN, sync=False)
        remove_file(path)
        try:
            remove_file(self.path)
        except OSError:
            empty.close()
            raise
        start_deletion(backend.switch_to(empty).retire)

    def install(self, index: int) -> None:
        if is_present(self.path.with_name(DISAGREEMENT_NAME)):  # a start may complete the install
            self.keep_differing(index)
        with freed_in_background(self.path) if can_rename_over_open(self.path) else nullcontext():
            self.received.install(index, self.path)
        self._crash_note.clear()
        if PINS_MAPPED_FILES:
            with suppress(OSError):
                remove_file(self.path.with_name(STAND_IN_NAME))

    def clean(self, up_to_index: int | None = None) -> None:
        try:
            self.received.clean(up_to_index)
        except OSError as error:
            if up_to_index is None:  # a start must not find a database of an earlier run
                raise
            self._log.warn("failed to remove a received database", error=error)


def _check_rows(backend: Backend) -> None:
    """Raise BackendCorrupt for any damage that reads would not notice. A member can run with the rest."""
    for findings in CrossCheck(backend, backend.explain, ROWS_MAX).steps():
        for finding in findings:
            if not finding.is_record:
                raise damaged(backend.path, finding.reason)
