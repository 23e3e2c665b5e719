"""After a crash or a halt, a start checks the whole database."""

import pytest

from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.server.startup.crash_note import CrashNote
from etcdpy.server.startup.databases import DatabaseFiles
from etcdpy.state.mvcc import Store
from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket


@pytest.mark.parametrize("is_damaged", [False, True])
def test_the_note_stays_until_a_check_passes(tmp_path, is_damaged):
    def start():
        return DatabaseFiles(Config.for_test(tmp_path), tmp_path / "db", lambda _: None, Logger.silent())

    store = Store(Backend.open(tmp_path / "db", sync=False))
    txn = store.begin()
    txn.put(b"key", b"value")
    txn.end()
    if is_damaged:
        store.backend.delete(Bucket.INDEX, b"key")
    store.backend.close()
    start().open().abandon()

    start().check_at_next_start("a reason")
    if is_damaged:
        with pytest.raises(BackendCorrupt, match="the index does not match"):
            start().open()
    else:
        start().open().abandon()
    assert ("a reason" in CrashNote(tmp_path).read()) == is_damaged
