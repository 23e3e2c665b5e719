"""After `fork()`, a child holds nothing of its parent, does not hang, and leaves the parent alone."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.release

PROGRAM = Path(__file__).with_name("forking_program.py")


@pytest.mark.parametrize("scenario", ["blocking", "without fork support", "asyncio", "warning"])
def test_child_is_separate_from_its_parent(shared_server, scenario):
    environment = {name: value for name, value in os.environ.items() if name != "GRPC_ENABLE_FORK_SUPPORT"}
    if scenario == "without fork support":
        environment["GRPC_ENABLE_FORK_SUPPORT"] = "0"
    if scenario == "asyncio":
        environment["GRPC_POLL_STRATEGY"] = "poll"  # with epoll, grpcio's own threads can abort the child
    command = [sys.executable, str(PROGRAM), shared_server.endpoint, scenario]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=90, check=False)
    assert done.returncode == 0, done.stderr
