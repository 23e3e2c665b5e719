"""A file that cannot be examined or read gives an error. It never counts as absent, empty or damaged."""

import asyncio
import errno
import os
import shutil
import sqlite3
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock, patch

import pytest

from etcdpy import embed
from etcdpy.commands.utl import main as utl
from etcdpy.config.logs.logger import Logger
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.systems.files import posix_files
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.unflushed import UNCHECKED, check_against_log
from etcdpy.operations.root_user import read_switch
from etcdpy.server.repair.repair_log import RepairLog
from etcdpy.server.startup.bootstrap import STAGING_NAME
from etcdpy.server.startup.databases import DatabaseFiles
from etcdpy.storage import wal
from etcdpy.storage.backend import Backend, BackendCorrupt, BackendError, Bucket
from etcdpy.storage.backend.outlines import read_outlines
from tests.support import inprocess

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.config.settings import Config

pytestmark = pytest.mark.land

DATABASE = "member/snap/db"


@contextmanager
def failing(function: str, path: Path, number: int) -> Iterator[None]:
    """Make `os.stat` or a method of `Path` fail for one file. Like a read, the method names no file."""
    owner = os if function == "stat" else Path
    real = getattr(owner, function)

    def call(asked: Any, *arguments: Any, **options: Any) -> Any:
        if str(asked) == str(path):
            raise OSError(number, os.strerror(number), *([str(path)] if owner is os else []))
        return real(asked, *arguments, **options)

    with patch.object(owner, function, call):
        yield


def run_member(config: Config) -> None:
    async def run() -> None:
        server = await embed.start(config, Logger.silent())
        await inprocess.put(server, b"key", b"value")
        await server.stop()

    asyncio.run(run())


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Config:
    (config,) = inprocess.configurations(tmp_path_factory.mktemp("original"), 1, unsafe_no_fsync=True)
    run_member(replace(config, heartbeat_interval_ms=10, election_timeout_ms=100))
    for segment in config.data_dir.glob("member/wal/*.wal"):
        segment.write_bytes(segment.read_bytes().rstrip(b"\0") + bytes(4096))  # copies are then small
    return config


@pytest.fixture
def config(original: Config, tmp_path: Path) -> Config:
    return replace(original, data_dir=shutil.copytree(original.data_dir, tmp_path / "data"))


@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES])
def test_salvage_builds_nothing_without_a_database_that_it_cannot_examine(
    config: Config, tmp_path: Path, capsys: pytest.CaptureFixture[str], number: int
) -> None:
    path = config.data_dir / DATABASE
    with failing("stat", path, number):
        assert utl.main(["salvage", str(config.data_dir), f"--data-dir={tmp_path / 'new'}"]) == 1
    assert f"{path}: {os.strerror(number).lower()}" in capsys.readouterr().err
    assert not (tmp_path / "new").exists()


def test_a_running_member_does_not_call_its_database_removed(config: Config) -> None:
    path = config.data_dir / DATABASE

    async def run() -> Exception:
        server = await embed.start(config, Logger.silent())
        with failing("stat", path, errno.ESTALE):
            server.member.state.backend.put(Bucket.META, b"key", b"value")
            server.member.state.backend.flush(lambda _error: None)
            error = await asyncio.wait_for(server.failed, 60)
        await server.stop()
        return error

    error = asyncio.run(run())
    assert isinstance(error, BackendError)
    assert not isinstance(error, BackendCorrupt)
    assert f"{os.strerror(errno.ESTALE)}: '{path}'" in str(error)


@pytest.mark.parametrize(
    "name", ["wal/history", "wal/origin", "wal/recovery", "wal/fenced", "wal/exemptions", "snap/disagreement"]
)
def test_a_member_does_not_start_without_a_small_file(config: Config, name: str) -> None:
    path = config.data_dir / "member" / name
    path.touch()
    with failing("read_bytes", path, errno.EIO), pytest.raises(OSError, match="Input/output") as raised:
        run_member(config)
    assert raised.value.filename == str(path)


