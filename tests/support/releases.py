"""Test parameters for mixed clusters, whose members run different releases of etcd or etcdpy.

A text such as `"3.7 3.5 3.5.1 ours"` names the releases of the members: `3.5` is the newest 3.5, `3.5.1` an
old one, and `ours` is etcdpy.
"""

import io
import os
import subprocess
import sys
import tarfile
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from packaging.version import Version

from .programs import Kind, built_kind, candidate_kind
from .tiers import installed_program
from .waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterable

    from _pytest.mark.structures import ParameterSet

    from .quorum import MixedCluster

OURS = "ours"
OLD = "3.5.1"
OUR_RELEASE = "3.7"
ROOT = Path(__file__).parents[2]
# `.ci/run` tests a copy of the tree without its history, and names the original here.
REPOSITORY = os.environ.get("ETCDPY_REPOSITORY", ROOT)
# The folders with the stored data of etcdpy's releases, oldest first. Each is named after its commit.
RELEASES = sorted(
    (path.parent for path in ROOT.glob("tests/releases/*/version.txt")),
    key=lambda folder: (Version((folder / "version.txt").read_text()), folder.name),
)
# The commit and the version of the release from which a rolling upgrade starts.
PREVIOUS_RELEASE = RELEASES[-1].name
PREVIOUS_VERSION = (RELEASES[-1] / "version.txt").read_text().strip()


def mix(text: str, *values: Any, slow: bool = False) -> ParameterSet:
    """Return a test parameter with the releases of the members and more values."""
    marks = [pytest.mark.release] if slow else [pytest.mark.land]
    if OLD in f"{text} {values}":
        marks.append(pytest.mark.explore)
    return pytest.param(text, *values, marks=marks, id="-".join([text.replace(" ", "-"), *map(str, values)]))


def kinds_of(text: str) -> list[Kind]:
    """Return the programs for a text such as `"3.7 3.5.1 ours"`."""
    return [_kind(release) for release in text.split()]


def with_corruption_checks(kinds: Iterable[Kind]) -> list[Kind]:
    """Return the same programs with flags that compare the members' data at the start and every second."""
    old = ("--experimental-initial-corrupt-check=true", "--experimental-corrupt-check-time=1s")
    new = ("--feature-gates=InitialCorruptCheck=true", "--corrupt-check-time=1s")
    return [
        replace(kind, command=(*kind.command, *(old if kind.name.startswith("etcd-3.5.") else new)))
        for kind in kinds
    ]


def lowest_version(text: str) -> str:
    """Return the cluster version of these members, which is that of the oldest release."""
    releases = (OUR_RELEASE if release == OURS else release for release in text.split())
    return ".".join(min(releases, key=Version).split(".")[:2]) + ".0"


def wait_for_version(cluster: MixedCluster, releases: str) -> None:
    """Wait until the members agree on the lowest version among these releases.

    A leader of 3.5.1 announces the version in a form that members of 3.7 ignore. They then keep what they had
    before: no version, or 3.0.0, which the first leader of a cluster announces at the start.
    """
    eventually(lambda: set(cluster.versions()) - {"not_decided", "3.0.0"} == {lowest_version(releases)})


def _kind(release: str) -> Kind:
    if release == OURS:
        return candidate_kind("etcdpy")
    return built_kind(release)


def extracted(release: str, directory: Path) -> Kind:
    """Return the server of a release, from the sources in the history of the repository."""
    command = [installed_program("git"), "archive", release, "etcdpy"]
    archive = subprocess.run(command, cwd=REPOSITORY, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"the repository has no commit {release}")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as tar:
        for entry in filter(tarfile.TarInfo.isfile, tar):
            (directory / entry.name).parent.mkdir(parents=True, exist_ok=True)
            (directory / entry.name).write_bytes(tar.extractfile(entry).read())
    variables = (f"PYTHONPATH={directory}", "PYTHONDONTWRITEBYTECODE=")  # it is started several times
    return Kind(release, ("env", *variables, sys.executable, "-P", "-m", "etcdpy"))
