"""What a start does with a torn log, and with a database whose first block is unreadable."""

from pathlib import Path
from typing import TYPE_CHECKING
from unittest.mock import Mock

import pytest

from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.server.startup import bootstrap
from etcdpy.storage.wal.record import content_end
from tests.support.bad_sector import fail_with_eio
from tests.support.server import Server

if TYPE_CHECKING:
    from tests.support.programs import Kind

pytestmark = pytest.mark.land


@pytest.mark.release
def test_a_discarded_tail_is_logged(candidate: Kind, tmp_path: Path) -> None:
    with Server(candidate, tmp_path) as server:
        server.stop()
        (path,) = server.data_directory.glob("member/wal/*.wal")
        with path.open("r+b") as file:
            file.seek(content_end(file.read()) + 1024)
            file.write(b"a later sector of an append")
        (line,) = [line for line in server.start().log.splitlines() if "discarded a torn write" in line]
        assert f"{path}.broken" in line


def test_an_unreadable_head_of_the_database_is_left_to_the_repair(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = Config.for_test(tmp_path)
    path = bootstrap.layout(config).backend
    path.parent.mkdir(parents=True)
    path.touch()
    monkeypatch.setattr(Path, "open", opened := Mock(side_effect=fail_with_eio))
    bootstrap.check_data_directory(config, Logger.silent())
    opened.assert_called_once()
