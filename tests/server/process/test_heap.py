"""Freed memory goes back to the system."""

import platform
import subprocess
import sys

import pytest

from etcdpy.foundation.memory import own_bytes
from etcdpy.server.process.heap import CHECKS_WITHOUT_TRIM_MAX

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(platform.libc_ver()[0] != "glibc" or not own_bytes(), reason="needs glibc and /proc"),
]

# Runs in a process of its own, whose heap has no holes yet. The last block keeps the heap from shrinking.
PROGRAM = """
from etcdpy.foundation.memory import own_bytes
from etcdpy.server.process.heap import HeapTrimmer
trimmer, start = HeapTrimmer(), own_bytes()
blocks = [bytes([number % 256]) * 50_000 for number in range(1000)]
for _ in range({checks_in_use}):
    trimmer.check()
del blocks[:-1]
for _ in range({checks_after}):
    trimmer.check()
print(own_bytes() - start)
"""


@pytest.mark.parametrize(
    ("checks_in_use", "checks_after", "is_returned"),
    [
        (0, 0, False),
        (0, 1, True),
        (1, CHECKS_WITHOUT_TRIM_MAX - 1, False),
        (1, CHECKS_WITHOUT_TRIM_MAX, True),
    ],
)
def test_memory_is_returned_after_growth_or_after_a_minute(checks_in_use, checks_after, is_returned):
    program = PROGRAM.format(checks_in_use=checks_in_use, checks_after=checks_after)
    kept_bytes = int(subprocess.check_output([sys.executable, "-c", program]))
    assert kept_bytes < 10_000_000 if is_returned else kept_bytes > 40_000_000


# `_run` installs signal handlers, so it gets a process too. After each jump of the clock, the timers that are
# due run before that of the short sleep.
SERVER = """
import asyncio, signal, sys
from pathlib import Path
from etcdpy import embed
from etcdpy.lifecycle.program import _run
from etcdpy.server.process import heap

class JumpingLoop(asyncio.SelectorEventLoop):
    skipped_s = 0.0
    def time(self):
        return super().time() + self.skipped_s

async def main():
    checks, ready = [], asyncio.Event()
    heap.HeapTrimmer.check = lambda self: checks.append(self)
    config = embed.Config.for_test(Path(sys.argv[1]))
    running = asyncio.create_task(_run(config, embed.Logger.silent(), "", lambda _: ready.set(), print))
    await ready.wait()
    for _ in range(3):
        checks.clear()
        asyncio.get_running_loop().skipped_s += heap.CHECK_INTERVAL_S
        await asyncio.sleep(0.001)
        print(bool(checks))
    signal.raise_signal(signal.SIGTERM)
    await running

with asyncio.Runner(loop_factory=JumpingLoop) as runner:
    runner.run(main())
"""


def test_a_running_server_checks_the_heap_in_each_interval(tmp_path):
    output = subprocess.check_output([sys.executable, "-c", SERVER, tmp_path], text=True, timeout=120)
    assert output.split() == ["True"] * 3
