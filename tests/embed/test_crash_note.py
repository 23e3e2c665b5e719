"""A start after a crash checks the database before LMDB can crash on it again."""

import os
import resource
import signal
from typing import TYPE_CHECKING

import pytest

from etcdpy.storage.backend.file_check import PageFile
from etcdpy.storage.backend.page_format import TABLE
from etcdpy.storage.backend.structure import TableCheck
from etcdpy.testing.cluster import MemberFailed
from tests.support.server import Server

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.land

CHECKING = "checking the whole database"


def crash(server: Server) -> None:
    os.kill(server.pid, signal.SIGSEGV)
    assert server.wait() == -signal.SIGSEGV


def test_only_a_crash_causes_a_check(candidate: Kind, tmp_path: Path) -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
    with Server(candidate, tmp_path) as server:
        server.restart()  # flushes the database
        crash(server)
        assert CHECKING in server.start().log
        server.kill()
        assert CHECKING not in server.start().log
        crash(server)
        with (server.data_directory / "member/snap/db").open("r+b") as file:
            pages = PageFile(file.fileno())
            with TableCheck(file.fileno()) as check:
                file.seek(TABLE.unpack(check.tables[b"members"])[-1] * pages.page_bytes)
            file.write(bytes(pages.page_bytes))
        with pytest.raises(MemberFailed):
            server.start()
        assert "is damaged: table members" in server.log
