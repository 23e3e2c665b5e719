"""A member that is stopped before any disk operation, or during a write, keeps all acknowledged changes.

The scenarios in `lives` include all kinds of operations: a new log and its segments, appends, raft snapshots
and purges, flushes of the backend, compactions, a defragmentation, a snapshot for a client, self-maintenance,
and the commands of etcdpyutl. The slow test stops at each step, the quick one at a sample of them.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.crash.lives import SCENARIOS
from tests.crash.preloading import built_library

pytestmark = pytest.mark.release

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
MEMORY = Path("/dev/shm")
SECONDS_MAX = 600
ON_SHARES = ("member@smb", "conversion@nfs", "conversion@smb", "install@smb")


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("library")
    built_library("file_systems", directory)
    return built_library("stop_at", directory)


def stop_at_steps(library: Path, place: Path, scenario: str, first: int, every: int) -> int:
    """Stop the scenario at these steps and check it each time. Return the number of stops.

    `SCENARIO@NAME` runs it under the rules of a file system from `file_systems.c`.
    """
    scenario, _, rules = scenario.partition("@")
    libraries = f"{library.with_name('file_systems.so')} {library}" if rules else str(library)
    done = subprocess.run(
        [sys.executable, "-m", "tests.crash.stopping", scenario, str(first), str(every), str(place)],
        cwd=ROOT,
        env=os.environ | {"LD_PRELOAD": libraries, "FILE_SYSTEM": rules},
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return int(done.stdout.split()[-2])


def place(tmp_path: Path) -> Path:
    """Return a directory in memory, where syncs are fast. This test does not simulate a loss of power."""
    return MEMORY if MEMORY.is_dir() else tmp_path


@pytest.mark.parametrize(
    ("scenario", "every"),
    [("member", 17), ("restore", 9), ("install", 11), ("replacement@nfs", 1), ("replacement@smb", 1)],
)
def test_acknowledged_changes_survive_a_stop_at_some_steps(
    library: Path, tmp_path: Path, scenario: str, every: int
) -> None:
    assert stop_at_steps(library, place(tmp_path), scenario, 3, every) > 10


@pytest.mark.timeout(900)
@pytest.mark.parametrize("scenario", [*(name for name in SCENARIOS if name != "replacement"), *ON_SHARES])
def test_acknowledged_changes_survive_a_stop_at_every_step(
    library: Path, tmp_path: Path, scenario: str
) -> None:
    assert stop_at_steps(library, place(tmp_path), scenario, 1, 1) > 50
