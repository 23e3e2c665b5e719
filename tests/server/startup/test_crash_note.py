"""After a crash or a halt, a start checks the whole database."""

from pathlib import Path

import pytest

from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.server.startup.crash_note import CrashNote
from etcdpy.server.startup.databases import DatabaseFiles
from etcdpy.state.mvcc import Store
from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket
from tests.support.bad_sector import fail_with_eio

pytestmark = pytest.mark.land


@pytest.mark.parametrize("part", ["", "record", "index"])
def test_the_note_stays_until_a_check_passes(tmp_path, part):
    """Each read notices a damaged record, so a member can run with one."""

    def start():
        return DatabaseFiles(Config.for_test(tmp_path), tmp_path / "db", lambda _: None, Logger.silent())

    store = Store(Backend.open(tmp_path / "db", sync=False))
    txn = store.begin()
    txn.put(b"key", b"value")
    txn.end()
    is_damaged = part == "index"
    if is_damaged:
        store.backend.delete(Bucket.INDEX, b"key")
    store.backend.close()
    if part == "record":
        (tmp_path / "db").write_bytes((tmp_path / "db").read_bytes().replace(b"value", b"other"))
    start().open().abandon()

    start().check_at_next_start("a reason")
    if is_damaged:
        with pytest.raises(BackendCorrupt, match="the index does not match"):
            start().open()
    else:
        start().open().abandon()
    assert ("a reason" in CrashNote(tmp_path).read()) == is_damaged


def test_an_unreadable_note_counts_as_a_crash(tmp_path, monkeypatch):
    assert CrashNote(tmp_path).read() == ""
    monkeypatch.setattr(Path, "open", fail_with_eio)
    assert "the disk cannot read" in CrashNote(tmp_path).read()


def test_a_start_after_a_crash_does_not_map_the_old_reader_table(tmp_path):
    Backend.open(tmp_path / "db", sync=False).close()
    (tmp_path / "old").hardlink_to(tmp_path / "db-lock")
    databases = DatabaseFiles(Config.for_test(tmp_path), tmp_path / "db", lambda _: None, Logger.silent())
    databases.check_at_next_start("Bus error")
    databases.open().abandon()
    assert not (tmp_path / "old").samefile(tmp_path / "db-lock")
