"""The audit log's queue and files: floods, blocked outputs, full volumes and rotation."""

import asyncio
import errno
import json
import os
import stat
import threading
from types import SimpleNamespace

import pytest

from etcdpy import embed
from etcdpy.api.rpc.grpc.errors import to_rpc_error
from etcdpy.config.logs import outputs
from etcdpy.config.logs.logger import Level, Logger
from etcdpy.config.settings import Config
from etcdpy.operations.audit import operations, output
from etcdpy.operations.audit.audit import Audit
from etcdpy.operations.audit.lines import key_field
from etcdpy.operations.audit.recorder import ADMIN, CHANGED, REFUSED, UNCHANGED, WRITES, Caller
from etcdpy.state.auth.errors import AuthFailed, PermissionDenied
from tests.operations.audit.auditing import read_lines
from tests.support.inprocess import configurations, run
from tests.support.waiting import eventually

pytestmark = pytest.mark.land
# Clients repeat these all the time, so they are not recorded.
EXEMPT = frozenset(
    (
        "/etcdserverpb.Lease/LeaseKeepAlive",
        "/grpc.health.v1.Health/Check",
        "/grpc.health.v1.Health/List",
        "/grpc.health.v1.Health/Watch",
    )
)


class Log:
    """An audit log without a member."""

    def __init__(self, path, member_log=None, **settings):
        async def open_log():
            return Audit(Config(audit_log_path=str(path), **settings), member_log or Logger.silent())

        self.audit = asyncio.run(open_log())
        self.recorder = self.audit._recorder

    def put(self, count=1, key=b"k" * 1000):
        caller = self.recorder.caller("ann", "", "10.0.0.1:1")
        for _ in range(count):
            self.recorder.record(WRITES, "put", key_field("key", key), caller, None, CHANGED)

    def admin(self, op, outcome=CHANGED, error=None, user="root", remote="10.0.0.2:1"):
        self.recorder.record(ADMIN, op, "", self.recorder.caller(user, "", remote), error, outcome)

    def close(self):
        asyncio.run(self.audit.close())


def events_of(lines):
    """Return how many events the lines stand for."""
    return sum(line.get("count", 1) for line in lines)


def test_warnings_follow_a_change_of_the_log_level(tmp_path):
    lines = []
    member_log = Logger(Level.ERROR, [SimpleNamespace(write=lines.append)])
    log = Log(tmp_path / "audit.log", member_log)
    for total, level in enumerate((Level.ERROR, Level.WARN, Level.ERROR), start=1):
        member_log.level = level
        log.audit._warn_of_lost_lines(total)
    log.close()
    (line,) = map(json.loads, lines)
    assert (line["path"], line["dropped-lines"]) == (str(tmp_path / "audit.log"), 1)
    assert "audit" in line["caller"]


def test_every_rpc_is_recorded_or_exempt(tmp_path):
    async def scenario():
        (tmp_path / "backup").mkdir()
        (config,) = configurations(tmp_path, 1, backup_url=f"file://{tmp_path}/backup", unsafe_no_fsync=True)
        server = await embed.start(config, Logger.silent())
        paths = server._listeners.port.router.paths
        await server.stop()
        assert sorted(paths) == sorted([*operations.BY_PATH, *EXEMPT])

    run(scenario())


