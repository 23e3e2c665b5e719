"""Runs a server on a small volume, in a mount namespace of its own."""

import subprocess
from typing import TYPE_CHECKING

import pytest

from tests.support.programs import Kind, candidate_kind
from tests.support.server import Server

if TYPE_CHECKING:
    from pathlib import Path

# Runs a member on a small file system in its own mount namespace, which ends with it.
MOUNT = 'mount -t tmpfs -o size="$0",mode=700 tmpfs "$1" && shift && exec "$@"'
NAMESPACE = ("unshare", "--user", "--map-root-user", "--mount")


def with_small_disk(directory: Path, size: str) -> tuple[str, ...]:
    """Return the beginning of a command for which `directory / "data"` is a volume of this size."""
    if subprocess.run([*NAMESPACE, "true"], check=False, capture_output=True).returncode:
        pytest.skip("needs a mount namespace")
    (directory / "data").mkdir()
    return (*NAMESPACE, "sh", "-c", MOUNT, size, str(directory / "data"))


def on_small_disk(directory: Path, size: str, *flags: str) -> Server:
    command = with_small_disk(directory, size)
    return Server(Kind("etcdpy", (*command, *candidate_kind("etcdpy").command)), directory, flags)
