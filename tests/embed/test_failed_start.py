"""After a failed start or stop, the same process can start the member again."""

import asyncio
import socket
from unittest.mock import patch

import pytest

from etcdpy import embed
from etcdpy.config.logs.logger import Logger
from etcdpy.config.sources import load
from etcdpy.lifecycle import steps
from etcdpy.storage.wal import WalError
from etcdpy.testing.ports import free_ports
from tests.embed.used_directory import run_member

pytestmark = pytest.mark.land


def test_leftover_that_cannot_be_removed(tmp_path):
    run_member(tmp_path, 1)
    leftover = tmp_path / "member" / "snap" / "x.snap.db"
    leftover.mkdir()
    with pytest.raises(OSError, match=r"x\.snap\.db"):
        run_member(tmp_path, 1)
    leftover.rmdir()
    run_member(tmp_path, 1)


def test_no_thread_is_left(tmp_path):
    with patch.object(steps, "LogWriter", side_effect=RuntimeError("no thread")), pytest.raises(RuntimeError):
        run_member(tmp_path, 1)
    run_member(tmp_path, 1)


@pytest.mark.patches
def test_disk_fails_during_the_stop(tmp_path):
    async def run():
        server = await embed.start(embed.Config.for_test(tmp_path), Logger.silent())
        close_log = server._runtime.storage.close

        def close_and_fail():
            close_log()
            raise WalError("Input/output error")

        server._runtime.storage.close = close_and_fail
        await server.stop()

    with pytest.raises(WalError):
        asyncio.run(run())
    run_member(tmp_path, 1)


def test_metrics_port_is_taken(tmp_path):
    run_member(tmp_path, 1)
    client_port, peer_port = free_ports(2)
    taken = socket.create_server(("127.0.0.1", 0))
    client_url, peer_url = f"http://127.0.0.1:{client_port}", f"http://127.0.0.1:{peer_port}"
    flags = [f"--data-dir={tmp_path}", f"--listen-peer-urls={peer_url}"]
    flags += [f"--listen-client-urls={client_url}", f"--advertise-client-urls={client_url}"]
    flags.append(f"--listen-metrics-urls=http://127.0.0.1:{taken.getsockname()[1]}")

    async def run():
        with patch.object(asyncio.Server, "close", autospec=True, side_effect=close_and_record):
            await embed.start(load(flags, {}, []), Logger.silent())

    def close_and_record(server):
        closed_ports.update(one.getsockname()[1] for one in server.sockets)
        close(server)

    close, closed_ports = asyncio.Server.close, set()
    with taken, pytest.raises(OSError, match="in use"):
        asyncio.run(run())
    assert client_port in closed_ports


def test_a_failed_step_of_the_stop_skips_no_later_one(tmp_path):
    async def run():
        with patch.object(steps.Guard, "stop", side_effect=RuntimeError("a bug")):
            server = await embed.start(embed.Config.for_test(tmp_path), Logger.silent())
        await server.stop()

    with pytest.raises(RuntimeError, match="a bug"):
        asyncio.run(run())
    run_member(tmp_path, 1)


def test_a_failure_while_the_components_are_built_closes_the_files(tmp_path):
    with patch.object(steps, "PeerPort", side_effect=RuntimeError("a bug")), pytest.raises(RuntimeError):
        run_member(tmp_path, 1)
    run_member(tmp_path, 1)


def test_a_failure_of_the_member_ends_the_step_that_waits(tmp_path):
    error = WalError("Input/output error")

    async def fail_and_wait(guard, _read_revisions):
        guard._member.fail("failed to write", error)
        await asyncio.Event().wait()

    async def run():
        async with asyncio.timeout(30), embed.member(embed.Config.for_test(tmp_path)) as server:
            assert server.failed.result() is error
            assert not asyncio.current_task().cancelling()

    with patch.object(steps.Guard, "check_start", fail_and_wait):
        asyncio.run(run())
    run_member(tmp_path, 1)


def test_a_member_stops_twice_and_after_a_cancelled_wait_for_its_failure(tmp_path):
    async def run():
        async with embed.member(embed.Config.for_test(tmp_path)) as server:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(server.failed, 0)
            await server.stop()

    asyncio.run(run())
    run_member(tmp_path, 1)


def test_a_start_closes_only_the_logger_that_it_has_created(tmp_path):
    async def run(log):
        server = await embed.start(embed.Config.for_test(tmp_path), log)
        await server.stop()

    with patch.object(Logger, "close") as close:
        asyncio.run(run(Logger.silent()))
        assert not close.called
        asyncio.run(run(None))
        close.assert_called_once()
