"""Runs a member under callgrind, and reads how many instructions all its threads have executed."""

import re
import shutil
import subprocess
import time
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.tools import ToolMissing

from .loads import FLUSH_PUTS, UNFLUSHED_PUTS

if TYPE_CHECKING:
    from collections.abc import Callable

IDLE_LOOKS, LOOK_S = 5, 0.02
# Runs in place of the `etcdpy` command. Valgrind cannot map a terabyte. And it makes each write of the log so
# slow that the member would treat the disk as slow, so the clock that measures such durations stands still.
# The timers of deadlines and leases do not run either, or their share would grow on a busy machine.
# Nor do members compare their stored checksums, which waits for a quiet second and would fall into any load.
# Flushes follow the revision. By the member's own rule, chance would decide how many fall into a load, and
# whether a list finds unflushed changes.
MEMBER_PROGRAM = f"""
import sys, time, types, lmdb
time.perf_counter = float
def with_small_map(opener):
    return lambda *arguments, **options: opener(*arguments, **options | dict(map_size=1 << 30))
lmdb.open, lmdb.Environment = with_small_map(lmdb.open), with_small_map(lmdb.Environment)
from etcdpy.api.rpc.port import listeners
timer = types.SimpleNamespace(cancel=lambda: None)
wheel = listeners.TimerWheel(types.SimpleNamespace(time=time.monotonic, call_later=lambda *_: timer))
listeners.TimerWheel = lambda loop: wheel
from etcdpy.server.tasks.lease_expiry import LeaseExpiry
LeaseExpiry.tick = lambda *_: None
from etcdpy.server.agreement.comparison import Comparison
Comparison._next_stored_span = lambda *_: None
from etcdpy.server.tasks.raft_snapshots import RaftSnapshots
def maybe_flush(snapshots, maybe_snapshot=RaftSnapshots.maybe_snapshot):
    state = snapshots._member.state
    due = (state.store.revision - 1 + {UNFLUSHED_PUTS}) // {FLUSH_PUTS}
    if due > maybe_flush.done:
        maybe_flush.done = due
        state.backend.flush()
    maybe_snapshot(snapshots)
RaftSnapshots.maybe_snapshot, maybe_flush.done = maybe_flush, 0
from etcdpy.commands.cli import main
sys.exit(main())
"""


class Callgrind:
    """Counts for one process, which is started with `prefix`. It writes its profiles into `directory`."""

    def __init__(self, directory: Path) -> None:
        if shutil.which("valgrind") is None:
            raise ToolMissing("apt-get install valgrind")
        self._output = directory / "callgrind"
        self._dumps = 0
        self.prefix = (
            *("env", "PYTHONHASHSEED=0", "valgrind", "--tool=callgrind", "--instr-atstart=no"),
            f"--callgrind-out-file={self._output}",
        )

    def count(self, pid: int, load: Callable[[], int]) -> tuple[int, Path]:
        """Return the instructions for each call of a load, and the file with their profile."""
        wait_until_idle(pid, IDLE_LOOKS)
        _control(pid, "--zero" if self._dumps else "--instr=on")
        calls = load()
        wait_until_idle(pid, IDLE_LOOKS)
        _control(pid, "--dump")
        self._dumps += 1
        profile = self._output.with_suffix(f".{self._dumps}")
        total = re.search(r"^summary: (\d+)", profile.read_text(), re.MULTILINE)
        if total is None:
            raise RuntimeError(f"{profile} has no summary")
        return round(int(total[1]) / calls), profile


def _control(pid: int, command: str) -> None:
    subprocess.run(["callgrind_control", command, str(pid)], capture_output=True, check=True)


def wait_until_idle(pid: int, looks: int = 1) -> None:
    """Wait until the member has finished what follows the responses, such as a flush."""
    idle_looks = 0
    while idle_looks < looks:
        time.sleep(LOOK_S if idle_looks else LOOK_S / 20)
        threads = Path(f"/proc/{pid}/task").glob("*/stat")
        states = {thread.read_text().rpartition(")")[2].split()[0] for thread in threads}
        idle_looks = idle_looks + 1 if states == {"S"} else 0
