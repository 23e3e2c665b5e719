"""A restore that is interrupted at any step leaves a complete directory, or none that a member starts on."""

import gzip
import json
import signal

import pytest

from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.server.startup.bootstrap import STAGING_NAME, DataDirectoryError, lock_data_directory
from tests.commands.utl.interrupting import SCRIPT
from tests.support.backups import sample_snapshot
from tests.support.tiers import sized

pytestmark = pytest.mark.release


def interrupt_at_every_step(utl, *signals):
    """Yield the data directory of each run that has no result. Check that the others are complete."""
    (utl.directory / "file").write_bytes(gzip.compress(sample_snapshot()))
    (utl.directory / "runs").mkdir()
    command = ("snapshot", "restore", "file", "--data-dir=runs/RUN/data", "--bump-revision=0")
    done = utl.run_script(SCRIPT, json.dumps(signals), sized(5, 1), *command)
    assert done.code == 0, done.errors
    assert done.error_text == ""
    codes = json.loads(done.output)
    assert len(codes) > sized(5, 25)
    assert codes[-1][1] == 0
    assert all(code == (130 if number == signal.SIGINT else -number) for number, code in codes[:-1]), codes
    expected = utl.run_ok("hashkv", "file")
    for step in range(1, len(codes) + 1):
        data = utl.directory / "runs" / str(step) / "data"
        if (data / "member").exists():
            assert utl.run_ok("hashkv", data / "member/snap/db") == expected
            assert list(data.glob("member/wal/*.wal"))
        else:
            yield data


def test_signals_leave_no_directory(utl):
    unfinished = list(interrupt_at_every_step(utl, signal.SIGINT, signal.SIGTERM, signal.SIGHUP))
    assert len(unfinished) > sized(3, 15)
    assert not [data for data in unfinished if data.parent.exists()]
    assert not list(utl.directory.rglob(STAGING_NAME))


def test_no_member_starts_on_what_kill_9_leaves(utl):
    left = [
        data for data in interrupt_at_every_step(utl, signal.SIGKILL) if data.exists() and any(data.iterdir())
    ]
    assert len(left) > sized(3, 15)
    for data in left:
        assert [path.name for path in data.iterdir()] == [STAGING_NAME]
        assert [path.name for path in (data / STAGING_NAME).iterdir()] in ([], ["member"])
        with pytest.raises(DataDirectoryError, match="has not finished"):
            lock_data_directory(resolve_layout(str(data), ""))
    for data in left[::8]:
        utl.run_ok("snapshot", "restore", "file", f"--data-dir={data}")
        assert [path.name for path in data.iterdir()] == ["member"]


@pytest.mark.parametrize("flags", [(), ("--wal-dir=.",)], ids=["bad file", "occupied directory"])
def test_a_failed_retry_leaves_the_directory_unfinished(utl, flags):
    data = utl.directory / "data"
    (data / STAGING_NAME).mkdir(parents=True)
    (utl.directory / "file").write_bytes(b"")
    assert utl.run("snapshot", "restore", "file", f"--data-dir={data}", *flags).code == 1
    with pytest.raises(DataDirectoryError, match="has not finished"):
        lock_data_directory(resolve_layout(str(data), ""))


def test_full_disk_while_unpacking_leaves_no_directory(utl):
    (utl.directory / "file").write_bytes(gzip.compress(sample_snapshot()))
    done = utl.run_in_subprocess(
        *("snapshot", "restore", "file", "--data-dir=new", "--wal-dir=new/log"),
        file_bytes_max=5000,
    )
    assert done.code == 1
    assert done.error_text.startswith("Error: cannot unpack file into new")
    assert [path.name for path in utl.directory.iterdir()] == ["file"]
