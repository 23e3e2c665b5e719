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
