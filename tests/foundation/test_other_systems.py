"""The programs on macOS, as far as `tests/support/other_systems.py` simulates it."""

import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from etcdpy.client import Client
from tests.support.programs import Kind, clean_environment, reference_program
from tests.support.server import Server

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(sys.platform != "linux", reason="the imitation translates to the calls of Linux"),
]

ROOT = Path(__file__).parents[2]
SIMULATE = (sys.executable, str(ROOT / "tests" / "support" / "other_systems.py"))
PROGRAM = """
import asyncio, importlib, pkgutil, sys
import etcdpy.client, etcdpy.commands.ctl, etcdpy.api.peer.srv_discovery, etcdpy.testing.pytest_plugin
from etcdpy.client import AsyncClient, Client
from etcdpy.commands.ctl.main import main

for package in (etcdpy.client, etcdpy.commands.ctl):
    for module in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        importlib.import_module(module.name)

async def put():
    async with AsyncClient(sys.argv[1]) as client:
        await client.put("async", "1")

asyncio.run(put())
with Client(sys.argv[1]) as client, client.lock("a"):
    client.put("sync", "1")
for command in (["snapshot", "save", "db"], ["lock", "a", "true"], ["endpoint", "status"]):
    assert main([f"--endpoints={sys.argv[1]}", *command]) == 0
assert main([f"--endpoints={sys.argv[1]}", "--dial-timeout=30s", "doctor"]) < 2
"""
DARWIN_CALLS = """
import select, socket, struct, subprocess, sys, types
from etcdpy.commands.proxy.tcp_forwarding import _Connection
from etcdpy.foundation.systems.limits import raise_descriptor_limit
from etcdpy.server.process.descriptors import descriptors_max

assert subprocess.check_output([sys.executable, "-c", "import sys; print(sys.platform)"]) == b"darwin\\n"

raise_descriptor_limit()
assert 256 < descriptors_max() <= 10_240

with socket.create_server(("127.0.0.1", 0)) as listener:
    with socket.create_connection(listener.getsockname()) as client:
        reset, _ = listener.accept()
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    select.select([reset], [], [])
    _Connection().connection_made(types.SimpleNamespace(get_extra_info=lambda _: reset))
"""
# The length of /private/var/folders/xx/.../T, a user's temporary directory on macOS.
TEMPORARY_PATH_BYTES = 56


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """A member on macOS."""
    with Server(Kind("macos", (*SIMULATE, "darwin", "etcdpy")), tmp_path_factory.mktemp("macos")) as running:
        yield running


def run(system, *arguments, directory=".", **options):
    options.setdefault("stdout", subprocess.PIPE)
    environment = clean_environment(PYTHONPATH=str(directory))
    command = [*SIMULATE, system, *arguments]
    return subprocess.run(command, env=environment, cwd=directory, stderr=subprocess.PIPE, **options)


def test_member_on_macos_keeps_its_data(server):
    with Client(server.endpoint) as client:
        client.put("kept", "1")
    assert (
        run("darwin", "etcdpy.commands.ctl.main", f"--endpoints={server.endpoint}", "defrag").returncode == 0
    )
    assert '"level":"error"' not in server.log
    with Client(server.restart().endpoint) as client:
        assert client.get("kept").value == b"1"


def test_macos_caps_descriptors_and_refuses_options_after_a_reset(tmp_path):
    (tmp_path / "program.py").write_text(DARWIN_CALLS)
    done = run("darwin", "program", directory=tmp_path)
    assert done.returncode == 0, done.stderr.decode()


def test_member_on_macos_serves_etcdctl(server):
    etcdctl = [reference_program("etcdctl"), f"--endpoints={server.endpoint}", "--command-timeout=1m"]
    for command, output in (("put greeting hello", b"OK\n"), ("get greeting", b"greeting\nhello\n")):
        assert subprocess.check_output([*etcdctl, *command.split()], env=clean_environment()) == output


@pytest.mark.explore
@pytest.mark.timeout(1200)
def test_tests_of_the_readme_pass_on_macos():
    with tempfile.TemporaryDirectory() as short:
        temporary = Path(f"{short}/T".ljust(TEMPORARY_PATH_BYTES, "T"))
        temporary.mkdir()
        command = [*SIMULATE, "darwin", "pytest", "-n", "auto", "--dist", "loadfile", "--tb=short"]
        subprocess.run(command, cwd=ROOT, env=clean_environment(TMPDIR=str(temporary)), check=True)


def test_client_and_commands_run(server, tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    done = run("darwin", "program", server.endpoint, directory=tmp_path)
    assert (done.returncode, done.stderr) == (0, b"")
    assert (tmp_path / "db").stat().st_size


def test_memory_is_locked_only_on_linux(tmp_path):
    assert b"works only on Linux" in run("darwin", "etcdpy", "--memory-mlock", directory=tmp_path).stderr
