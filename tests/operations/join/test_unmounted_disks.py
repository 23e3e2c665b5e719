"""The short form of `test_empty_bootstrap.py`: a member starts while its disks are not mounted."""

import asyncio
from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcdpy import embed
from etcdpy.api.callbacks import result_of
from etcdpy.client import AsyncClient
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.operations.backup.archiver import service
from etcdpy.operations.join import archive_check
from etcdpy.state.cluster.bootstrap import BootstrapError
from tests.support.inprocess import run
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land


@pytest.fixture
def config(tmp_path, monkeypatch):
    """Return the settings of a member that has archived a key. Its archive is not mounted."""
    monkeypatch.setattr(service, "STOP_S", 60.0)
    monkeypatch.setattr(archive_check, "RETRY_S", 0.01)
    settings = {"backup_url": f"{tmp_path}/archive", "backup_interval_s": 0.1, "unsafe_no_fsync": True}
    config = replace(Config.for_test(tmp_path / "data"), **settings)

    async def archive_a_key():
        async with embed.member(replace(config)) as server, AsyncClient(server.client_urls) as client:
            await client.put("key", "value")
            assert not await back_up(server)

    (tmp_path / "archive").mkdir()
    run(archive_a_key())
    (tmp_path / "archive").rename(tmp_path / "disk")
    return config


async def back_up(server):
    """Return the error of `backup now`, or ""."""
    result = await result_of(server.backup.archiver.make_base)
    return str(result) if isinstance(result, Exception) else ""


def test_a_member_on_a_bare_mount_point_waits_for_its_archive_and_is_then_refused(config, tmp_path):
    log = Mock(wraps=Logger.silent())

    async def start():
        starting = asyncio.create_task(embed.start(replace(config, data_dir=tmp_path / "mount"), log))
        await wait_until(lambda: starting.done() or "archive does not exist" in str(log.warn.call_args_list))
        assert not starting.done()
        assert not (tmp_path / "archive").exists()
        (tmp_path / "disk").rename(tmp_path / "archive")
        with pytest.raises(BootstrapError, match="refusing to bootstrap an empty cluster"):
            await starting

    (tmp_path / "mount").mkdir()
    run(start())
    assert not (tmp_path / "mount/member/wal").exists()


def test_a_member_with_data_serves_and_pauses_its_backup(config, tmp_path):
    async def serve():
        async with embed.member(config) as server, AsyncClient(server.client_urls) as client:
            for _ in ("since the start", "while it runs"):
                await client.put("key", "later")
                assert "archive does not exist" in await back_up(server)
                assert not (tmp_path / "archive").exists()
                (tmp_path / "disk").rename(tmp_path / "archive")
                await wait_until(lambda: server.backup.archiver.unarchived_age_s == 0)
                assert not await back_up(server)
                assert not server.backup.archiver.report.damage_ns
                (tmp_path / "archive").rename(tmp_path / "disk")

    run(serve())
    assert len(list(tmp_path.glob("disk/*/timeline.json"))) == 1
