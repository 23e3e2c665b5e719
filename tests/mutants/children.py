"""Forked processes that may crash, hang or use up their memory without harm to the run."""

import contextlib
import json
import os
import resource
import signal
import tempfile
import traceback
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator

MEMORY_BYTES_MAX = 3 << 30
TIMEOUTS = (-signal.SIGPROF, -signal.SIGALRM)


def in_child(work: Iterator[Any]) -> tuple[list[Any], int]:
    """Run a generator in a forked process. Return its values, which pass through JSON, and the exit code."""
    with tempfile.TemporaryFile("w+") as results:
        if (pid := os.fork()) == 0:
            try:
                os.setsid()
                resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
                with contextlib.suppress(ValueError):  # macOS refuses this limit
                    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
                for value in work:
                    print(json.dumps(value), file=results, flush=True)
                os._exit(0)
            except BaseException:  # noqa: BLE001 - the child must not return to its caller
                traceback.print_exc()
            finally:
                os._exit(1)
        try:
            _, status = os.waitpid(pid, 0)
        finally:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(pid, signal.SIGKILL)  # also ends the servers that it left behind
        results.seek(0)
        return [json.loads(line) for line in results], os.waitstatus_to_exitcode(status)


def limit_time(cpu_s: float, wall_s: float) -> None:
    """Let the kernel end this process after either time. A mutant could catch an exception."""
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.setitimer(signal.ITIMER_PROF, cpu_s)
    signal.setitimer(signal.ITIMER_REAL, wall_s)
