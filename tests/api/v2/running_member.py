"""Runs a test with a member in this process that serves the v2 API."""

from typing import TYPE_CHECKING

import aiohttp

from etcdpy import embed
from etcdpy.config.logs.logger import Logger
from tests.support.inprocess import configurations, run

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from pathlib import Path

    Test = Callable[[embed.Server, aiohttp.ClientSession], Awaitable[None]]


def with_member(directory: Path, test: Test) -> None:
    async def scenario() -> None:
        (config,) = configurations(directory, 1, enable_v2=True)
        server = await embed.start(config, Logger.silent())
        try:
            async with aiohttp.ClientSession(server.client_urls[0]) as session:
                await test(server, session)
        finally:
            await server.stop()

    run(scenario())
