"""Finds or builds the programs that the tests run: releases of etcd, its tools, and etcdpy.

The releases of etcd are built with Go from the modules in `tests/go`, which pin their versions. Kubernetes'
tests of its storage are built from `tests/kubernetes`.
`python -m tests.support.programs` builds them in advance. etcd and etcdctl 3.4 of Debian are also tested if
they are installed. Maven downloads jetcd on first use.

3.5.1 has faults that later releases have repaired, so it is tested besides the newest 3.5. Not every module
proxy serves so old a release, so only tests marked `explore` may use it.

Tests that compare servers use two *kinds*: the reference is etcd, and the candidate is etcdpy. With
`--candidate=etcd`, both are etcd. This checks the tests: every difference that they report is their own
error.
"""

import contextlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from etcdpy.foundation.systems import locks

from .tiers import check_marker, installed_program, is_in_readme_test

if TYPE_CHECKING:
    from collections.abc import Iterator

SYSTEM_PATH = "/usr/bin:/usr/local/bin:/bin"
# Looked up once, because some tests change the home directory.
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "etcdpy-tests"
GO_MODULES = Path(__file__).parent.parent / "go"
GO_RELEASES = ("3.5.1", "3.5", "3.6", "3.7")
REFERENCE_RELEASE = "3.7"
OLD_RELEASE = "3.5.1"
OLD_CASE = pytest.param(OLD_RELEASE, marks=pytest.mark.explore)
# The names of two fixtures, for tests that run on both servers. The run on etcd checks the test, not etcdpy.
BOTH_KINDS = ("candidate", pytest.param("reference", marks=pytest.mark.release))
ETCDPYCTL = (sys.executable, "-m", "etcdpy.commands.ctl.main")
KUBERNETES_MODULE = Path(__file__).parent.parent / "kubernetes"
JETCD_PROJECT = Path(__file__).parent.parent / "interop_clients" / "jetcd"


@dataclass(frozen=True)
class Kind:
    """A server program: its name in reports, and the command that starts it."""

    name: str
    command: tuple[str, ...]


def reference_kind() -> Kind:
    """Return the current etcd."""
    return Kind("etcd", (reference_program("etcd"),))


def reference_program(name: str) -> str:
    """Return the path of the current `etcd`, `etcdctl` or `etcdutl`."""
    return str(built_programs(REFERENCE_RELEASE) / name)


def old_kind() -> Kind:
    """Return etcd 3.5.1, for tests of clusters with old members."""
    return built_kind(OLD_RELEASE)


def candidate_kind(name: str) -> Kind:
    """Return the candidate for `etcdpy`, for `etcd` (the reference again), or for the path of a program."""
    if name == "etcd":
        return Kind("etcd-again", reference_kind().command)
    if name == "etcdpy":
        return Kind("etcdpy", etcdpy_command())
    return Kind("-".join(Path(name).parts[1:]), (name,))


def without_self_maintenance(kind: Kind) -> Kind:
    """Return a server that leaves its alarms and its free space to the test, however long that takes."""
    return Kind(kind.name, (*kind.command, "--auto-maintenance=false")) if kind.name == "etcdpy" else kind


def etcdpy_command() -> tuple[str, ...]:
    """Return the installed console script, or `python -m etcdpy` if the package is not installed."""
    script = Path(sys.executable).parent / "etcdpy"
    return (str(script),) if script.exists() else (sys.executable, "-m", "etcdpy")


def ctl_command() -> tuple[str, ...]:
    """Return a tool that prepares or changes a cluster: etcdpyctl in README's tests, otherwise etcdctl."""
    if is_in_readme_test():
        return ETCDPYCTL
    return (reference_program("etcdctl"),)


def etcdctl_programs() -> dict[str, str]:
    """Return the etcdctl programs by release: 3.7, 3.5, and 3.4 if Debian's is installed."""
    programs = {"3.5": str(built_programs("3.5") / "etcdctl"), "3.7": reference_program("etcdctl")}
    system = shutil.which("etcdctl", path=SYSTEM_PATH)
    if system is not None and "etcdctl version: 3.4." in version_text(system):
        programs["3.4"] = system
    return programs


def system_etcd_kind() -> Kind | None:
    """Return etcd 3.4 if the system has it."""
    check_marker("etcd 3.4")
    program = shutil.which("etcd", path=SYSTEM_PATH)
    if program is None:
        return None
    found = re.search(r"etcd Version: (3\.4\.\d+)", version_text(program, "--version"))
    return None if found is None else Kind(f"etcd-{found[1]}", (program,))


def built_kind(release: str) -> Kind:
    """Return the pinned etcd of a release in `GO_RELEASES`."""
    directory = built_programs(release)
    return Kind(f"etcd-{directory.name}", (str(directory / "etcd"),))