def test_a_failed_read_erases_no_repair(tmp_path: Path) -> None:
    repairs = RepairLog(wal.RealFiles(), tmp_path, lambda: 10**18)
    repairs.add()
    known = repairs.recent()
    with failing("read_bytes", repairs.path, errno.EIO):
        assert repairs.recent() == known == [10**9]
        with pytest.raises(OSError, match="repairs"):
            repairs.add()
    repairs.add()
    assert repairs.recent() == 2 * known


def test_a_database_is_not_taken_for_complete_if_its_log_is_unreadable(
    config: Config, capsys: pytest.CaptureFixture[str]
) -> None:
    path = config.data_dir / DATABASE
    check_against_log(path, 1 << 40, needs_all_writes=True)
    with patch.object(wal.RealFiles, "read_at", Mock(side_effect=PermissionError(errno.EACCES, "denied"))):
        with pytest.raises(CommandError, match=f"{UNCHECKED}.*denied"):
            check_against_log(path, 1 << 40, needs_all_writes=True)
        check_against_log(path, 1 << 40, needs_all_writes=False)
    assert UNCHECKED in capsys.readouterr().err


@pytest.mark.parametrize(("number", "status"), [(errno.EACCES, 1), (errno.EIO, 0)])
def test_only_a_bad_disk_lets_unread_data_be_set_aside(
    config: Config, capsys: pytest.CaptureFixture[str], number: int, status: int
) -> None:
    with failing("read_bytes", config.data_dir / "member/wal/recovery", number):
        assert utl.main(["recover", f"--data-dir={config.data_dir}", "--set-aside"]) == status
    assert os.strerror(number).lower() in capsys.readouterr().err.lower()
    assert (config.data_dir / DATABASE).exists() == bool(status)


def test_a_database_that_cannot_be_opened_is_not_taken_for_one_without_a_login(config: Config) -> None:
    path = config.data_dir / DATABASE
    assert read_switch(path) is None
    with failing("open", path, errno.EACCES), pytest.raises(ConfigError, match="Permission denied"):
        read_switch(path)


def test_nothing_is_built_on_a_staged_file_that_cannot_be_removed(
    config: Config, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    shutil.copytree(config.data_dir / "member/snap", tmp_path / "new" / STAGING_NAME / "member/snap")
    unlink = os.unlink
    errors = [OSError(errno.EIO, "the first removal fails")]

    def fail_once(path: Any, **options: Any) -> None:
        if path == "db" and errors:
            raise errors.pop()
        unlink(path, **options)

    with patch("os.unlink", fail_once):
        assert utl.main(["salvage", str(config.data_dir), f"--data-dir={tmp_path / 'new'}"]) == 1
    assert "the first removal fails" in capsys.readouterr().err
    assert not (tmp_path / "new" / "member").exists()


def test_salvage_names_its_scratch_file_if_that_is_unreadable(
    config: Config, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    error = sqlite3.DatabaseError("database disk image is malformed")
    error.sqlite_errorcode = sqlite3.SQLITE_CORRUPT  # what SQLite makes of EIO
    with patch("sqlite3.connect", Mock(side_effect=error)):
        assert utl.main(["salvage", str(config.data_dir), f"--data-dir={tmp_path / 'new'}"]) == 1
    assert "scratch.db: disk I/O error" in capsys.readouterr().err


def test_a_kept_database_is_not_replaced_after_an_outdated_stat(config: Config) -> None:
    path = config.data_dir / DATABASE
    kept = path.with_name("db.differed-7")
    kept.write_bytes(b"earlier")
    with failing("stat", kept, errno.ENOENT):
        DatabaseFiles(config, path, Mock(), Logger.silent()).keep_differing(7)
    assert kept.read_bytes() == b"earlier"


@pytest.mark.parametrize(("number", "kind"), [(errno.ESTALE, OSError), (errno.EIO, BackendCorrupt)])
def test_a_snapshot_takes_only_a_bad_block_for_damage(
    config: Config, number: int, kind: type[Exception]
) -> None:
    backend = Backend.open(config.data_dir / DATABASE)
    with patch.object(posix_files, "pread", Mock(side_effect=OSError(number, "failed"))), pytest.raises(kind):
        read_outlines(backend.database, b"", b"\xff", 10)
    backend.abandon()
