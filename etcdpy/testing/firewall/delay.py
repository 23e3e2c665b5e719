"""Delays packets, even on kernels without `netem`."""

import subprocess
import sys
from pathlib import Path
from typing import Final

from etcdpy.testing.firewall.program import FirewallUnavailable

STOP_SECONDS_MAX: Final = 10.0


class PacketDelay:
    """A process that delays the packets in one netfilter queue. NFQUEUE rules send packets to that queue.

    Args:
        seconds: the delay.
        prefix: prepended to the process's command, to run it in another network namespace.

    Attributes:
        queue: the queue number.
    """

    def __init__(self, seconds: float, prefix: tuple[str, ...] = ()) -> None:
        program = str(Path(__file__).with_name("delay_program.py"))
        self._process = subprocess.Popen(
            [*prefix, sys.executable, "-I", "-S", program, str(float(seconds))],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line:
            raise FirewallUnavailable(f"packets cannot be delayed: {self._process.communicate()[1].strip()}")
        self.queue = int(line)

    def close(self) -> None:
        """Stop the process. The kernel drops any packets that are still queued."""
        self._process.communicate(timeout=STOP_SECONDS_MAX)
