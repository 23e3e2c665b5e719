"""An unexpected exception in a callback of the event loop stops the member, which reports the reason."""

import asyncio
import json
import re
from operator import itemgetter
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy import embed
from etcdpy.config.logs.logger import Level, Logger
from etcdpy.config.settings import Config
from etcdpy.server.interfaces.errors import Stopped
from tests.support.inprocess import put

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from etcdpy.server.snapshots import SnapshotReader

pytestmark = pytest.mark.land


class InternalError(Exception):
    pass


def raise_error(*_: object) -> None:
    raise InternalError("an invariant does not hold")


def fail_in_a_tick(server: embed.Server) -> None:
    background: Any = server._runtime.background
    background.corruption = SimpleNamespace(tick=raise_error)


def fail_in_a_timer(server: embed.Server) -> None:
    server._runtime.background.call_later(0.001, raise_error)


def fail_after_a_flush(server: embed.Server) -> None:
    server.member.state.backend.flush(raise_error)


def fail_after_a_snapshot(server: embed.Server) -> None:
    def on_snapshot(file: SnapshotReader | None, error: Exception | None) -> None:
        assert file is not None, error
        file.close()
        raise_error()

    server.api.open_snapshot(on_snapshot)


@pytest.mark.parametrize(
    "cause_error", [fail_in_a_tick, fail_in_a_timer, fail_after_a_flush, fail_after_a_snapshot]
)
def test_error_in_a_callback_stops_the_member(cause_error: Callable[[embed.Server], None]) -> None:
    async def scenario() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: None)
        async with asyncio.timeout(30), embed.member() as server:
            await put(server, b"k", b"something to flush")
            cause_error(server)
            assert isinstance(await asyncio.shield(server.failed), InternalError)
            assert server.member.is_stopped

    asyncio.run(scenario())


def test_failed_snapshot_write_stops_the_member_and_names_the_file(tmp_path: Path) -> None:
    messages: list[tuple[str, str]] = []
    sink = SimpleNamespace(write=lambda line: messages.append(itemgetter("msg", "error")(json.loads(line))))

    async def scenario() -> None:
        config = Config.for_test(tmp_path)
        config.snapshot_count = 10
        server = await embed.start(config, Logger(Level.ERROR, [sink]))
        try:
            background: Any = server._runtime.background
            background._snapshots._storage._files.directory = tmp_path / "member" / "lock" / "below a file"
            async with asyncio.timeout(30):
                while not server.failed.done():
                    await put(server, b"k", b"")
        finally:
            await server.stop()

    asyncio.run(scenario())
    [(message, error)] = messages
    assert message == "failed to save a snapshot"
    assert re.search(r"\.snap: I/O error .* Correct the cause", error)


@pytest.mark.patches
def test_partly_applied_entry_is_applied_once_after_a_restart(tmp_path: Path) -> None:
    async def fail_in_a_put() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: None)
        async with asyncio.timeout(30), embed.member(Config.for_test(tmp_path)) as server:
            await put(server, b"before", b"")
            hub: Any = server.member.state.hub
            hub.collect = raise_error  # called after the put is stored and before it counts as applied
            assert isinstance((await put(server, b"k", b"once")).error, Stopped)
            await asyncio.shield(server.failed)

    async def check() -> None:
        async with asyncio.timeout(30), embed.member(Config.for_test(tmp_path)) as server:
            store = server.member.state.store
            kv = store.current(b"k")
            assert kv is not None
            assert (kv.version, kv.mod_revision, store.revision) == (1, 3, 3)

    asyncio.run(fail_in_a_put())
    asyncio.run(check())
