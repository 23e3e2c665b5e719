"""Builds a member from a configuration, then starts and stops it. Use this to embed a member in a program.

`run` runs a member until it receives a signal. `start` starts a `Server` on the running event loop. `member`
is a context manager for tests, with free ports and a temporary directory.
"""

import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.config.value_types import ConfigError
from etcdpy.lifecycle.preparation import StartError, StartFailed
from etcdpy.lifecycle.program import run
from etcdpy.lifecycle.steps import Server, start
from etcdpy.server.startup import bootstrap
from etcdpy.state.cluster.bootstrap import BootstrapError
lazy from etcdpy.net.srv_records import SrvResolver

__all__ = [
    "BootstrapError",
    "Config",
    "ConfigError",
    "Logger",
    "Server",
    "SrvResolver",
    "StartError",
    "StartFailed",
    "bootstrap",
    "member",
    "run",
    "start",
]

if not __debug__:
    raise RuntimeError("etcdpy checks its invariants with assertions; do not run it with -O")


@asynccontextmanager
async def member(config: Config | None = None) -> AsyncIterator[Server]:
    """Run a member for a test, on free ports of 127.0.0.1 and in a temporary directory."""
    with tempfile.TemporaryDirectory(prefix="etcdpy-") as directory:
        server = await start(config or Config.for_test(Path(directory)), Logger.silent())
        try:
            yield server
        finally:
            await server.stop()
