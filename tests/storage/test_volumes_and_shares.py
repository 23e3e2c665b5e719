"""A log in a directory that exists already, and a database on a share that renames over no open file."""

import errno
import os
import random
from contextlib import closing, suppress
from pathlib import Path

import pytest

from etcdpy.commands.utl import main as utl
from etcdpy.foundation.systems.files import posix_files
from etcdpy.storage import wal
from etcdpy.storage.backend import Backend, BackendError, Bucket, replacement
from tests.simulation.disk import PowerLost, SimDisk


def test_a_log_keeps_its_directory_and_the_other_files_in_it(tmp_path):
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "notes.tmp").write_text("of another program")
    wal.Log.create(tmp_path, b"who").close()
    wal.Log.open(tmp_path, wal.SnapshotRecord())[0].close()
    assert sorted(os.listdir(tmp_path)) == [f"{0:016}-{0:016}.wal", "lost+found", "notes.tmp"]


@pytest.mark.parametrize("existing", ["/member", "/member/wal"])
@pytest.mark.parametrize("syncs", [0, 1, 2, None])
def test_a_power_cut_leaves_a_whole_new_log_or_none(existing, syncs):
    directory, metadata, disk, log = Path("/member/wal"), b"who" * 500, SimDisk(), None
    disk.make_directory(Path(existing))
    disk.syncs_left = syncs
    with suppress(PowerLost):
        log = wal.Log.create(directory, metadata, segment_bytes=4096, files=disk)
    for seed in range(20):
        after = disk.after_crash(random.Random(seed))
        if not wal.exists(directory, files=after):
            assert log is None
            assert after.is_directory(directory) == (Path(existing) == directory)
            wal.Log.create(directory, metadata, segment_bytes=4096, files=after).close()
        _, found = wal.Log.open(directory, wal.SnapshotRecord(), segment_bytes=4096, files=after)
        assert found.metadata == metadata


@pytest.fixture
def backend(tmp_path, monkeypatch):
    monkeypatch.setattr(replacement, "can_rename_over_open", lambda path: False)
    (tmp_path / "member/snap").mkdir(parents=True)
    with closing(Backend.open(tmp_path / "member/snap/db")) as opened:
        opened.put(Bucket.LEASE, b"key", b"value")
        opened.flush_sync()
        yield opened


def defragment(backend):
    results = []
    backend.defragment(results.append)
    return results[0]


def fail_renames(monkeypatch, is_refused):
    rename = posix_files.rename

    def failing(source, target):
        if is_refused(source.name, target.name):
            raise OSError(errno.EIO, "refused")
        return rename(source, target)

    monkeypatch.setattr(posix_files, "rename", failing)


def test_a_file_that_was_moved_aside_stays_until_its_last_view_ends(backend):
    with backend.view() as view:
        assert [defragment(backend), defragment(backend)] == [None, None]
        assert view.get(Bucket.LEASE, b"key") == b"value"
    assert sorted(os.listdir(backend.path.parent)) == ["db", "db-lock"]


@pytest.mark.parametrize("name", ["db.tmp", "db-lock", "db", "db.tmp-lock", "db.defragmented"])
def test_the_old_file_stays_in_use_after_a_failed_rename(backend, monkeypatch, name):
    fail_renames(monkeypatch, lambda source, target: source == name and target != "db.tmp")
    assert "refused" in str(defragment(backend))
    backend.put(Bucket.LEASE, b"key", b"later")
    backend.close()
    assert not backend.path.with_name("db.defragmented").exists()
    with closing(Backend.open(backend.path)) as reopened:
        assert reopened.get(Bucket.LEASE, b"key") == b"later"


@pytest.mark.parametrize(
    "command", ["verify {0}", "defrag --data-dir={0}", "export --from={0} --data-dir={0}/new"]
)
def test_the_tools_name_a_copy_that_could_not_take_its_place(backend, monkeypatch, tmp_path, capsys, command):
    fail_renames(monkeypatch, lambda source, target: target == "db")
    assert "refused" in str(defragment(backend))
    with pytest.raises(BackendError, match="restart this member"):
        backend.flush_sync()
    backend.close()
    assert utl.main([word.format(tmp_path) for word in command.split()]) == 1
    assert f"rename {backend.path}.defragmented to {backend.path}" in capsys.readouterr().err


def test_the_copy_is_durable_under_its_new_name_before_the_old_file_moves(backend, monkeypatch):
    synced = []
    monkeypatch.setattr(replacement, "sync_path", lambda path: synced.append(set(os.listdir(path))))
    assert defragment(backend) is None
    assert {"db", "db.defragmented"} <= synced[0]
