"""The real file system behind the log, and small files that are replaced atomically."""

import ctypes
import errno
import os
import random
import sys
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from etcdpy.storage.wal import files as module
from etcdpy.storage.wal.errors import LogFailed, SnapshotFailed
from etcdpy.storage.wal.files import RealFiles, remove_file, replace_file, write_all, write_file
from tests.simulation.disk import PowerLost, SimDisk

pytestmark = pytest.mark.land

PATH = Path("/file")


def test_real_files(tmp_path: Path) -> None:
    files, path = RealFiles(unsafe_no_fsync=True), tmp_path / "file"
    with pytest.raises(FileNotFoundError):
        files.open(path)
    write_file(files, path, b"longer")
    write_file(files, path, b"abc")
    assert [files.read_at(path, *place) for place in [(1, 1), (1, 1 << 56), (4, 1)]] == [b"b", b"bc", b""]
    write_file(files, path, b"")
    assert files.read(path) == b""
    assert [remove_file(files, path), remove_file(files, path)] == [True, False]


@pytest.mark.patches
@pytest.mark.parametrize("is_unsafe", [False, True])
def test_data_and_new_directories_are_synced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_unsafe: bool
) -> None:
    synced = []
    monkeypatch.setattr(module, "sync_path", synced.append)
    monkeypatch.setattr(module, "sync_data", lambda descriptor: synced.append(os.pread(descriptor, 9, 0)))
    files = RealFiles(unsafe_no_fsync=True) if is_unsafe else RealFiles()
    files.make_directory(tmp_path / "a/b")
    replace_file(files, tmp_path / "a/b/file", b"data")
    assert synced == ([] if is_unsafe else [tmp_path, tmp_path / "a", b"data", tmp_path / "a/b"])


@pytest.mark.patches
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has fallocate")
@pytest.mark.parametrize("name", ["fallocate", "fallocate64"])
def test_a_file_is_only_extended_if_its_space_cannot_be_reserved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    fallocate, path = Mock(return_value=0), tmp_path / "file"
    monkeypatch.setattr(
        "etcdpy.foundation.systems.files.c_library", lambda: SimpleNamespace(**{name: fallocate})
    )
    with path.open("wb") as file:
        RealFiles().preallocate(file.fileno(), 10)
        _, mode, start, length = fallocate.call_args.args
        assert (mode, start.value, length.value, path.stat().st_size) == (0, 0, 10, 0)
        fallocate.return_value = -1
        for number, length, size in [
            (errno.EOPNOTSUPP, 5, 5),
            (errno.EPERM, 7, 7),
            (errno.EPERM, 3, 7),
            (errno.ENOSPC, 7, 7),
        ]:
            ctypes.set_errno(number)
            RealFiles().preallocate(file.fileno(), length)
            assert path.stat().st_size == size
        with pytest.raises(OSError, match="No space"):
            RealFiles().preallocate(file.fileno(), 8)


@pytest.mark.parametrize(("syncs", "contents"), [(0, {b"old"}), (1, {b"old", b"new"}), (2, {b"new"})])
def test_a_replaced_file_is_old_or_new_after_a_power_cut(
    disk: SimDisk, syncs: int, contents: set[bytes]
) -> None:
    disk.write(PATH, b"old")
    disk.syncs_left = syncs
    with suppress(PowerLost):
        replace_file(disk, PATH, b"new")
    assert {disk.after_crash(random.Random(seed)).read(PATH) for seed in range(12)} == contents
    assert not disk._open


def test_a_removed_file_does_not_return(disk: SimDisk) -> None:
    disk.write(PATH, b"old")
    remove_file(disk, PATH)
    assert not disk.root.durable


def test_short_writes_are_continued_until_nothing_is_accepted() -> None:
    files = Mock(**{"pwrite.side_effect": [2, 1, 2, 1, 0]})
    write_all(files, 3, b"abcde", 10)
    assert [one.args[1:] for one in files.pwrite.mock_calls] == [(b"abcde", 10), (b"cde", 12), (b"de", 13)]
    with pytest.raises(OSError, match="accepts no more data"):
        write_all(files, 3, b"ab", 0)


@pytest.mark.parametrize(
    ("number", "remedy"),
    [(errno.ENOSPC, "Free some space"), (errno.EIO, "replace the disk"), (errno.EROFS, "Correct the cause")],
)
def test_the_remedy_depends_on_the_error(number: int, remedy: str) -> None:
    error = OSError(number, "failed")
    assert remedy in str(LogFailed(PATH, error))
    assert SnapshotFailed(PATH, error).lacks_room == (number == errno.ENOSPC)
