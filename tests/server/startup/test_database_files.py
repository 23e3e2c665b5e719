"""How a member opens its database file, and which files it keeps when that is replaced."""

from dataclasses import replace

import pytest

from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.server.agreement.disagreement import DISAGREEMENT_NAME
from etcdpy.server.startup.crash_note import CrashNote
from etcdpy.server.startup.databases import DAMAGED_NAME, DatabaseFiles
from etcdpy.storage.backend import Backend
from etcdpy.storage.backend.replacement import complete_path


def files_in(directory, **settings):
    config = replace(Config.for_test(directory), **settings)
    return DatabaseFiles(config, directory / "db", lambda _: None, Logger.silent())


@pytest.mark.parametrize("is_unsafe", [False, True])
def test_the_database_is_synced_unless_the_flag_forbids_it(tmp_path, is_unsafe):
    backend = files_in(tmp_path, unsafe_no_fsync=is_unsafe).open()
    assert backend.database.env.flags()["sync"] != is_unsafe
    backend.abandon()


@pytest.mark.parametrize("index", [0, 5])
def test_a_copy_is_removed_only_beside_a_database_with_data(tmp_path, index):
    backend = Backend.open(tmp_path / "db", sync=False)
    backend.set_consistent(index, index)
    backend.close()
    complete_path(tmp_path / "db").write_bytes(b"copy")
    files_in(tmp_path).open().abandon()
    assert complete_path(tmp_path / "db").exists() == (index == 0)


@pytest.mark.parametrize("differs", [False, True])
def test_an_install_keeps_the_last_damaged_file_and_each_that_differed(tmp_path, differs):
    databases = files_in(tmp_path)
    databases.path.write_bytes(b"0")
    if differs:
        (tmp_path / DISAGREEMENT_NAME).touch()
    for index in (1, 2):
        databases.check_at_next_start("damage in the old file")
        databases.keep_damaged()
        databases.received.path(index).write_bytes(b"%d" % index)
        databases.install(index)
    assert (databases.path.read_bytes(), (tmp_path / DAMAGED_NAME).read_bytes()) == (b"2", b"1")
    kept = sorted(path.read_bytes() for path in tmp_path.glob("db.differed-*"))
    assert kept == ([b"0", b"1"] if differs else [])
    assert not CrashNote(tmp_path).read()
