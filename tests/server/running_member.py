"""Runs a member in this process with a client, and awaits the results of its work."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from etcdpy import embed
from etcdpy.client import AsyncClient
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from etcdpy.embed import Server

    Test = Callable[[Server, AsyncClient], Coroutine[Any, Any, None]]


def with_member(test: Test) -> Callable[[], None]:
    """Run the test with a member in this process and a client."""

    async def scenario() -> None:
        async with (
            asyncio.timeout(60),
            embed.member() as server,
            AsyncClient(server.client_urls[0].removeprefix("http://")) as client,
        ):
            await test(server, client)

    def run() -> None:  # pytest puts no marker on a lambda
        asyncio.run(scenario())

    return run


def result_of(call: Callable[[Callable[[Any, Exception | None], None]], None]) -> asyncio.Future[Any]:
    """Return a future with the result of a function that calls `done(result, error)`."""
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    call(lambda result, error: future.set_result(result) if error is None else future.set_exception(error))
    return future


@asynccontextmanager
async def running(directory, **settings):
    server = await embed.start(replace(Config.for_test(directory), **settings), Logger.silent())
    server.member.state.store.rows_max = 4  # so that every delete is a large entry
    try:
        async with asyncio.timeout(60), AsyncClient(server.client_urls[0].removeprefix("http://")) as client:
            yield server, client
    finally:
        await server.stop()
