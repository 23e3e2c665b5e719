"""A member warns at its start if `google-crc32c` runs without its C extension."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import google_crc32c
import pytest

from etcdpy import embed
from etcdpy.config.logs.logger import Level, Logger
from etcdpy.config.settings import Config
from etcdpy.foundation.slow_checksums import slow_checksums_warning

pytestmark = pytest.mark.land


@pytest.mark.parametrize(("implementation", "warnings"), [("c", 0), ("python", 1)])
def test_a_member_warns_about_slow_checksums(tmp_path, monkeypatch, implementation, warnings):
    monkeypatch.setattr(google_crc32c, "implementation", implementation)
    config, lines = replace(Config.for_test(tmp_path), unsafe_no_fsync=True), []

    async def start():
        server = await embed.start(config, Logger(Level.WARN, [SimpleNamespace(write=lines.append)]))
        await server.stop()

    asyncio.run(start())
    assert b"".join(lines).decode().count(slow_checksums_warning()) == warnings
