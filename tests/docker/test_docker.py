"""The container image, and README's commands for it, with a real Docker engine."""

import json
import re
import subprocess
import tomllib
from typing import TYPE_CHECKING

import pytest
from packaging.utils import canonicalize_name

from etcdpy import __version__
from tests.docker.engine import ROOT, SLIM, docker, is_pure, missing_requirement
from tests.support.tiers import needs
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from pathlib import Path

    from tests.docker.clone import Clone

README = (ROOT / "README.md").read_text()
BUILD, RUN = (re.search(rf"docker {verb}[^`&]+", README)[0].strip() for verb in ("build", "run"))
URL = "http://127.0.0.1:2379"
MEGABYTE = 1_000_000

# The timeout includes making the images.
pytestmark = [pytest.mark.release, pytest.mark.timeout(1200), needs(missing_requirement)]


@pytest.fixture(scope="module")
def image(inside: tuple[str, ...]) -> None:
    docker(*BUILD.split()[1:], "--build-arg=ETCDPY_PURE")


@pytest.mark.usefixtures("image")
def test_readme_command_runs_a_member(clone: Clone) -> None:
    with subprocess.Popen(RUN.split(), stdout=subprocess.DEVNULL) as command:
        try:
            clone.put("a")
            assert clone.published() == {"127.0.0.1"}
        finally:
            command.terminate()
        assert command.wait() == 0


@pytest.mark.usefixtures("image")
def test_image_has_only_what_a_member_needs() -> None:
    sizes = [int(docker("image", "inspect", "--format={{.Size}}", image)) for image in ("etcdpy", SLIM)]
    # The bytecode of the standard library belongs to Python, although the base image lacks it.
    find = "find /opt/python -name '*.pyc' -printf '%s\\n'"
    bytecode = sum(map(int, docker("run", "--rm", "etcdpy", "sh", "-c", find).split()))
    assert 0 < bytecode < 15 * MEGABYTE
    assert sizes[0] - sizes[1] - bytecode < 120 * MEGABYTE
    listing = docker("run", "--rm", "etcdpy", "sh", "-c", "ls /opt/etcdpy/lib/python3*/site-packages")
    assert {"etcdpy", "obstore", "pyrage"} <= set(listing.split())
    assert {"mypy", "pip", "pytest", "setuptools"}.isdisjoint(listing.split())


@pytest.mark.parametrize("command", ["etcdctl get a", "etcdutl --help", "etcd --check-config"])
@pytest.mark.usefixtures("image")
def test_commands_compile_nothing_on_a_read_only_root(command: str) -> None:
    script = f"PYTHONVERBOSE=1 {command} 2>&1 | grep '^# code object from'"
    loaded = docker("run", "--rm", "--read-only", "--network=none", "etcdpy", "sh", "-c", script).splitlines()
    assert [line for line in loaded if line.endswith(".py")] == []


@pytest.mark.usefixtures("image")
def test_no_module_is_imported_from_the_data_volume(tmp_path: Path) -> None:
    (tmp_path / "shutil.py").write_text("raise SystemExit('the file in the volume has run')")
    run = ("run", "--rm", f"--volume={tmp_path}:/var/lib/etcd")
    assert __version__ in docker(*run, "etcdpy", "--version")
    for python in ("/opt/etcdpy/bin/python", "python3"):
        docker(*run, f"--entrypoint={python}", "etcdpy", "-c", "import shutil")


@pytest.mark.usefixtures("image")
def test_image_has_the_pinned_versions() -> None:
    listing = docker("run", "--rm", "etcdpy", "sh", "-c", "ls /opt/etcdpy/lib/python3*/site-packages")
    found = re.findall(r"(?m)^(.+)-(.+)\.dist-info$", listing)
    installed = {f"{canonicalize_name(name)}=={version}" for name, version in found}
    assert installed - set((ROOT / "pins.txt").read_text().split()) == {f"etcdpy-server=={__version__}"}


@pytest.mark.usefixtures("image")
def test_image_has_labels() -> None:
    labels = json.loads(docker("image", "inspect", "--format={{json .Config.Labels}}", "etcdpy"))
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    expected = {"version": __version__, "description": project["description"], "licenses": project["license"]}
    assert {name: labels[f"org.opencontainers.image.{name}"] for name in expected} == expected


@pytest.mark.usefixtures("image")
def test_image_is_compiled_unless_it_is_built_pure() -> None:
    compiled = docker("run", "--rm", "etcdpy", "find", "/opt/etcdpy", "-name", "etcdpy__mypyc*")
    assert bool(compiled) != is_pure()


@pytest.mark.usefixtures("image")
def test_changed_source_keeps_the_layer_of_the_dependencies(clone: Clone) -> None:
    clone.run("echo >>etcdpy/embed.py; echo >>pyproject.toml")
    clone.run("docker build --build-arg=ETCDPY_PURE=1 --tag=changed .")
    base, before, after = (
        json.loads(docker("image", "inspect", "--format={{json .RootFS.Layers}}", image))
        for image in (SLIM, "etcdpy", "changed")
    )
    shared = len(base) + 2  # the standard library's bytecode, and the dependencies
    assert before[:shared] == after[:shared]
    assert before[shared] != after[shared]


@pytest.mark.parametrize(
    ("options", "arguments"),
    [
        (["--user=12345:54321"], []),
        (["--read-only"], ["etcd", "--name=other"]),
        (["--user=12345", "--read-only"], ["/usr/local/bin/etcd", "--name=other"]),
        (["--read-only", "--entrypoint=etcd"], []),
        # A static pod of Kubernetes replaces the entry point and has flags for all settings.
        (
            ["--entrypoint=etcd"],
            ["--data-dir=/var/lib/etcd", f"--listen-client-urls={URL}", f"--advertise-client-urls={URL}"],
        ),
        (["--volume={directory}:/var/lib/etcd"], []),
    ],
)
@pytest.mark.usefixtures("image")
def test_member_runs(options: list[str], arguments: list[str], tmp_path: Path) -> None:
    """A member starts with any user, a read-only file system, and a directory of root."""
    tmp_path.chmod(0o700)
    options = [option.format(directory=tmp_path) for option in options]
    container = docker(
        "run", "--detach", "--env=ALLOW_NONE_AUTHENTICATION=yes", *options, "etcdpy", *arguments
    )
    eventually(lambda: docker("exec", container, "etcdctl", "put", "a", "b") == "OK")
    docker("stop", container)
    assert docker("inspect", "--format={{.State.ExitCode}}", container) == "0"
    docker("rm", "--volumes", container)