def test_unread_pipe_drops_the_newest_lines_and_counts_them(tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    log = Log(pipe)
    log.admin("first")
    log.put(10_000)
    for _ in range(15_000):
        log.admin("login", UNCHANGED, user="u" * 100)
    log.admin("last")
    dropped = log.recorder.dropped_lines
    assert dropped > 10_000
    with pipe.open("rb") as reader:
        lines = [json.loads(reader.readline()) for _ in range(log.recorder.queued_lines)]
    log.close()
    assert (lines[0]["op"], lines[-1]["op"]) == ("first", "last")
    assert events_of(lines) == 25_002
    assert events_of(line for line in lines if line["op"] == "dropped") == dropped


def test_full_volume_loses_no_queued_line_and_leaves_none_torn(tmp_path, monkeypatch):
    is_full, write_all = threading.Event(), outputs.write_all

    def write(descriptor, data):
        if not is_full.is_set():
            return write_all(descriptor, data)
        write_all(descriptor, data[:1500])
        return False

    monkeypatch.setattr(outputs, "write_all", write)
    monkeypatch.setattr(output, "RETRY_S", 0.001)
    log = Log(path := tmp_path / "audit.log")
    is_full.set()
    log.admin("first")
    log.put(10_000)
    eventually(lambda: log.audit._writer.is_failing)
    is_full.clear()
    eventually(lambda: log.audit._writer.written_lines == log.recorder.queued_lines)
    log.close()
    lines = read_lines(path)
    assert (lines[0]["op"], lines[-1]["op"], events_of(lines)) == ("first", "dropped", 10_001)


@pytest.mark.release
@pytest.mark.parametrize("callers", [1, 5000])
def test_flood_of_refusals_is_summed_up(tmp_path, callers):
    log, denied = Log(path := tmp_path / "audit.log"), to_rpc_error(PermissionDenied())
    log.admin("user_grant_role")
    for number in range(100_000):
        log.admin("put", REFUSED, denied, f"u{number % callers}", f"10.0.0.3:{number % 7}")
    log.admin("user_grant_role")
    log.close()
    lines = read_lines(path)
    assert [line["op"] for line in lines].count("user_grant_role") == 2
    assert events_of(line for line in lines if line["outcome"] == "refused") == 100_000
    assert len(lines) < 610


def test_failed_logins_with_many_names_hide_no_other_caller(tmp_path):
    log, failed = Log(path := tmp_path / "audit.log"), to_rpc_error(AuthFailed())
    for number in range(1000):
        log.recorder.record(
            ADMIN, "login", "", Caller(f"u{number}", "", "10.0.0.2:1", is_verified=False), failed, REFUSED
        )
    log.admin("delete", REFUSED, to_rpc_error(PermissionDenied()), "ann")
    log.close()
    lines = read_lines(path)
    assert [line.get("user") for line in lines if line["op"] == "delete"] == ["ann"]
    assert (len(lines), events_of(lines), lines[-1]["remote"]) == (32, 1001, "10.0.0.2")


def test_stream_continues_where_a_failed_write_has_ended(monkeypatch):
    written = []

    def write(descriptor, data):
        written.append(b"" if len(written) == 1 else data[:4])
        if not written[-1]:
            raise OSError(errno.ENOSPC, "full")
        return len(written[-1])

    stream, _ = output.open_output(os.devnull, outputs.Rotation())
    monkeypatch.setattr(outputs, "os", SimpleNamespace(write=write))
    assert [stream.write(b"first line\n") for _ in range(2)] == [False, True]
    stream.close()
    assert b"".join(written) == b"first line\n"


def test_rotation_keeps_the_newest_files_and_the_link(tmp_path):
    (tmp_path / "logs").mkdir()
    (link := tmp_path / "link").symlink_to(tmp_path / "logs" / "audit.log")
    log = Log(link, audit_log_maxsize=1, audit_log_maxbackup=2)
    log.put(4500)
    log.admin("last")
    eventually(lambda: log.audit._writer.written_lines == 4501)
    log.close()
    files = list((tmp_path / "logs").iterdir())
    assert (len(files), link.is_symlink(), read_lines(link)[-1]["op"]) == (3, True, "last")
    for file in files:
        assert read_lines(file)
        assert (file.stat().st_size <= 1 << 20, stat.S_IMODE(file.stat().st_mode)) == (True, 0o600)


def test_existing_file_is_made_private_and_continued_on_a_new_line(tmp_path):
    (path := tmp_path / "audit.log").write_text('{"op":"torn')
    path.chmod(0o644)
    log = Log(path)
    log.admin("next")
    log.close()
    assert json.loads(path.read_text().splitlines()[1])["op"] == "next"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_group_keeps_its_access_after_a_restart_and_a_rotation(tmp_path):
    (path := tmp_path / "audit.log").touch()
    path.chmod(0o640)
    log = Log(path, audit_log_maxsize=1)
    path.rename(tmp_path / "moved")
    log.put(1200)
    eventually(lambda: log.audit._writer.written_lines == 1200)
    log.close()
    assert [stat.S_IMODE(file.stat().st_mode) for file in tmp_path.iterdir()] == [0o640] * 3


def test_file_that_was_moved_away_is_created_again(tmp_path):
    log = Log(path := tmp_path / "audit.log")
    path.rename(tmp_path / "moved")
    log.admin("next")
    log.close()
    assert [line["op"] for line in read_lines(path)] == ["next"]


@pytest.mark.parametrize(
    ("prefix", "key", "range_end", "is_skipped"),
    [
        ("/a/", b"/a/k", b"", True),
        ("/a/", b"/a", b"", False),
        ("/a/", b"/a/", b"/a0", True),
        ("/a/", b"/a/", b"/a0\0", False),
        ("/a/", b"/a/k", b"\0", False),
        ("/a/", b"/", b"/a0", False),
        ("a\udcff", b"a\xff", b"b", True),
        ("\udcff", b"\xff", b"\0", True),
        ("", b"k", b"", False),
    ],
)
def test_range_is_skipped_only_if_all_of_it_has_the_prefix(prefix, key, range_end, is_skipped):
    log = Log(os.devnull, audit_log_skip_prefixes=(prefix,))
    assert log.recorder.skips_range(key, range_end) == is_skipped
    log.close()
