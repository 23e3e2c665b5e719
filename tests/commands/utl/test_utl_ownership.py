"""Commands that root runs leave the data usable for the service's user."""

import errno
import os
import shutil
import stat
from pathlib import Path

import pytest

from etcdpy.foundation.systems.files import posix_files
from etcdpy.operations.offline.database import open_lmdb
from etcdpy.operations.offline.ownership import Owner, hand_over, hand_over_tree

pytestmark = [pytest.mark.land, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]

SERVICE = 2379
# The user, the group, and the permissions that the two have on every file.
PRIVATE = (SERVICE, SERVICE, 0o600)
FS_GROUP = (0, SERVICE, 0o660)


def tree(directory):
    return [directory, *directory.rglob("*")]


def give(directory, access):
    user, group, mode = access
    for path in tree(directory):
        os.chown(path, user, group)
        directory_mode = 0o2770 if mode & stat.S_IWGRP else 0o700
        path.chmod(directory_mode if path.is_dir() else mode)


def accesses(directory):
    return {(found.st_uid, found.st_gid, found.st_mode & 0o666) for found in map(Path.stat, tree(directory))}


@pytest.fixture(scope="module")
def snapshot(etcdpy_server):
    return etcdpy_server.snapshot


@pytest.fixture
def data(utl, snapshot, tmp_path):
    utl.run_ok("snapshot", "restore", snapshot, "--data-dir=data")
    return tmp_path / "data"


@pytest.mark.release
@pytest.mark.parametrize("access", [PRIVATE, FS_GROUP])
@pytest.mark.parametrize("is_bbolt", [False, True])
def test_a_rewritten_database_has_its_owner_at_every_rename(utl, data, access, is_bbolt, monkeypatch):
    if is_bbolt:
        shutil.move(data, data.with_name("source"))
        utl.run_ok("export", "--from=source", "--data-dir=data")
    give(data, access)
    rename = posix_files.rename

    def checked_rename(source, target):
        if not target.name.startswith("db.tmp"):  # a start removes those
            assert accesses(data) == {access}
        return rename(source, target)

    monkeypatch.setattr(posix_files, "rename", checked_rename)
    utl.run_ok("defrag", "--data-dir=data")
    utl.run_ok("migrate", "--data-dir=data", "--target-version=3.6", "--force")
    assert accesses(data) == {access}


@pytest.mark.release
def test_a_crash_of_a_reader_would_leave_no_file_of_root(data):
    give(data, PRIVATE)
    with open_lmdb(data / "member/snap/db"):
        assert accesses(data) == {PRIVATE}


@pytest.mark.release
@pytest.mark.parametrize("access", [PRIVATE, FS_GROUP])
@pytest.mark.parametrize(("existing", "target"), [("", ""), ("", "new/er"), ("new", "new"), ("member", "")])
def test_a_new_member_belongs_to_the_owner_of_its_place(utl, snapshot, tmp_path, access, existing, target):
    volume = tmp_path / "volume"
    volume.mkdir()
    give(volume, access)
    (volume / existing).mkdir(0o700, exist_ok=True)
    utl.run_ok("snapshot", "restore", snapshot, f"--data-dir={volume / target}", "--wal-dir=disk/log")
    assert accesses(volume) == accesses(tmp_path / "disk") == {access}
    assert tmp_path.stat().st_uid == 0


@pytest.mark.release
def test_in_a_directory_of_root_the_data_keeps_the_owner_of_its_source(utl, data, tmp_path):
    assert accesses(data) == {(0, 0, 0o600)}
    give(data, PRIVATE)
    utl.run_ok("export", "--from=data", "--data-dir=exported")
    utl.run_ok("import", "--from=exported", "--data-dir=imported")
    assert accesses(data) == accesses(tmp_path / "imported") == {PRIVATE}


def test_links_are_not_followed(tmp_path):
    inside = tmp_path / "inside"
    outside = tmp_path / "outside"
    inside.mkdir()
    outside.mkdir(0o700)
    for name in ("first", "second"):
        (outside / name).touch(0o600)
    (inside / "directory").symlink_to(outside)
    (inside / "file").symlink_to(outside / "first")
    (inside / "hard").hardlink_to(outside / "second")
    owner = Owner(SERVICE, SERVICE, is_shared=True)
    hand_over(owner, *inside.iterdir())
    hand_over_tree(owner, inside)
    hand_over_tree(owner, inside / "directory")
    assert accesses(outside) == {(0, 0, 0o600)}


def test_a_refused_change_of_the_owner_is_a_warning(utl, data, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EPERM, "Operation not permitted")

    give(data, PRIVATE)
    monkeypatch.setattr(os, "fchown", refuse)
    done = utl.run("defrag", "--data-dir=data")
    assert done.code == 0
    assert "cannot keep the owner" in done.errors
