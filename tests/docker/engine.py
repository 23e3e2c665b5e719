"""A Docker engine for the tests, with base images made here, so that no image registry is needed."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.support.groups import sized
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator

ROOT = Path(__file__).resolve().parents[2]
SLIM, FULL = "python:3.11-slim", "python:3.11"
DEBIAN_PACKAGES = "ca-certificates,python-is-python3,python3-pip,python3-venv"
ADD_COMPILER = f"""\
FROM {SLIM}
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev python3-dev
"""
# Compiling takes minutes, so only `-m slow` does it.
NO_COMPILER = f"FROM {SLIM}\nENV ETCDPY_PURE=1\n"
# Containers reach package indexes as this machine does.
SETTINGS = ("etc/ssl/certs/ca-certificates.crt", "etc/pip.conf")
PROGRAMS = ("debootstrap", "docker", "dockerd", "iptables")
FORWARDING = Path("/proc/sys/net/ipv4/ip_forward")
STOP_SECONDS = 60
# Docker would use another containerd whose socket it finds, and would leave its mounts behind.
WITH_OWN_MOUNTS = (
    *("unshare", "--mount", "sh", "-c"),
    'mkdir -p /run/containerd && mount -t tmpfs tmpfs /run/containerd && exec "$0" "$@"',
)


def missing_requirement() -> str:
    """Return why no engine can be started here, or an empty text."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "only root can start a Docker engine, and only on Linux"
    missing = [program for program in PROGRAMS if shutil.which(program) is None]
    return f"not installed: {', '.join(missing)}" if missing else ""


@contextlib.contextmanager
def running_engine() -> Iterator[None]:
    """Run an engine that `docker` uses while the context is open. It publishes ports on 127.0.0.1 only."""
    with (
        tempfile.TemporaryDirectory(prefix="etcdpy-docker-") as name,
        pytest.MonkeyPatch.context() as environment,
    ):
        directory = Path(name)
        socket = f"unix://{directory}/socket"
        environment.setenv("DOCKER_HOST", socket)
        command = [*WITH_OWN_MOUNTS, "dockerd", f"--host={socket}", "--ip=127.0.0.1"]
        command += [f"--{name}={directory}/{name}" for name in ("data-root", "exec-root", "pidfile")]
        # If Docker had to enable it, it would also drop what other network namespaces send to each other.
        FORWARDING.write_text("1")
        with (directory / "log").open("w") as log:
            engine = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            eventually(lambda: bool(docker("version")))
            make_base_images(directory / "root")
            yield
        finally:
            engine.terminate()
            engine.wait(STOP_SECONDS)


def make_base_images(root: Path) -> None:
    """Make the images that our Dockerfile begins with, from packages of Debian."""
    command = ["debootstrap", "--variant=minbase", f"--include={DEBIAN_PACKAGES}", "bookworm", str(root)]
    subprocess.run(command, check=True, capture_output=True)
    # Debian's pip refuses to install into the system, and that of the real images does not.
    for marker in root.glob("usr/lib/python3*/EXTERNALLY-MANAGED"):
        marker.unlink()
    for setting in SETTINGS:
        if Path("/", setting).exists():
            shutil.copy(Path("/", setting), root / setting)
    variables = [
        f"--change=ENV {name}={value}" for name, value in os.environ.items() if name.startswith("PIP_")
    ]
    with subprocess.Popen(["tar", "-C", str(root), "-c", "."], stdout=subprocess.PIPE) as archive:
        subprocess.run(["docker", "import", *variables, "-", SLIM], stdin=archive.stdout, check=True)
    shutil.rmtree(root)
    docker("build", "--tag", FULL, "-", text=ADD_COMPILER if sized(False, True) else NO_COMPILER)


def docker(*arguments: str | Path, text: str | None = None) -> str:
    """Run `docker` in the root of the repository with `text` as its input, and return its output."""
    done = subprocess.run(
        ["docker", *arguments], cwd=ROOT, input=text, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, f"docker {' '.join(map(str, arguments))}: {done.stdout}{done.stderr}"
    return done.stdout.strip()
