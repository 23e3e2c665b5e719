"""What a person sees when a member starts on a terminal."""

import contextlib
import json
import os
import shlex
import subprocess
import sys
import urllib.request
from types import SimpleNamespace

import pytest

from etcdpy.commands import greeting
from etcdpy.config.sources import load
from etcdpy.config.validation import find_warnings, is_harmless
from etcdpy.foundation.systems import processes
from etcdpy.foundation.systems.files import PROGRAM_SUFFIX
from etcdpy.proto.version import __version__
from etcdpy.testing.ports import free_ports


@contextlib.contextmanager
def member(directory, *flags, on_terminal=True, **variables):
    """Yield a function that reads the member's output up to a text, or stops it and reads the rest."""
    if on_terminal and not hasattr(os, "openpty"):
        pytest.skip("Windows has no `openpty`")
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    urls = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
    command = [sys.executable, "-m", "etcdpy", *urls, f"--listen-peer-urls={peer}", *flags]
    reading, writing = os.openpty() if on_terminal else os.pipe()
    process = processes.start_server(command, cwd=directory, stderr=writing, env=os.environ | variables)
    os.close(writing)
    lines = []

    def read(until=None):
        if until is None:
            processes.request_stop(process)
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


@pytest.mark.release
def test_a_start_on_a_terminal_says_what_to_do_next(tmp_path):
    with member(tmp_path, ETCDPY_PURE="1") as read:
        lines = read("To get it")
        first, *rest = plain(lines)
        assert first.startswith(f"etcdpy {__version__} is ready")
        rows = dict(map(str.strip, line.split(":", 1)) for line in rest if ":" in line)
        assert rows["Data"] == str(tmp_path / "default.etcd")
        with urllib.request.urlopen(rows["Console"]) as page:
            assert b"<html" in page.read()
        assert subprocess.check_output(shlex.split(rows["Try"]), cwd=tmp_path) == b"OK\n"
        assert "pure Python build" in rest[-2]
    log = [json.loads(line) for line in lines if line.startswith("{")]
    # A busy machine causes other warnings, for example about a slow disk.
    defaults = [message for message, _ in find_warnings(load([], {}, []))]
    assert [line["level"] for line in log if line["msg"] in defaults] == ["info"] * 4


def greeting_for(capsys, listen, advertise, *flags):
    config = load([f"--listen-client-urls={listen}", f"--advertise-client-urls={advertise}", *flags], {}, [])
    state = SimpleNamespace(auth=SimpleNamespace(is_enabled=False))
    greeting.greet(SimpleNamespace(config=config, member=SimpleNamespace(state=state)))
    return capsys.readouterr().err


@pytest.mark.parametrize(
    ("url", "flags", "expected"),
    [
        ("http://0.0.0.0:2379", ["--enable-console"], "Console: http://127.0.0.1:2379/console/"),
        ("http://[::]:2379", ["--enable-console"], "Console: http://[::1]:2379/console/"),
        ("http://0.0.0.0:12379", [], "--endpoints=http://127.0.0.1:12379 put"),
        ("https://127.0.0.1:2379", ["--auto-tls"], ":2379 --insecure-skip-tls-verify put"),
        ("https://127.0.0.1:2379", ["--cert-file=a", "--key-file=b"], ":2379 --cacert=CA-FILE put"),
        ("http://127.0.0.1:2379", ["--listen-client-http-urls=unix://web"], "Console: needs a client URL"),
    ],
)
def test_the_greeting_shows_what_a_client_can_use(url, flags, expected, capsys):
    assert expected in greeting_for(capsys, url, url, *flags)


def test_the_greeting_names_the_port_that_has_the_console(capsys):
    text = greeting_for(capsys, "http://127.0.0.1:12379", "http://localhost:2379")
    assert "Console: http://127.0.0.1:12379/console/" in text


@pytest.fixture
def programs(tmp_path, monkeypatch):
    """The programs of an environment that is not active."""
    programs = tmp_path / ".venv/bin"
    programs.mkdir(parents=True)
    (programs / f"etcdpyctl{PROGRAM_SUFFIX}").touch()
    monkeypatch.setattr(sys, "executable", str(programs / "python"))
    monkeypatch.setattr(greeting, "is_compiled", lambda: False)
    monkeypatch.chdir(tmp_path)
    return programs


def test_the_greeting_names_the_programs_of_an_environment_that_is_not_active(programs, capsys):
    text = greeting_for(capsys, "http://127.0.0.1:2379", "http://127.0.0.1:2379")
    assert os.path.normpath(".venv/bin/etcdpyctl put") in text


def test_the_greeting_advises_the_compiled_build_for_its_environment(programs, capsys):
    text = greeting_for(capsys, "http://127.0.0.1:2379", "http://127.0.0.1:2379")
    advice = shlex.split(text.strip().splitlines()[-1])
    assert str(programs / "python") in advice
    assert os.path.isabs(advice[-1])  # neither the working directory nor a name on the package index


def test_the_greeting_needs_no_working_directory(programs, tmp_path, monkeypatch, capsys):
    (tmp_path / "deleted").mkdir()
    monkeypatch.chdir(tmp_path / "deleted")
    (tmp_path / "deleted").rmdir()
    text = greeting_for(capsys, "http://127.0.0.1:2379", "http://127.0.0.1:2379", f"--data-dir={tmp_path}")
    assert f"{programs}/etcdpyctl put" in text


@pytest.mark.release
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
