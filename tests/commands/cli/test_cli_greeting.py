"""What a person sees when a member starts on a terminal."""

from __future__ import annotations

import contextlib
import json
import os
import pty
import shlex
import subprocess
import sys
import urllib.request

import pytest

from etcdpy.config.sources import load
from etcdpy.config.validation import find_warnings, is_harmless
from etcdpy.proto.version import __version__
from etcdpy.testing.ports import free_ports


@contextlib.contextmanager
def member(directory, *flags, on_terminal=True, **variables):
    """Yield a function that reads the member's output up to a text, or stops it and reads the rest."""
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    urls = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
    command = [sys.executable, "-m", "etcdpy", *urls, f"--listen-peer-urls={peer}", *flags]
    reading, writing = pty.openpty() if on_terminal else os.pipe()
    process = subprocess.Popen(command, cwd=directory, stderr=writing, env=os.environ | variables)
    os.close(writing)
    lines = []

    def read(until=None):
        if until is None:
            process.terminate()
        with contextlib.suppress(OSError):  # Linux reports the end of a terminal as an error
            for line in output:
                lines.append(line.rstrip())
                if until is not None and until in line:
                    break
        return lines

    with open(reading) as output:
        try:
            yield read
        finally:
            process.kill()
            process.wait()


def plain(lines):
    return [line.strip() for line in lines if line and not line.startswith("{")]


def test_a_start_on_a_terminal_says_what_to_do_next(tmp_path):
    with member(tmp_path, ETCDPY_PURE="1") as read:
        lines = read("To get it")
        first, *rest = plain(lines)
        assert first.startswith(f"etcdpy {__version__} is ready")
        rows = dict(map(str.strip, line.split(":", 1)) for line in rest if ":" in line)
        assert rows["Data"] == str(tmp_path / "default.etcd")
        with urllib.request.urlopen(rows["Console"]) as page:
            assert b"<html" in page.read()
        program, *arguments = shlex.split(rows["Try"])
        assert program == "etcdpyctl"
        program = os.path.join(os.path.dirname(sys.executable), program)
        assert subprocess.check_output([program, *arguments]) == b"OK\n"
        assert "pure Python build" in rest[-2]
    log = [json.loads(line) for line in lines if line.startswith("{")]
    assert [line["msg"] for line in log if line["level"] != "info"] == []
    assert "'data-dir' was empty; using default" in [line["msg"] for line in log]


@pytest.mark.parametrize(
    ("flags", "options"),
    [
        ([], {"on_terminal": False}),
        (["--log-level=info"], {}),
        ([], {"ETCD_INITIAL_CLUSTER": "default=http://localhost:2380"}),
    ],
)
def test_programs_get_only_the_log(tmp_path, flags, options):
    with member(tmp_path, *flags, **options) as read:
        read("notifying init daemon")
        lines = read()
    assert "closed etcd server" in lines[-1]
    assert plain(lines) == []


@pytest.mark.parametrize(
    ("flags", "count"),
    [
        ([], 0),
        (["--name=default", "--auth-token=simple"], 2),
        (["--unsafe-no-fsync"], 1),
        (["--listen-peer-urls=http://0.0.0.0:2380"], 4),
        (["--listen-client-urls=http://0.0.0.0:2379"], 4),
    ],
)
def test_only_untouched_defaults_on_loopback_are_no_warnings(flags, count):
    config = load(flags, {}, [])
    assert sum(not is_harmless(message, config) for message, _ in find_warnings(config)) == count
