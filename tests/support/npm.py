"""Packages of npm for tests."""

import subprocess
from typing import TYPE_CHECKING

from .tiers import installed_program

if TYPE_CHECKING:
    from pathlib import Path

SECONDS_MAX = 180


def install_package(package: str, directory: Path) -> Path:
    """Install a package and return the directory `node_modules`. The test is skipped without npm."""
    npm = installed_program("npm")
    flags = ["--no-audit", "--no-fund", "--ignore-scripts", "--no-package-lock"]
    installed = subprocess.run(
        [npm, "install", "--prefix", str(directory), *flags, package],
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        check=False,
    )
    assert installed.returncode == 0, installed.stderr[-4000:]
    return directory / "node_modules"
