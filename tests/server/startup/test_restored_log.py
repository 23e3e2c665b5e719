"""When a start moves the log of a restore to `--wal-dir`."""

import pytest

from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.server.member.origin import ORIGIN_NAME
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM, layout
from etcdpy.server.startup.databases import DatabaseFiles
from etcdpy.server.startup.fence import FENCED_NAME
from etcdpy.server.startup.restored_log import move_restored_log
from etcdpy.storage import wal
from etcdpy.storage.backend import Backend


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


@pytest.mark.parametrize("is_used", [False, True])
def test_the_whole_log_replaces_old_markers_unless_the_data_has_been_used(tmp_path, is_used):
    config = Config(data_dir=tmp_path / "data", wal_dir=tmp_path / "log")
    where, source = layout(config), config.data_dir / "member" / "wal"
    wal.Log.create(source, b"who", segment_bytes=512).close()
    (source / ORIGIN_NAME).write_bytes(b"origin")
    where.wal_dir.mkdir()
    (where.wal_dir / FENCED_NAME).write_bytes(b"of the log that was deleted")
    where.snap_dir.mkdir()
    backend = Backend.open(where.backend, sync=False)
    backend.set_consistent(5, BOOTSTRAP_TERM + is_used)
    backend.close()
    restored, old = contents(source), contents(where.wal_dir)

    databases = DatabaseFiles(config, where.backend, lambda _: None, Logger.silent())
    move_restored_log(where, databases, Logger.silent())
    assert (contents(source), contents(where.wal_dir)) == ((restored, old) if is_used else ({}, restored))
