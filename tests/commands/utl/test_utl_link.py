"""`etcdpyutl link` and the programs that it makes available under the names of etcd's."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.programs import reference_program, version_text

UTL = Path(sys.executable).parent / "etcdpyutl"

pytestmark = [pytest.mark.release, pytest.mark.skipif(not UTL.exists(), reason="etcdpy is not installed")]


def link(directory: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([UTL, "link", directory], capture_output=True, text=True, check=False)


def test_programs_report_the_version_of_etcd(tmp_path: Path) -> None:
    directory = tmp_path / "new" / "bin"
    assert [link(directory).returncode for _ in range(2)] == [0, 0]
    assert {path.name for path in directory.iterdir()} == {"etcd", "etcdctl", "etcdutl"}
    for name in ("etcdctl", "etcdutl"):
        assert version_text(str(directory / name)) == version_text(reference_program(name))
    first = version_text(str(directory / "etcd"), "--version").splitlines()[0]
    assert first == version_text(reference_program("etcd"), "--version").splitlines()[0]


def test_existing_programs_are_not_replaced(tmp_path: Path) -> None:
    other = tmp_path / "etcdctl"
    other.write_text("of somebody else")
    done = link(tmp_path)
    assert (done.returncode, done.stderr) == (1, f"Error: {other} exists already\n")
    assert [path.name for path in tmp_path.iterdir()] == ["etcdctl"]
    assert other.read_text() == "of somebody else"
