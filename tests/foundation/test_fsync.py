"""Every sync flushes the drive's cache where the system has `F_FULLFSYNC`, as macOS does."""

import asyncio
import errno
import fcntl
import os
import sys

import pytest

from etcdpy import embed
from etcdpy.client import Client
from etcdpy.commands.ctl import main as ctl
from etcdpy.commands.utl import main as utl
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.foundation import fsync
from etcdpy.lifecycle import steps
from etcdpy.net.tls.certificates import make_self_signed

F_FULLFSYNC = 51


class MacOs:
    """Records the inodes of full syncs and of plain ones. Full syncs fail with `error`, if it is set."""

    def __init__(self, monkeypatch):
        self.full, self.plain, self.error = [], [], 0
        self._fcntl = fcntl.fcntl
        monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
        monkeypatch.setattr(fcntl, "fcntl", self.fcntl)
        monkeypatch.setattr(os, "fsync", lambda descriptor: self.plain.append(os.fstat(descriptor).st_ino))
        monkeypatch.delattr(os, "fdatasync", raising=False)
        monkeypatch.setattr(steps, "open_kernel_sync", lambda *_: None)

    def fcntl(self, descriptor, command, *arguments):
        if command != F_FULLFSYNC:
            return self._fcntl(descriptor, command, *arguments)
        if self.error:
            raise OSError(self.error, os.strerror(self.error))
        self.full.append(os.fstat(descriptor).st_ino)
        return 0

    def check(self, *paths):
        """Check that these paths were fully synced since the last check."""
        assert [path for path in paths if path.stat().st_ino not in self.full] == []
        assert self.plain == []
        self.full.clear()


@pytest.fixture
def mac(monkeypatch):
    return MacOs(monkeypatch)


def test_a_member_and_its_tools_sync_fully(mac, tmp_path, monkeypatch):
    data, saved, restored = tmp_path / "data", tmp_path / "saved", tmp_path / "new" / "restored"

    def use(endpoint):
        snap, wal = data / "member" / "snap", data / "member" / "wal"
        mac.check(tmp_path, data, data / "member", snap, snap / "db", wal)
        with Client(endpoint) as client:
            client.put("a", "1")
            mac.check(*wal.glob("*.wal"))
            client.defragment()
            mac.check(snap)
            client.save_snapshot(saved)
            mac.check(saved, tmp_path)
        assert ctl.run_command([f"--endpoints={endpoint}", "snapshot", "save", str(saved)]) == 0
        mac.check(saved, tmp_path)

    async def scenario():
        config = Config.for_test(data)
        config.unsafe_no_fsync = False
        server = await embed.start(config, Logger.silent())
        try:
            await asyncio.to_thread(use, server.client_urls[0])
        finally:
            await server.stop()

    asyncio.run(scenario())
    mac.check()
    assert utl.main(["snapshot", "restore", str(saved), f"--data-dir={restored}"]) == 0
    mac.check(tmp_path, restored.parent, restored, restored / "member/snap/db", *restored.rglob("*.wal"))


def test_a_generated_certificate_is_synced(mac, tmp_path):
    mac.check(*make_self_signed(tmp_path, ["localhost"], 1), tmp_path)


@pytest.mark.parametrize("sync", [fsync.sync_file, fsync.sync_data])
def test_only_a_file_system_without_full_syncs_gets_a_plain_one(mac, tmp_path, sync):
    with (tmp_path / "file").open("wb") as file:
        mac.error = errno.EIO
        with pytest.raises(OSError, match=os.strerror(errno.EIO)):
            sync(file.fileno())
        assert mac.plain == []
        mac.error = errno.ENOTSUP
        sync(file.fileno())
        assert mac.plain == [os.fstat(file.fileno()).st_ino]


def test_a_new_name_tolerates_an_unreadable_directory_but_no_disk_error(mac, tmp_path):
    mac.error = errno.EACCES
    fsync.sync_name(tmp_path / "file")
    mac.error = errno.EIO
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        fsync.sync_name(tmp_path / "file")


def test_background_sync_reports_its_error_at_the_end(tmp_path, monkeypatch):
    def fail(_descriptor, _start, _length):
        raise OSError(errno.EIO, "lost")

    monkeypatch.setattr(fsync, "write_back", fail)
    (path := tmp_path / "file").touch()
    with pytest.raises(OSError, match="lost"), fsync.BackgroundSync(path):
        os.truncate(path, fsync.PIECE_BYTES)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux writes parts of a file")
def test_background_sync_leaves_less_than_a_piece_to_the_last_sync(tmp_path, monkeypatch):
    write_piece, written = fsync.write_back, []

    def record(descriptor, start, length):
        # With a umask such as 0277, the file cannot be opened for writing again.
        assert fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY
        written.append(start // fsync.PIECE_BYTES)
        return write_piece(descriptor, start, length)

    monkeypatch.setattr(fsync, "write_back", record)
    (path := tmp_path / "file").touch()
    with fsync.BackgroundSync(path):
        os.truncate(path, 3 * fsync.PIECE_BYTES + 1)
    assert written == [0, 1, 2]
