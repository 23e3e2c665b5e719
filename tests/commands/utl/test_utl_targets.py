"""The directories and files that the tools write: new volumes, two runs at once, and failing renames."""

import errno
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcdpy.foundation.systems.files import posix_files
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.data_directory import create_data_directory, resolve_layout
from etcdpy.operations.offline.database import open_bbolt, rewrite_bbolt
from etcdpy.server.startup.bootstrap import DataDirectoryError, check_is_usable
from etcdpy.storage import bolt

pytestmark = pytest.mark.land


@contextmanager
def staged(layout):
    with create_data_directory(layout) as staging:
        staging.wal_dir.mkdir()
        for path in (staging.backend, staging.snap_dir / "1.snap", staging.wal_dir / "0.wal"):
            path.write_text("first")
        yield


@pytest.mark.parametrize(
    ("volume", "wal_dir"),
    [
        ("data", ""),
        ("data/member", ""),
        ("data/member/snap", ""),
        ("data/member/wal", "data/member/wal"),
        ("data/disk", "data/disk/wal"),
        ("log", "log"),
        ("data", "data"),
    ],
)
def test_a_new_volume_counts_as_empty(tmp_path, monkeypatch, volume, wal_dir):
    monkeypatch.chdir(tmp_path)
    Path(volume, "lost+found").mkdir(parents=True)
    layout = resolve_layout("data", wal_dir and str(tmp_path / wal_dir))
    with staged(layout):
        pass
    for path in (layout.backend, layout.snap_dir / "1.snap", layout.wal_dir / "0.wal"):
        assert path.read_text() == "first"
    assert not list(tmp_path.rglob("*.tmp"))
    with pytest.raises(CommandError, match="not empty"), staged(layout):
        pass


def test_a_second_run_leaves_the_files_of_the_first_alone(tmp_path):
    layout = resolve_layout(str(tmp_path / "data"), "")
    with staged(layout), pytest.raises(CommandError, match="another command"), create_data_directory(layout):
        pass
    assert layout.backend.read_text() == "first"


@pytest.mark.parametrize("name", ["recovered", "restored"])
def test_no_empty_member_starts_beside_restored_data_that_is_not_in_place(tmp_path, name):
    with staged(resolve_layout(str(tmp_path / name), "")):
        pass
    with pytest.raises(DataDirectoryError, match=f"has no member, but {name} data"):
        check_is_usable(resolve_layout(str(tmp_path), ""))


@pytest.fixture
def refused_rename(monkeypatch):
    """A rename to `db` fails after it has deleted its target, as on SMB."""
    rename = posix_files.rename

    def failing(source, target):
        if target.name == "db":
            target.unlink(missing_ok=True)
            raise OSError(errno.EACCES, "refused")
        rename(source, target)
        return target

    monkeypatch.setattr(Path, "rename", failing)
    monkeypatch.setattr(posix_files, "rename", failing)


def test_a_failed_move_takes_the_earlier_ones_back(tmp_path, refused_rename):
    (tmp_path / "member").mkdir()
    with pytest.raises(CommandError, match="refused"), staged(resolve_layout(str(tmp_path), "")):
        pass
    assert list(tmp_path.rglob("*")) == [tmp_path / "member"]


def test_the_copy_of_etcds_database_is_kept_if_the_original_is_gone(tmp_path, refused_rename):
    with (tmp_path / "db").open("w+b") as file:
        bolt.write_file(file, {b"key": lambda: [(b"a", b"1")]})
    with pytest.raises(CommandError, match=r"rename .*db\.defragmented to"):
        rewrite_bbolt(tmp_path / "db", lambda: None)
    with open_bbolt(tmp_path / "db.defragmented") as copy:
        assert list(copy.items(b"key")) == [(b"a", b"1")]
