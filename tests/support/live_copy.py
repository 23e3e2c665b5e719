"""Copies the directory of a running member, as a kill would leave it."""

import shutil
lazy from pathlib import Path

from tests.support.waiting import eventually


def copy_live(source: Path, target: Path) -> Path:
    """The member's threads purge files in the background, so repeat a copy during which any has changed."""

    def is_copied() -> bool:
        shutil.rmtree(target, ignore_errors=True)
        before = _versions(source)
        shutil.copytree(source, target)
        return _versions(source) == before

    eventually(is_copied)
    return target


def _versions(directory: Path) -> dict[Path, int]:
    return {path: path.stat().st_mtime_ns for path in directory.rglob("*")}
