"""A Docker engine for the tests, with base images made here, so that no image registry is needed.

The engine has a network namespace of its own, so it can publish ports on all addresses as it does by default.
slirp4netns lets builds reach the package indexes from there, and forwards nothing inward.

`python -m tests.docker.engine` prepares the files of the base images in advance.
"""

import contextlib
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.support.programs import locked_cache
from tests.support.tiers import sized
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator

ROOT = Path(__file__).resolve().parents[2]
PYTHON_VERSION = (ROOT / ".python-version").read_text().strip()
SLIM, FULL = f"python:{PYTHON_VERSION}-slim", f"python:{PYTHON_VERSION}"
# The previous release builds on the version that Debian has.
DEBIAN_SLIM, DEBIAN_FULL = "python:3.11-slim", "python:3.11"
DEBIAN_PACKAGES = "ca-certificates,python-is-python3,python3-pip,python3-venv"
ADD_PYTHON = f"""\
FROM {DEBIAN_SLIM}
COPY . /opt/python
RUN ln -s /opt/python/bin/python /opt/python/bin/python3 /opt/python/bin/pip /usr/local/bin
# The official images have no bytecode either.
RUN find /opt/python -name '*.pyc' -delete
"""
ADD_COMPILER = """\
FROM {}
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev python3-dev
"""
# Containers reach package indexes as this machine does.
SETTINGS = (Path("/etc/ssl/certs/ca-certificates.crt"), Path("/etc/pip.conf"))
# In memory, because dpkg syncs thousands of files. The arguments are files to copy. Debian's pip refuses to
# install into the system, and that of the real images does not.
MAKE_ARCHIVE = f"""\
mkdir root
mount -t tmpfs -o mode=755 tmpfs root
debootstrap --variant=minbase --include={DEBIAN_PACKAGES} bookworm root
rm -f root/usr/lib/python3*/EXTERNALLY-MANAGED root/var/cache/apt/archives/*.deb
for setting; do cp "$setting" "root$setting"; done
tar -C root -cf root.tar .
sync root.tar
"""
PROGRAMS = ("curl", "debootstrap", "docker", "dockerd", "iptables", "micromamba", "slirp4netns", "ss")
STOP_SECONDS = 60
# Docker would use another containerd whose socket it finds, and would leave its mounts behind.
WITH_OWN_NAMESPACES = (
    *("unshare", "--mount", "--net", "sh", "-c"),
    'mkdir -p /run/containerd && mount -t tmpfs tmpfs /run/containerd && ip link set lo up && exec "$0" "$@"',
)


def missing_requirement() -> str:
    """Return why no engine can be started here, or an empty text."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "only root can start a Docker engine, and only on Linux"
    missing = [program for program in PROGRAMS if shutil.which(program) is None]
    return f"not installed: {', '.join(missing)}" if missing else ""


@contextlib.contextmanager
def running_engine() -> Iterator[tuple[str, ...]]:
    """Run the engine that `docker` uses meanwhile. Yield a prefix for commands in its network namespace."""
    with (
        tempfile.TemporaryDirectory(prefix="etcdpy-docker-") as name,
        pytest.MonkeyPatch.context() as environment,
        contextlib.ExitStack() as processes,
    ):
        directory = Path(name)
        socket = f"unix://{directory}/socket"
        environment.setenv("DOCKER_HOST", socket)
        if not sized(False, True):  # compiling takes minutes, so only `--long` does it
            environment.setenv("ETCDPY_PURE", "1")
        command = [*WITH_OWN_NAMESPACES, "dockerd", f"--host={socket}"]
        command += [f"--{name}={directory}/{name}" for name in ("data-root", "exec-root", "pidfile")]
        pid = processes.enter_context(_running(command, directory / "log"))
        eventually(lambda: bool(docker("version")))
        uplink = ["slirp4netns", "--configure", "--disable-host-loopback", str(pid), "tap0"]
        processes.enter_context(_running(uplink, directory / "uplink.log"))
        eventually(lambda: "tap0" in Path(f"/proc/{pid}/net/route").read_text())
        make_base_images()
        yield ("nsenter", f"--net=/proc/{pid}/ns/net")


@contextlib.contextmanager
def _running(command: list[str], log_path: Path) -> Iterator[int]:
    with log_path.open("w") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        yield process.pid
    finally:
        process.terminate()
        process.wait(STOP_SECONDS)


def make_base_images() -> None:
    """Make the images that our Dockerfile and that of the previous release begin with."""
    # CI's constraints name a file that the images lack, so they are left out.
    names = [name for name in os.environ if name.startswith("PIP_") and not name.endswith("_CONSTRAINT")]
    variables = [f"--change=ENV {name}={os.environ[name]}" for name in names]
    docker("import", *variables, base_archive(), DEBIAN_SLIM)
    docker("build", "--tag", SLIM, "--file=-", python_directory(), text=ADD_PYTHON)
    for slim, full in ((DEBIAN_SLIM, DEBIAN_FULL), (SLIM, FULL)):
        if is_pure():
            docker("tag", slim, full)
        else:
            docker("build", "--tag", full, "-", text=ADD_COMPILER.format(slim))


def is_pure() -> bool:
    """Return whether images are built without compiling. The base image then has no compiler."""
    return os.environ.get("ETCDPY_PURE") == "1"


def base_archive() -> Path:
    """Return an archive of Debian with Python. It is kept until its inputs change."""
    settings = [path for path in SETTINGS if path.exists()]
    inputs = b"".join([MAKE_ARCHIVE.encode(), *(path.read_bytes() for path in settings)])
    with locked_cache("debian.lock") as cache:
        archive = cache / f"debian-{hashlib.sha256(inputs).hexdigest()[:16]}.tar"
        if not archive.exists():
            for outdated in cache.glob("debian-*.tar"):
                outdated.unlink()
            with tempfile.TemporaryDirectory(dir=cache) as directory:
                command = ["unshare", "--mount", "sh", "-ec", MAKE_ARCHIVE, "sh", *settings]
                done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
                assert done.returncode == 0, f"{done.stdout[-2000:]}{done.stderr}"
                Path(directory, "root.tar").rename(archive)
    return archive


def python_directory() -> Path:
    """Return the files of a Python from conda-forge, which works when they are copied to /opt/python."""
    with locked_cache("debian.lock") as cache:
        path = cache / f"python-{PYTHON_VERSION}"
        if not path.exists():
            with tempfile.TemporaryDirectory(dir=cache) as parent:
                create = ["micromamba", "create", "--quiet", "--yes", f"--prefix={parent}/python"]
                options = ["--relocate-prefix=/opt/python", "--override-channels", "--channel=conda-forge"]
                subprocess.run([*create, *options, f"python={PYTHON_VERSION}", "pip"], check=True)
                Path(parent, "python").rename(path)
    return path


def docker(*arguments: str | Path, text: str | None = None) -> str:
    """Run `docker` in the root of the repository with `text` as its input, and return its output."""
    done = subprocess.run(
        ["docker", *arguments], cwd=ROOT, input=text, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, f"docker {' '.join(map(str, arguments))}: {done.stdout}{done.stderr}"
    return done.stdout.strip()


if __name__ == "__main__":
    print(missing_requirement() or f"{base_archive()}\n{python_directory()}")  # noqa: T201 - a program
