"""Stops a scenario before each of its disk operations in turn, restarts it and checks the result.

    LD_PRELOAD=stop_at.so python -m tests.crash.stopping SCENARIO FIRST EVERY PLACE

The process imports everything once and forks. One child runs the scenario and is stopped at step n. The next
one starts with the files that are left and checks them. `test_crash_steps` builds the library from
`stop_at.c` and runs this module.
"""

import ctypes
import os
import shutil
import signal
import sys
import traceback
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

from .lives import SCENARIOS, set_small_limits

if TYPE_CHECKING:
    from collections.abc import Callable

    from .lives import Interruptible

STOPPED = 137
CHILD_SECONDS_MAX = 60

shim: Any = ctypes.CDLL(None)
shim.stop_at.argtypes = [ctypes.c_long]
shim.steps_done.restype = ctypes.c_long


def in_child(work: Callable[[], None]) -> int:
    """Run `work` in a child.

    Return its exit status: 0, `STOPPED`, or 1 after a traceback on standard error.
    """
    child = os.fork()
    if child == 0:
        status = 1
        try:
            signal.alarm(CHILD_SECONDS_MAX)
            work()
            status = 0
        except BaseException:  # noqa: BLE001  # reported by the exit status
            traceback.print_exc()
        finally:
            sys.stderr.flush()
            os._exit(status)
    _, ended = os.waitpid(child, 0)
    return os.waitstatus_to_exitcode(ended)


def count_steps(scenario: Interruptible, directory: Path) -> int:
    """Return the number of steps of the scenario."""
    reader, writer = os.pipe()

    def work() -> None:
        scenario.begin(directory)
        shim.stop_at(1 << 40)
        scenario.run(directory, lambda _: None)
        os.write(writer, b"%d" % shim.steps_done())

    status = in_child(work)
    assert status == 0, status
    steps = int(os.read(reader, 20))
    os.close(reader)
    os.close(writer)
    return steps


def stop_and_check(scenario: Interruptible, directory: Path, step: int) -> bool:
    """Stop at one step and check the result. Return False if the scenario ended before that step."""
    reader, writer = os.pipe()

    def first() -> None:
        scenario.begin(directory)
        shim.stop_at(step)
        scenario.run(directory, lambda acknowledged: _report(writer, acknowledged))
        shim.stop_at(0)

    ended = in_child(first)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        reported = pipe.read()
    assert ended in (0, STOPPED), f"step {step}: it ended with {ended}"
    acknowledged = reported[-1] if reported else 0
    assert in_child(lambda: scenario.check(directory, acknowledged)) == 0, f"step {step}: see above"
    return ended == STOPPED


def _report(writer: int, acknowledged: int) -> None:
    os.write(writer, bytes((acknowledged,)))


def main() -> int:
    name, first, every, place = sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), Path(sys.argv[4])
    set_small_limits()
    with TemporaryDirectory(dir=place) as temporary:
        here = Path(temporary)
        scenario = SCENARIOS[name](here)
        scenario.prepare()
        total = count_steps(scenario, here / "count")
        checked = 0
        for step in range(first, total + 1, every):
            for sign in (1, -1):
                checked += stop_and_check(scenario, here / "member", sign * step)
                shutil.rmtree(here / "member", ignore_errors=True)
    sys.stdout.write(f"{total} steps, stopped and checked {checked} times\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
