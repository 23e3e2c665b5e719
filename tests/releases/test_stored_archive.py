"""Backup archives stay restorable: those of each format and release give the states that their member had."""

import json

import pytest

from etcdpy import __version__
from etcdpy.client import Client
from etcdpy.operations.backup.format import FORMAT
from tests.operations.backup import drill
from tests.releases import stored_data
from tests.releases.stored_archive import (
    ARCHIVES,
    KEY,
    KEY_NOTICE,
    OF_RELEASES,
    archiving_server,
    name_of,
    read_bases,
    read_state,
    write_changes,
)
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

OF_FORMATS = [ARCHIVES / f"format-{number}" for number in range(1, FORMAT + 1)]


def check_restores(directory, states):
    """Verify the archive in a directory, and restore each revision of `states`."""
    key = directory / KEY
    archive = [directory / "archive", *([f"--identity={key}"] if key.exists() else [])]
    assert drill.backup_json("verify", *archive)["problems"] == []
    for revision, state in states.items():
        data = directory / str(revision) / "data"
        drill.backup_json("restore", *archive, f"--revision={revision}", f"--data-dir={data}")
        with stored_data.server(data.parent) as etcd:
            assert read_state(etcd) == state
    data = directory / "recovered" / "data"
    flags = (f"--revision={revision}", f"--data-dir={data}", "--initial-cluster=new=http://127.0.0.1:1")
    done = drill.run_utl("recover", archive[0].as_uri(), *archive[1:], *flags, "--in-place")
    assert (done.code, "may not be fenced" in done.output) == (0, False), done.errors
    with stored_data.server(data.parent) as etcd:
        assert read_state(etcd) == state


def test_the_archives_of_a_release_are_recorded():
    assert {"c9dae859/plain-backup", "c9dae859/encrypted-backup"} <= set(map(name_of, OF_RELEASES))


@pytest.mark.parametrize("recorded", OF_RELEASES, ids=name_of)
def test_only_the_encrypted_archive_needs_its_test_key(recorded, tmp_path):
    stored_data.unpack(recorded / "files.tar.xz", tmp_path)
    done = drill.run_utl("backup", "restore", tmp_path / "archive", f"--data-dir={tmp_path / 'restored'}")
    if recorded.name == "plain-backup":
        assert done.code == 0, done.errors
    else:
        assert "give its key with --identity" in done.errors
        assert (tmp_path / KEY).read_text().startswith(KEY_NOTICE)


@pytest.mark.parametrize("recorded", [*OF_FORMATS, *OF_RELEASES], ids=name_of)
def test_an_archive_is_restored(recorded, tmp_path):
    stored_data.unpack(recorded / "files.tar.xz", tmp_path)
    states = json.loads((recorded / "contents.json").read_text())
    assert len(states) == 2
    check_restores(tmp_path, states)


@pytest.mark.release
@pytest.mark.parametrize("recorded", OF_RELEASES, ids=name_of)
def test_an_upgraded_member_continues_its_archive_with_a_new_base(recorded, tmp_path):
    stored_data.unpack(recorded / "files.tar.xz", tmp_path)
    (old,) = read_bases(tmp_path)
    assert old["release"] == (recorded.parent / "version.txt").read_text().strip()
    with archiving_server(tmp_path, next(iter(old["recipients"]), None)) as etcd:
        with Client(etcd.endpoint, **stored_data.ROOT) as client:
            revision = write_changes(client, 3)
        state = read_state(etcd)
        drill.wait_until_archived((tmp_path / "archive").as_uri(), revision)
        eventually(lambda: len(read_bases(tmp_path)) == 2)
        etcd.stop()
    new = read_bases(tmp_path)[1]
    assert (new["release"], new["timeline"], new["gap"]) == (__version__, old["timeline"], None)
    check_restores(tmp_path, {revision: state})
