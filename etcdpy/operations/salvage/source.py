"""Checks and opens the source of a salvage, for the commands `salvage` and `recover`."""

import sqlite3
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import IO, Final
lazy from pathlib import Path

from etcdpy.foundation.paths import is_directory
from etcdpy.foundation.text_input import read_password_file
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError, value_errors
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.database import require_exists
from etcdpy.operations.offline.new_member import MemberData, alarm_warnings, data_of
from etcdpy.operations.offline.revision_bump import SUGGESTED_BUMP
from etcdpy.operations.salvage.rebuild import Rebuilt, rebuilt
from etcdpy.operations.salvage.report import Result, write_json, write_text
from etcdpy.server.startup.unfinished_recovery import unfinished_exchange
from etcdpy.state.auth import passwords
from etcdpy.storage import wal
from etcdpy.storage.backend import Bucket
lazy from etcdpy.server.startup.bootstrap import Layout

_SCRATCH_CACHE_KIB: Final = 32 << 10
_SCRATCH_SETTINGS: Final = (
    "locking_mode = EXCLUSIVE",
    "journal_mode = OFF",
    "synchronous = OFF",
    f"cache_size = -{_SCRATCH_CACHE_KIB}",
)
_REPORT_MEMORY_BYTES: Final = 1 << 20


@contextmanager
def salvaged_data(
    source: Layout, scratch_dir: Path, root_password_file: str, bump: int | None
) -> Iterator[tuple[Rebuilt, MemberData]]:
    """Yield what is intact in a data directory. Refuse if its last revision is lost and `bump` is None."""
    root_hash = read_root_password(root_password_file)
    with (
        _scratch_database(scratch_dir / "scratch.db") as scratch,
        rebuilt(source, scratch, scratch_dir, root_hash) as salvaged,
    ):
        if salvaged.has_lost_bump and bump is None:
            raise CommandError(
                "the last revision is unknown, and an earlier restore or salvage may have raised it far "
                f"above {salvaged.highest_revision}, the highest one found. Pass "
                f"{SUGGESTED_BUMP}, or watchers will miss events"
            )
        with data_of(salvaged.state.backend, salvaged.identity_rows) as data:
            salvaged.report.warnings += alarm_warnings(data.contents.items(Bucket.ALARM))
            yield salvaged, data


def write_report(salvaged: Rebuilt, data_dir: Path, output: IO[str], revision: int, *, is_json: bool) -> None:
    keys = salvaged.state.store.range(b"\0", b"\0", count_only=True).count
    write = write_json if is_json else write_text
    write(output, salvaged.report, Result(data_dir, keys, revision))


def spooled_report(directory: Path) -> IO[str]:
    """Return a buffer for a report. A long one spills into `directory`, as the machine may have no /tmp."""
    return tempfile.SpooledTemporaryFile(_REPORT_MEMORY_BYTES, "w+", encoding="utf-8", dir=str(directory))


def check_source(source: Layout, allows_missing_log: bool, *, has_separate_log: bool = False) -> None:
    """Raise CommandError unless this is a data directory whose log is present or may be missing."""
    require_exists(source.data_dir)
    # `recover --in-place` moves a member's old files into a copy. If that was interrupted, the copy is as
    # incomplete as the member itself, so refuse both.
    if reason := unfinished_exchange(resolve_layout(str(source.snap_dir.absolute().parent.parent), "")):
        raise CommandError(reason)
    if has_separate_log and not wal.exists(source.wal_dir):
        raise CommandError(f"--from-wal-dir: {source.wal_dir} holds no log")
    if not is_directory(source.snap_dir) and not is_directory(source.wal_dir):
        raise CommandError(f"{source.data_dir} is not a data directory: it has no member/snap and no log")
    if not wal.exists(source.wal_dir) and not allows_missing_log:
        raise CommandError(
            f"{source.wal_dir} holds no log, so writes would be lost. If the member has a --wal-dir, pass "
            "it as --from-wal-dir. If the log is lost, pass --allow-missing-log"
        )


def check_apart(target: Layout, sources: Sequence[Path], command: str) -> None:
    """Raise CommandError if a new directory is inside a source's, or contains it."""
    for new in (target.data_dir, target.wal_dir):
        for old in sources:
            if new.resolve().is_relative_to(old.resolve()):
                raise CommandError(f"{new} is inside {old}, which {command} leaves unchanged")
            if old.resolve().is_relative_to(new.resolve()):
                raise CommandError(f"{new} contains {old}, which {command} leaves unchanged")


def read_root_password(file: str) -> bytes | None:
    """Return the hash of the password in a file, if one is given."""
    if not file:
        return None
    with value_errors("--root-password-file: {}", code=EXIT_BAD_ARGUMENTS):
        password = read_password_file(file).encode()
    if len(password) > passwords.PASSWORD_BYTES_MAX:
        raise CommandError(
            f"--root-password-file: {file} must have 1 to {passwords.PASSWORD_BYTES_MAX} bytes",
            EXIT_BAD_ARGUMENTS,
        )
    return passwords.hash_password(password, passwords.COST_DEFAULT)


@contextmanager
def _scratch_database(path: Path) -> Iterator[sqlite3.Connection]:
    """Yield a temporary database, which keeps the memory use independent of the number of keys."""
    path.touch(0o600)  # SQLite does not say why it cannot create a file
    try:
        with closing(sqlite3.connect(path)) as scratch:
            for setting in _SCRATCH_SETTINGS:
                scratch.execute(f"PRAGMA {setting}")
            yield scratch
    except sqlite3.OperationalError as error:
        raise CommandError(f"cannot write {path}: {error}") from error
    except sqlite3.DatabaseError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_CORRUPT:  # SQLite's name for a read that gives EIO
            raise
        raise CommandError(f"cannot read {path}: disk I/O error") from error
    finally:
        path.unlink(missing_ok=True)
