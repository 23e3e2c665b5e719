"""The command `salvage`: checks its arguments, and writes the salvaged state as a restore would."""

from __future__ import annotations

import shutil
import sqlite3
import sys
import tempfile
from contextlib import closing, contextmanager
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final

from etcdpy.commands.commandline.errors import EXIT_BAD_ARGUMENTS, EXIT_BAD_FEATURE, CommandError
from etcdpy.commands.utl.data_directory import create_data_directory, resolve_layout
from etcdpy.commands.utl.database import REVISION_MAX, Contents, require_exists
from etcdpy.commands.utl.lock import lock_for_reading
from etcdpy.commands.utl.salvage.rebuild import rebuilt
from etcdpy.commands.utl.salvage.report import Result, write_json, write_text
from etcdpy.commands.utl.snapshot import read_member_flags, write_member
from etcdpy.server.apply.alarms import CORRUPT, NOSPACE
from etcdpy.server.base.extension import Extension
from etcdpy.server.snapshots import database, describe
from etcdpy.state.auth import passwords
from etcdpy.state.mvcc.records import main_of
from etcdpy.storage import wal
from etcdpy.storage.backend import Bucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from etcdpy.commands.commandline.parser import Options
    from etcdpy.commands.utl.salvage.rebuild import Rebuilt
    from etcdpy.server.startup.bootstrap import Layout
    from etcdpy.state.cluster.bootstrap import Cluster

_WRITERS: Final = {"simple": write_text, "json": write_json}
_SCRATCH_CACHE_KIB: Final = 32 << 10

# A longer report waits in the new directory, because the machine may have no temporary one.
REPORT_MEMORY_BYTES = 1 << 20


def salvage(arguments: Sequence[str], options: Options) -> None:
    """Create a new single-member cluster from a damaged data directory, and print what is lost."""
    if options.text("write-out") not in _WRITERS:
        raise CommandError("salvage supports the output formats simple and json", EXIT_BAD_FEATURE)
    if len(arguments) != 1 or not arguments[0]:
        raise CommandError("salvage requires exactly one argument, the data directory", EXIT_BAD_ARGUMENTS)
    source = resolve_layout(arguments[0], options.text("from-wal-dir"))
    cluster, target = read_member_flags(options)
    _check_flags(options, cluster)
    check_source(source, options, has_wal_flag=bool(options.text("from-wal-dir")))
    check_apart(target, (source.data_dir, source.snap_dir, source.wal_dir), "salvage")
    bump = options.number("bump-revision")
    # The report is printed only when the directory is complete, and the scratch database is gone by then.
    with (
        tempfile.SpooledTemporaryFile(
            REPORT_MEMORY_BYTES, "w+", encoding="utf-8", dir=str(target.data_dir)
        ) as output,
        lock_for_reading(source, options.seconds("timeout")),
    ):
        with create_data_directory(target) as staging:
            write_salvaged(source, staging, cluster, options, lambda highest: highest + bump, output)
            output.seek(0)
        shutil.copyfileobj(output, sys.stdout)


def write_salvaged(
    source: Layout,
    staging: Layout,
    cluster: Cluster,
    options: Options,
    new_revision: Callable[[int], int],
    output: IO[str],
) -> int:
    """Write the new member and the report, and return the member's first revision.

    Args:
        new_revision: receives the highest revision that was found, and returns the one to begin at.
    """
    root_hash = _read_root_password(options.text("root-password-file"))
    with (
        _scratch_database(staging.data_dir / "scratch.db") as scratch,
        rebuilt(source, scratch, staging.data_dir, root_hash) as salvaged,
    ):
        if salvaged.has_lost_bump and "bump-revision" not in options.given:
            raise CommandError(
                "the last revision is unknown, and an earlier restore or salvage may have raised it far "
                f"above {salvaged.highest_revision}, the highest one found. Pass a --bump-revision above "
                "every revision that clients have seen, or watchers will miss events. By default, each "
                f"salvage adds {options.number('bump-revision')}"
            )
        # The changes of listed keys have taken revisions, which can be more than a small bump.
        revision = max(new_revision(salvaged.highest_revision), salvaged.state.store.revision + 1)
        _write_member(salvaged, staging, cluster, revision)
        keys = salvaged.state.store.range(b"\0", b"\0", count_only=True).count
        write = _WRITERS[options.text("write-out")]
        write(output, salvaged.report, Result(Path(options.text("data-dir")), keys, revision))
    return revision


