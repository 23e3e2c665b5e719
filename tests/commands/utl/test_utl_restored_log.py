"""A member with `--wal-dir` starts after a restore that lacked this flag."""

import asyncio
import shutil
from typing import TYPE_CHECKING

import pytest

from etcdpy import embed
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.server.member.origin import ORIGIN_NAME
from etcdpy.server.startup.bootstrap import DataDirectoryError
from etcdpy.server.startup.fence import FENCED_NAME
from tests.embed.used_directory import run_member

if TYPE_CHECKING:
    from pathlib import Path

    from tests.commands.utl.conftest import Utl

pytestmark = pytest.mark.land

KEYS = 3


def count_keys(directory: Path, wal_dir: str | None = "log") -> int:
    async def run() -> int:
        config = Config.for_test(directory / "data")
        config.wal_dir = None if wal_dir is None else directory / wal_dir
        server = await embed.start(config, Logger.silent())
        try:
            return server.member.state.store.range(b"\0", b"\0", count_only=True).count
        finally:
            await server.stop()

    return asyncio.run(run())


@pytest.fixture
def restored(utl: Utl, request: pytest.FixtureRequest) -> Path:
    """Restore into `data`, and return its log."""
    run_member(utl.directory / "old", KEYS)
    command = getattr(request, "param", "snapshot restore old/member/snap/db --skip-hash-check")
    utl.run_ok(*command.split(), "--data-dir=data")
    return utl.directory / "data/member/wal"


@pytest.mark.release
@pytest.mark.parametrize(
    "restored", ["snapshot restore old/member/snap/db --skip-hash-check", "recover old"], indirect=True
)
def test_the_member_moves_the_log(tmp_path: Path, restored: Path) -> None:
    origin = (restored / ORIGIN_NAME).read_bytes()
    assert [count_keys(tmp_path) for _ in range(2)] == [KEYS] * 2
    assert (tmp_path / "log" / ORIGIN_NAME).read_bytes() == origin
    assert not list(restored.iterdir())


@pytest.mark.release
@pytest.mark.parametrize("is_copied", [False, True])
def test_an_interrupted_move_is_finished(tmp_path: Path, restored: Path, is_copied: bool) -> None:
    shutil.copytree(restored, tmp_path / "log")
    if not is_copied:
        (segment,) = (tmp_path / "log").glob("*.wal")
        segment.rename(f"{segment}.tmp").write_bytes(b"partial")
        (tmp_path / "log" / FENCED_NAME).write_text("of the log that was deleted")
    assert count_keys(tmp_path) == KEYS
    assert not list(restored.iterdir())


def test_the_old_log_is_not_applied_to_the_restored_data(tmp_path: Path, restored: Path) -> None:
    shutil.copytree(tmp_path / "old/member/wal", tmp_path / "log")
    with pytest.raises(DataDirectoryError, match=f"move the files in {tmp_path}/log away"):
        count_keys(tmp_path)
    (tmp_path / "log").rename(tmp_path / "away")
    assert count_keys(tmp_path) == KEYS


@pytest.mark.release
def test_a_log_that_may_be_outdated_is_only_named(tmp_path: Path, restored: Path) -> None:
    assert count_keys(tmp_path, None) == KEYS
    with pytest.raises(DataDirectoryError, match=f"move the files in {restored} there"):
        count_keys(tmp_path)
    shutil.copytree(restored, tmp_path / "log", dirs_exist_ok=True)
    assert count_keys(tmp_path) == KEYS


def test_a_log_with_two_paths_is_not_removed_as_its_own_copy(
    tmp_path: Path, restored: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "log").symlink_to(restored)
    monkeypatch.setattr(type(tmp_path), "resolve", lambda path, **_: path.absolute())  # as for a bind mount
    assert count_keys(tmp_path) == KEYS
    assert list(restored.glob("*.wal"))
