"""If a system call on a data directory or an archive fails, the result is right or an error names it.

`failing` has the whole rule. The slow test fails each call of each scenario, and the other ones a sample.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.crash.failing_scenarios import SCENARIOS
from tests.crash.preloading import built_library

pytestmark = pytest.mark.land

MEMORY = Path("/dev/shm")  # syncs are fast there
SECONDS_MAX = 900
KINDS = (
    "access fallocate fstat link lock mkdir mmap open opendir read readdir rename stat statfs sync truncate "
    "unlink write"
)
# Faults that have found bugs.
REGRESSIONS = (
    r"EIO once at read \S+\.snap .*valid_snapshots.*:_open_parts(?!.*:_stand_in)",
    r"EIO once at sync \S+\.wal .*:_close_files",
    r"EIO once at lock \./result\S+new-lock .*:write_database .*:restore",
    r"EIO once at fstat \./snapshot .*:map_file",
    r"EIO from rename \S+db\.tmp\.new .*:step < \S+:_run$",
    r"EIO once at (rename|opendir) \S+ .*receiving:\d+:(install|clean) .*:_replace_state",
    r"EACCES once at open \S+before\S+/db in \S+:_read_intact_head .*:read_copy",
)


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return built_library("fail_at", tmp_path_factory.mktemp("library"))


def sweep(library: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    place = MEMORY if MEMORY.is_dir() else library.parent
    return subprocess.run(
        [sys.executable, "-m", "tests.crash.failing", place, *arguments],
        cwd=Path(__file__).parents[2],
        # Compiled code has no frames, by which the calls are told apart.
        env=os.environ | {"LD_PRELOAD": str(library), "ETCDPY_PURE": "1"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=SECONDS_MAX,
        check=False,
    )


def count_faults(output: str) -> int:
    return sum(map(int, re.findall(r"(\d+) faults", output)))


@pytest.mark.timeout(SECONDS_MAX)
def test_a_sample_of_failed_calls_loses_nothing(library: Path) -> None:
    done = sweep(library, *SCENARIOS, "--every=150", f"--match={'|'.join(REGRESSIONS)}")
    assert done.returncode == 0, done.stdout
    assert count_faults(done.stdout) > len(SCENARIOS)
    assert set(" ".join(re.findall("kinds: (.*)", done.stdout)).split()) >= set(KINDS.split())


@pytest.mark.release
@pytest.mark.timeout(SECONDS_MAX)
def test_the_sweep_notices_an_error_that_is_taken_for_a_missing_file(library: Path) -> None:
    calls = r"EIO once at stat \S+/snap/db in \S+ < \S+:(__init__|open_database|_check_is_in_place) "
    done = sweep(library, "restart", "salvage", "--control", "--every=0", f"--match={calls}")
    found = "\0".join(done.stdout.split("FOUND in "))
    assert re.search(r"\0restart: [^\0]*:__init__[^\0]*failed to find database", found), done.stdout
    assert re.search(r"\0restart: [^\0]*was removed", found), done.stdout
    assert re.search(r"\0salvage: [^\0]*:open_database", found), done.stdout


@pytest.mark.release
@pytest.mark.timeout(SECONDS_MAX)
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_no_failed_call_loses_anything(library: Path, scenario: str) -> None:
    done = sweep(library, scenario)
    sys.stdout.write(done.stdout)
    assert done.returncode == 0
    assert count_faults(done.stdout) > 30
