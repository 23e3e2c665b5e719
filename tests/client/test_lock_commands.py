"""`etcdpyctl lock` and `elect` hold a lock by the same rule as the client library."""

import contextlib
import re
import signal
import subprocess
import sys

import pytest

from etcdpy.client import prefix
from tests.support.programs import clean_environment
from tests.support.waiting import eventually

pytestmark = pytest.mark.release

TIMEOUT_S = 30.0
# `elect` has no flag for its TTL.
PROGRAM = """
import sys
from etcdpy.commands.ctl import lock, main
lock.DEFAULT_TTL_SECONDS = 3
sys.exit(main.main(sys.argv[1:]))
"""


@contextlib.contextmanager
def start(server, *arguments):
    command = [sys.executable, "-c", PROGRAM, f"--endpoints={server.endpoint}", *arguments]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, env=clean_environment(), text=True, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


def test_commands_end_when_their_lease_is_lost(server):
    """One holds a lock and runs a command, but is paused beyond its TTL. Two wait for another lock."""
    with (
        server.client() as client,
        client.lock("taken", ttl=600),
        start(server, "lock", "--ttl=3", "free", "--", "sh", "-c", "echo started; exec sleep 60") as holder,
    ):
        assert holder.stdout.readline() == "started\n"
        holder.send_signal(signal.SIGSTOP)
        with (
            start(server, "lock", "--ttl=3", "taken") as locker,
            start(server, "elect", "taken", "value") as candidate,
        ):
            eventually(lambda: client.get(prefix("taken/")).count == 3)
            for kv in client.get(prefix("taken/"), sort_by="create").kvs[1:]:
                client.revoke(kv.lease)
            for waiter in (locker, candidate):
                output, errors = waiter.communicate(timeout=TIMEOUT_S)
                assert (waiter.returncode, output) == (1, "")
                assert re.search("session (is )?expired", errors)
        assert client.lock("free", ttl=600).acquire(TIMEOUT_S)
        holder.send_signal(signal.SIGCONT)
        # The command shares the pipes, so this returns only when it has ended, too.
        _, errors = holder.communicate(timeout=TIMEOUT_S)
        assert holder.returncode == 1
        assert "session expired" in errors
