"""Removes the named semaphores of a killed member.

On macOS, LMDB guards each database with two named semaphores, which only a clean close removes. The system
has 10,000 names until its next boot, so a test suite that kills its servers would use them up.
"""

import re
from contextlib import suppress
from typing import Final
lazy from pathlib import Path

from etcdpy.foundation.paths import list_directory
from etcdpy.foundation.systems import c_library
from etcdpy.foundation.systems.processes import LEAVES_SEMAPHORES

# LMDB stores both names at the start of the database's reader table.
_NAME: Final = re.compile(rb"/MDB[rw][!-~]+")


def remove_semaphores(data_dir: Path) -> None:
    """Remove the semaphores of a member that has exited. Its next start creates new ones."""
    if LEAVES_SEMAPHORES:
        for table in list_directory(data_dir / "member" / "snap", "*-lock"):
            with suppress(OSError):
                for name in _NAME.findall(table.read_bytes()):
                    c_library().sem_unlink(name)
