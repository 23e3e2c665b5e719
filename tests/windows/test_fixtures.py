"""`etcdpy.testing` on Windows."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from etcdpy.client import Client, DeadlineExceeded
from etcdpy.foundation.systems import processes
from etcdpy.testing import ports
from etcdpy.testing.firewall import Firewall, FirewallUnavailable
from etcdpy.testing.namespaces import Network, NetworkError
from tests.support.waiting import eventually

pytestmark = pytest.mark.explore

README = Path(__file__).parents[2] / "README.md"
PIPES = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
KILLED_TESTS = """
import os
from etcdpy.testing.servers import Servers

with Servers() as servers, servers.single() as etcd:
    print(etcd.data_dir, flush=True)
    os._exit(0)
"""


@pytest.mark.parametrize(
    "options",
    [
        [],
        [f'--etcd-command="{sys.executable}" -m etcdpy'],
        [f"--etcd-command={Path(sys.executable).with_name('etcdpy')}"],
    ],
)
def test_example_of_the_readme_passes(tmp_path, options):
    (example,) = re.findall(r"```python\n(.*?)```", README.read_text("utf-8"), re.DOTALL)
    (tmp_path / "test_example.py").write_text(example)
    done = subprocess.run([sys.executable, "-m", "pytest", *options], cwd=tmp_path, **PIPES)
    assert b" 1 passed in " in done.stdout, done.stdout.decode()


def test_stop_is_clean_and_the_directory_is_removed(etcd_servers):
    with etcd_servers.cluster(1) as cluster:
        (member,) = cluster.members
        assert cluster.stop_member(member) == 0, member.log_tail()
        cluster.start_member(member)
    assert not cluster.directory.exists()


def test_killed_server_starts_again_at_once(etcd, etcd_client):
    etcd_client.put("kept", "1")
    etcd.kill()
    etcd.start()
    eventually(lambda: etcd_client.get("kept").value == b"1")


def test_paused_server_responds_after_one_resume(etcd, etcd_client):
    etcd_client.put("kept", "1")
    etcd.pause()
    etcd.pause()
    with pytest.raises(DeadlineExceeded):
        etcd_client.within(1).get("kept")
    etcd.resume()
    eventually(lambda: etcd_client.get("kept").value == b"1")
    etcd.pause()  # the fixture must be able to end it so


def test_server_ends_with_the_tests_that_started_it():
    data_dir = Path(subprocess.run([sys.executable, "-c", KILLED_TESTS], **PIPES).stdout.decode().strip())
    assert (data_dir / "member").is_dir()
    # A file cannot be deleted while a process has it open.
    eventually(lambda: data_dir.with_suffix(".log").unlink() is None)


def test_ports_are_not_given_twice(monkeypatch):
    monkeypatch.setattr(ports, "PORTS", range(9000, 9050))
    assert len({*ports.free_ports(20), *ports.free_ports(20)}) == 40


def test_command_runs_a_cluster_until_ctrl_c():
    with processes.start_server([sys.executable, "-m", "etcdpy.testing.cluster"], **PIPES) as command:
        try:
            endpoints = command.stdout.readline().decode().removeprefix("endpoints: ").strip().split(",")
            directory = Path(command.stdout.readline().decode().removeprefix("logs: ").strip()).parent
            *_, export = (command.stdout.readline().decode().strip() for _ in range(2))
            assert export == f"$env:ETCDCTL_ENDPOINTS = '{','.join(endpoints)}'"
            with Client(endpoints, timeout=30) as client:
                assert len(client.member_list()) == 3
            processes.request_stop(command)
            assert (command.communicate(timeout=90)[0], command.returncode) == (b"", 0)
        finally:
            command.kill()
    assert not directory.exists()


def test_network_faults_are_refused():
    with pytest.raises(NetworkError, match="need Linux"):
        Network().__enter__()
    with pytest.raises(FirewallUnavailable, match="iptables is not installed"):
        Firewall().chains()
