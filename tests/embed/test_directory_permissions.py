"""Permissions of data directories: new ones are private; other permissions are logged as a warning."""

import asyncio
import json
from typing import TYPE_CHECKING

import pytest

from etcdpy import embed
from etcdpy.config.logs.logger import Level, Logger
from etcdpy.config.settings import Config

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land


class PermissionWarnings:
    """Log sink that keeps the error texts of warnings about file permissions."""

    def __init__(self) -> None:
        self.errors: list[str] = []

    def write(self, line: bytes) -> None:
        parsed = json.loads(line)
        if parsed["msg"] == "check file permission":
            self.errors.append(parsed["error"])

    def close(self) -> None:
        pass


def warnings_at_start(directory: Path) -> list[str]:
    warnings = PermissionWarnings()

    async def run() -> None:
        server = await embed.start(Config.for_test(directory), Logger(Level.WARN, [warnings]))
        await server.stop()

    asyncio.run(run())
    return warnings.errors


def test_new_directories_are_private(tmp_path: Path) -> None:
    data = tmp_path / "etcd" / "data"
    assert warnings_at_start(data) == []
    created = [data.parent, data, *(path for path in data.rglob("*") if path.is_dir())]
    assert len(created) == 5
    assert {path.stat().st_mode & 0o777 for path in created} == {0o700}


def test_directory_that_others_can_read_is_used_with_a_warning(tmp_path: Path) -> None:
    data = tmp_path / "data"
    data.mkdir()
    data.chmod(0o755)
    assert warnings_at_start(data) == [
        f'directory "{data}" exist, but the permission is "drwxr-xr-x". The recommended permission is '
        '"-rwx------" to prevent possible unprivileged access to the data'
    ]
    assert data.stat().st_mode & 0o777 == 0o755


def test_a_start_closes_copied_files_to_other_users(tmp_path: Path) -> None:
    warnings_at_start(tmp_path)
    files = [tmp_path / "member/snap/db", *tmp_path.glob("member/wal/*.wal")]
    for path in files:
        path.chmod(0o644)
    warnings_at_start(tmp_path)
    assert [path.stat().st_mode & 0o777 for path in files] == [0o640, 0o640]