def built_programs(release: str) -> Path:
    """Return the directory with `etcd`, `etcdctl` and `etcdutl` of a release. Its name is their version.

    Missing programs are built in a temporary directory, which is renamed at the end. An interrupted build
    therefore leaves no incomplete directory.
    """
    check_marker(f"etcd {release}", "explore" if release == OLD_RELEASE else "land")
    module = GO_MODULES / f"etcd-{release}"
    found = re.search(r"go\.etcd\.io/etcd/server/v3 v(\S+)", (module / "go.mod").read_text())
    assert found is not None, f"{module} does not name a version of etcd"
    with locked_cache() as cache:
        path = cache / found[1]
        if not path.exists():
            go = installed_program("go")
            with tempfile.TemporaryDirectory(dir=cache) as parent:
                target = Path(parent) / "bin"
                subprocess.run([go, "build", "-o", f"{target}/", "tool"], cwd=module, check=True)
                (target / "server").rename(target / "etcd")
                target.rename(path)
    return path


def built_kubernetes_tests(package: str = ".") -> Path:
    """Return the program with the tests of a Go package in `tests/kubernetes`, built if it is out of date."""
    go = installed_program("go")
    with locked_cache("kubernetes.lock") as cache:  # its minutes must not block tests that only need etcd
        path = cache / f"{(KUBERNETES_MODULE / package).name}.test"
        command = [go, "test", "-c", "-vet=off", "-o", str(path), f"./{package}"]
        subprocess.run(command, cwd=KUBERNETES_MODULE, check=True)
    return path


def conda_program(name: str, package: str) -> str:
    """Return a program of the system, or else install its package from conda-forge into the cache."""
    check_marker(name)
    if path := shutil.which(name):
        return path
    with locked_cache() as cache:
        prefix = cache / package
        if not (prefix / "complete").exists():
            shutil.rmtree(prefix, ignore_errors=True)
            command = [installed_program("micromamba"), "create", "--quiet", "--yes", f"--prefix={prefix}"]
            subprocess.run([*command, "--override-channels", "--channel=conda-forge", package], check=True)
            (prefix / "complete").touch()
    return str(prefix / "bin" / name)


def jetcd_libraries() -> Path:
    """Return the directory with the pinned jetcd and its dependencies, which Maven downloads once."""
    check_marker("jetcd")
    pom = JETCD_PROJECT / "pom.xml"
    found = re.search(r"jetcd-core</artifactId>\s*<version>(.+)</version>", pom.read_text())
    assert found is not None, f"{pom} does not name a version of jetcd"
    with locked_cache("jetcd.lock") as cache:
        path = cache / f"jetcd-{found[1]}"
        if not path.exists():
            command = [installed_program("mvn"), "--batch-mode", "--quiet", "--strict-checksums"]
            with tempfile.TemporaryDirectory(dir=cache) as parent:
                # Maven runs on a copy, because it leaves files beside the project.
                shutil.copy(pom, parent)
                subprocess.run([*command, "dependency:copy-dependencies"], cwd=parent, check=True)
                Path(parent, "target", "dependency").rename(path)
    return path


def built_naming_program() -> Path:
    """Return the Go program that registers and resolves a service, built if it is out of date."""
    return _built_go_client("naming")


def built_writers_program() -> Path:
    """Return the Go program that writes with many callers, built if it is out of date."""
    return _built_go_client("writers")


def _built_go_client(name: str) -> Path:
    go, module = installed_program("go"), GO_MODULES / f"etcd-{REFERENCE_RELEASE}"
    with locked_cache() as cache:
        subprocess.run(
            [go, "build", "-buildvcs=false", "-o", cache / name, f"./{name}"], cwd=module, check=True
        )
    return cache / name


@contextlib.contextmanager
def locked_cache(lock_name: str = "lock") -> Iterator[Path]:
    """Yield the directory of built programs. Other processes with the same lock wait meanwhile."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / lock_name).open("w") as lock:
        locks.lock(lock.fileno(), is_shared=False, waits=True)
        yield CACHE


def version_text(program: str, argument: str = "version") -> str:
    result = subprocess.run([program, argument], capture_output=True, text=True, timeout=30, check=False)
    return result.stdout


def clean_environment(**extra: str) -> dict[str, str]:
    """Return the environment without variables that etcd and etcdctl would read as flags."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD_", "ETCDCTL_"))}
    kept.pop("GRPC_VERBOSITY", None)  # see `conftest.py`
    return kept | extra


def with_limit(name: str, limit: int) -> list[str]:
    """Return the words that go before a command to give it a limit, such as `RLIMIT_FSIZE`.

    `preexec_fn` would fork this process while grpcio's threads run, which can hang.
    """
    script = f"import os, resource, sys; resource.setrlimit(resource.{name}, ({limit}, {limit})); "
    return [sys.executable, "-S", "-c", script + "os.execvp(sys.argv[1], sys.argv[1:])"]


if __name__ == "__main__":
    if shutil.which("go") is None:
        sys.exit("etcd and the tests of Kubernetes are built with Go, which is not installed")
    for each in GO_RELEASES:
        if each != OLD_RELEASE:
            print(built_programs(each))  # noqa: T201 - a program
    if "--only-etcd" not in sys.argv:
        print(built_naming_program())  # noqa: T201
        print(built_writers_program())  # noqa: T201
        print(built_kubernetes_tests())  # noqa: T201
