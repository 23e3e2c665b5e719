"""Freed memory goes back to the system."""

import platform
import subprocess
import sys

import pytest

from etcdpy.foundation.memory import own_bytes
from etcdpy.server.process.heap import CHECKS_WITHOUT_TRIM_MAX

pytestmark = pytest.mark.skipif(
    platform.libc_ver()[0] != "glibc" or not own_bytes(), reason="needs glibc and /proc"
)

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
