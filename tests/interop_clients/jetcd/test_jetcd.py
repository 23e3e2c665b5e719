"""jetcd, the Java client. The scenarios are in the Java files beside this one.

Each scenario also runs on etcd, which shows that it expects nothing that etcd does not do.
"""

import contextlib
import os
import re
import subprocess
from typing import TYPE_CHECKING

import pytest

from etcdpy.testing.ports import free_ports
from tests.support.forking import ForkingCluster
from tests.support.pki import Authority
from tests.support.programs import BOTH_KINDS, JETCD_PROJECT, jetcd_libraries, version_text
from tests.support.tiers import installed_program

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember
    from tests.support.programs import Kind

pytestmark = pytest.mark.release

JAVA_RELEASE_MIN = 17
PASSWORD = "secret"

with_and_without_tls = pytest.mark.parametrize("is_secure", [False, True], ids=["plaintext", "tls_and_login"])


class JetcdCluster(ForkingCluster):
    """A cluster for the driver. If it is secure, the driver needs TLS, a client certificate and a password.

    Each member then has a second client port for TLS. The test itself keeps using the plaintext port.
    """

    def __init__(self, kind: Kind, directory: Path, size: int, *, is_secure: bool) -> None:
        super().__init__(directory, size, command=kind.command)
        self._urls = {member.name: member.url for member in self.members}
        self._properties: dict[str, object] = {}
        if is_secure:
            self._set_up_tls()

    def _set_up_tls(self) -> None:
        ports = free_ports(len(self.members))
        self._urls = {name: f"https://127.0.0.1:{port}" for name, port in zip(self._urls, ports, strict=True)}
        authority = Authority(self.directory / "pki")
        client = authority.client()
        self.flags = (*authority.server().server_flags, f"--trusted-ca-file={authority.ca}")
        self._properties |= {"ca": authority.ca, "cert": client.cert, "key": client.key}

    def _arguments(self, member: ClusterMember) -> list[str]:
        urls = ",".join(sorted({member.url, self._urls[member.name]}))
        return [*super()._arguments(member), f"--listen-client-urls={urls}"]

    def enable_login(self) -> None:
        with self.client() as client:
            client.user_add("root", PASSWORD)
            client.user_grant_role("root", "root")
            client.auth_enable()
        self._properties |= {"user": "root", "password": PASSWORD}

    def driver_options(self) -> list[str]:
        """Return the Java options that configure the driver's clients. The leader is the first endpoint."""
        endpoints = ",".join(self._urls[member.name] for member in [self.leader(), *self.followers()])
        return [f"-D{name}={value}" for name, value in {**self._properties, "endpoints": endpoints}.items()]


class Driver:
    """The Java process that runs a scenario."""

    def __init__(self, process: subprocess.Popen[str], log: Path) -> None:
        self._process = process
        self._log = log

    def expect(self, *steps: str) -> None:
        """Wait until the driver has completed these steps. Each of its waits has a timeout."""
        assert self._process.stdout is not None
        for step in steps:
            line = self._process.stdout.readline()
            assert line == f"done: {step}\n", f"{line}{self._log.read_text()[-4000:]}"

    def resume(self) -> None:
        """Let a driver continue that waits for the test."""
        print(file=self._process.stdin, flush=True)


@pytest.fixture(scope="module")
def java(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """Compile the driver, and return the command that starts Java with its classes."""
    runtime, compiler = installed_program("java"), installed_program("javac")
    found = re.search(r"javac (\d+)", version_text(compiler, "-version"))
    if found is None or int(found[1]) < JAVA_RELEASE_MIN:
        pytest.skip(f"Java {JAVA_RELEASE_MIN} or later is not installed")
    libraries, classes = f"{jetcd_libraries()}/*", tmp_path_factory.mktemp("classes")
    subprocess.run([compiler, "-cp", libraries, "-d", classes, *JETCD_PROJECT.glob("*.java")], check=True)
    return [runtime, "-cp", f"{classes}{os.pathsep}{libraries}"]


@pytest.fixture(params=BOTH_KINDS)
def kind(request: pytest.FixtureRequest) -> Kind:
    found: Kind = request.getfixturevalue(request.param)
    return found


@contextlib.contextmanager
def running_cluster(kind: Kind, directory: Path, size: int, *, is_secure: bool) -> Iterator[JetcdCluster]:
    with JetcdCluster(kind, directory, size, is_secure=is_secure) as cluster:
        if is_secure:
            cluster.enable_login()
        yield cluster


@contextlib.contextmanager
def running_driver(java: list[str], cluster: JetcdCluster, scenario: str) -> Iterator[Driver]:
    command, log = [*java, *cluster.driver_options(), "Driver", scenario], cluster.directory / "driver.log"
    pipe = subprocess.PIPE
    with (
        log.open("w") as errors,
        subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=errors, text=True) as process,
    ):
        try:
            yield Driver(process, log)
        finally:
            process.kill()


@pytest.mark.explore
@with_and_without_tls
def test_short_watches_do_not_disturb_a_steady_one(
    java: list[str], kind: Kind, tmp_path: Path, is_secure: bool
) -> None:
    with (
        running_cluster(kind, tmp_path, 1, is_secure=is_secure) as cluster,
        running_driver(java, cluster, "short-watches") as driver,
    ):
        driver.expect("closed_at_once", "closed_once_created", "steady_watch_is_complete")


@pytest.mark.explore
@with_and_without_tls
def test_one_client_holds_20_000_watches(
    java: list[str], kind: Kind, tmp_path: Path, is_secure: bool
) -> None:
    with (
        running_cluster(kind, tmp_path, 1, is_secure=is_secure) as cluster,
        running_driver(java, cluster, "many-watches") as driver,
    ):
        driver.expect("created", "get", "events", "closed")


@with_and_without_tls
def test_leases_and_locks_outlast_a_killed_leader(
    java: list[str], kind: Kind, tmp_path: Path, is_secure: bool
) -> None:
    with running_cluster(kind, tmp_path, 3, is_secure=is_secure) as cluster:
        leader = cluster.leader()
        with running_driver(java, cluster, "failover") as driver:
            driver.expect("locked")
            cluster.kill(leader)
            driver.resume()
            driver.expect("leases_kept", "watch_resumed", "lock_passed_on")


def test_login_over_tls(java: list[str], kind: Kind, tmp_path: Path) -> None:
    with (
        running_cluster(kind, tmp_path, 1, is_secure=True) as cluster,
        running_driver(java, cluster, "login") as driver,
    ):
        driver.expect("user_added", "wrong_password_refused", "permissions_checked", "token_replaced")
