"""The modes and changes of recent Pythons either work, or are refused with their cause."""

import asyncio
import errno
import subprocess
import sys

import pytest

from etcdpy.config.feature_gates import enabled_features
from etcdpy.net.http1.listening import bind
from etcdpy.storage.backend import Backend, BackendError
from etcdpy.testing.ports import free_ports
from tests.support.programs import Kind, clean_environment
from tests.support.server import Server

pytestmark = pytest.mark.land

LAZY = (sys.executable, "-X", "lazy_imports=all")
CLIENT = "import sys; from etcdpy.client import Client; print(Client(sys.argv[1]).get('key').value)"


@pytest.mark.release
def test_the_programs_and_the_client_work_with_lazy_imports(tmp_path):
    def run(*arguments):
        done = subprocess.run(
            [*LAZY, *arguments], env=clean_environment(), capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr[-2000:]
        return done.stdout

    kind = Kind("etcdpy", (*LAZY, "-m", "etcdpy"))
    tracing = ["--enable-distributed-tracing", f"--distributed-tracing-address=127.0.0.1:{free_ports(1)[0]}"]
    with Server(kind, tmp_path, [f"--backup-url={tmp_path}/archive", *tracing]) as server:
        run("-m", "etcdpy.commands.ctl.main", f"--endpoints={server.endpoint}", "put", "key", "value")
        assert run("-c", CLIENT, server.endpoint) == "b'value'\n"
        server.stop()
    utl = "import sys; from etcdpy.commands.utl.script import run; sys.exit(run())"
    run("-c", utl, "verify", str(server.data_directory))


def test_no_database_is_opened_without_the_interpreter_lock(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "_is_gil_enabled", lambda: False)
    with pytest.raises(BackendError, match="PYTHON_GIL=1"):
        Backend.open(tmp_path / "db")
    assert not list(tmp_path.iterdir())


def test_the_gate_of_etcd_3_8_is_accepted():
    assert not enabled_features("NonBlockingDefrag=false")["NonBlockingDefrag"]


def test_asyncio_s_loop_names_the_cause_for_an_address_of_another_machine():
    with pytest.raises(OSError, match=r"listen tcp 192\.0\.2\.1:2379: bind: ") as raised:
        asyncio.run(bind(asyncio.Protocol, "192.0.2.1", 2379))
    assert raised.value.errno == errno.EADDRNOTAVAIL
