"""Runs the examples in `docs/program` (on etcd and etcdpy) and in the docstrings of the client."""

import doctest
import re
import socket
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from etcdpy.client import Client, between, compare, keys, op, prefix
from etcdpy.proto.version import __version__

if TYPE_CHECKING:
    from types import ModuleType

    from etcdpy.testing.servers import Etcd

pytestmark = pytest.mark.land

PAGES = Path(__file__).resolve().parents[2] / "docs" / "program"
USUAL_ENDPOINT = "127.0.0.1:2379"


@pytest.mark.release
@pytest.mark.parametrize("name", ["client.md", "recipes.md"])
def test_examples_of_the_page_run(either_server: Etcd, name: str) -> None:
    page = PAGES / name
    with Client(either_server.endpoint) as client:
        client.delete(prefix(""))
    parser = doctest.DocTestParser()
    text = page.read_text().replace(USUAL_ENDPOINT, either_server.endpoint)
    example = parser.get_doctest(text, {}, page.name, str(page), 0)
    result = doctest.DocTestRunner().run(example, clear_globs=False)
    example.globs["client"].close()
    assert (result.failed, result.attempted > 2) == (0, True)


def run_asyncio_program(endpoint, timeout_s):
    section = (PAGES / "client.md").read_text().partition("## A program with asyncio")[2]
    program = section.split("```")[1].removeprefix("python")
    program = program.replace(USUAL_ENDPOINT, endpoint).replace("timeout=5", f"timeout={timeout_s}")
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)


@pytest.mark.release
def test_the_asyncio_program_counts_its_runs(either_server: Etcd) -> None:
    for runs in (1, 2):
        assert run_asyncio_program(either_server.endpoint, 60).stdout == f"This is run {runs}.\n"


@pytest.mark.release
def test_the_asyncio_program_reports_a_server_that_is_down() -> None:
    with socket.socket() as unserved:
        unserved.bind(("127.0.0.1", 0))
        done = run_asyncio_program(f"127.0.0.1:{unserved.getsockname()[1]}", 0.2)
    assert done.returncode == 1
    assert "This run was not counted: " in done.stderr
    assert "Traceback" not in done.stderr


def test_the_installation_page_names_the_current_wheel() -> None:
    versions = re.findall(r"etcdpy_server-(.*?)-py3", (PAGES / "project.md").read_text())
    assert set(versions) == {__version__}


def test_calls_in_the_table_for_users_of_other_libraries_run(either_server: Etcd, tmp_path: Path) -> None:
    table = (PAGES / "client.md").read_text().partition("## Calls")[2]
    calls = [call for row in re.findall(r"\| (`[^|]*) \|\n", table) for call in re.findall("`(.*?)`", row)]
    assert len(calls) > 30
    with either_server.client() as client:
        names = {"client": client, "between": between, "compare": compare, "op": op, "prefix": prefix}
        names |= {"key": "k", "end": "l", "old": "", "value": "v", "lease": client.grant(600)}
        names |= {"path": tmp_path / "snapshot", "revision": client.put("k", "").header.revision}
        for call in calls:
            eval(call, names)


@pytest.mark.parametrize("module", [op, compare, keys], ids=lambda module: module.__name__)
def test_examples_in_module_docstrings_run(module: ModuleType) -> None:
    result = doctest.testmod(module)
    assert (result.failed, result.attempted > 0) == (0, True)