def _check_flags(options: Options, cluster: Cluster) -> None:
    if not options.text("data-dir"):
        raise CommandError("--data-dir must name the new directory", EXIT_BAD_ARGUMENTS)
    if len(cluster.members) != 1:
        raise CommandError(
            "--initial-cluster must have one member: salvage it, and then let the others join",
            EXIT_BAD_ARGUMENTS,
        )
    check_bump(options)


def check_bump(options: Options) -> None:
    if not 0 < options.number("bump-revision") <= REVISION_MAX // 4:
        raise CommandError(f"--bump-revision must be between 1 and {REVISION_MAX // 4}", EXIT_BAD_ARGUMENTS)


def check_source(source: Layout, options: Options, *, has_wal_flag: bool) -> None:
    """Raise CommandError unless this is a data directory whose log is present or may be missing."""
    require_exists(source.data_dir)
    if has_wal_flag and not wal.exists(source.wal_dir):
        raise CommandError(f"--from-wal-dir: {source.wal_dir} holds no log")
    if not source.snap_dir.is_dir() and not source.wal_dir.is_dir():
        raise CommandError(f"{source.data_dir} is not a data directory: it has no member/snap and no log")
    if not wal.exists(source.wal_dir) and not options.is_set("allow-missing-log"):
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


def _read_root_password(file: str) -> bytes | None:
    """Return the hash of the password in a file, if one is given."""
    if not file:
        return None
    password = Path(file).read_bytes().rstrip(b"\r\n")
    if not 0 < len(password) <= passwords.PASSWORD_BYTES_MAX:
        raise CommandError(
            f"--root-password-file: {file} must have 1 to {passwords.PASSWORD_BYTES_MAX} bytes",
            EXIT_BAD_ARGUMENTS,
        )
    return passwords.hash_password(password, passwords.COST_DEFAULT)


@contextmanager
def _scratch_database(path: Path) -> Iterator[sqlite3.Connection]:
    """Yield a temporary database, which keeps the memory use independent of the number of keys."""
    try:
        with closing(sqlite3.connect(path)) as scratch:
            for setting in ("journal_mode = OFF", "synchronous = OFF", f"cache_size = -{_SCRATCH_CACHE_KIB}"):
                scratch.execute(f"PRAGMA {setting}")
            yield scratch
    except sqlite3.OperationalError as error:
        raise CommandError(f"cannot write {path}: {error}") from error
    finally:
        path.unlink(missing_ok=True)


def _write_member(salvaged: Rebuilt, staging: Layout, cluster: Cluster, revision: int) -> None:
    backend, alarms = salvaged.state.backend, salvaged.state.alarms
    for alarm in alarms.list(NOSPACE):  # the new member raises its own if it lacks space too
        alarms.deactivate(alarm.memberID, NOSPACE)
    if alarms.is_active(CORRUPT):
        salvaged.report.warn("the CORRUPT alarm is still set: check the data, then run `alarm disarm`")
    backend.flush_sync()
    last = backend.last(Bucket.KEY)
    bump = revision - (0 if last is None else main_of(last[0]))
    with backend.view() as view:
        head, version = describe(view, Extension)
        contents = Contents(database(view, head.conf_state, version), view.entries(Bucket.KEY), 0)
        write_member(contents, staging, cluster, bump, backend.items(Bucket.V2), salvaged.identity_rows)
