"""All documented exit codes of etcdctl and etcdutl: our programs return the same ones."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from etcdpy.operations.invocation import errors
from tests.support.programs import clean_environment, reference_program
from tests.support.server import Server

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.release


SECONDS_MAX = 30.0
UNREACHABLE = "--endpoints=127.0.0.1:1"

CTL: dict[str, tuple[int, tuple[str, ...], str]] = {
    "success": (0, ("get", "k"), ""),
    "an unhealthy endpoint": (1, (UNREACHABLE, "--command-timeout=1s", "endpoint", "health"), ""),
    "unreachable endpoint": (1, (UNREACHABLE, "--command-timeout=1s", "get", "k"), ""),
    "unknown lease": (1, ("put", "k", "v", "--lease=77"), ""),
    "unknown command": (1, ("nonsense",), ""),
    "unknown flag": (1, ("get", "k", "--nonsense"), ""),
    "unreachable endpoint with a user": (2, (UNREACHABLE, "--dial-timeout=1s", "--user=a:b", "get", "k"), ""),
    "invalid comparison": (3, ("txn",), "nonsense\n\n\n\n"),
    "invalid operation": (3, ("txn",), "\nnonsense\n\n\n"),
    "unknown format": (4, ("-w", "nonsense", "get", "k"), ""),
    "unsupported format": (4, ("-w", "table", "get", "k"), ""),
    "unknown sort order": (4, ("get", "k", "--order=UP"), ""),
    "unwritable snapshot": (5, ("snapshot", "save", "/proc/nothing/x"), ""),
    "missing key": (128, ("get",), ""),
    "invalid number": (1, ("compaction", "x"), ""),
    "invalid member id": (128, ("member", "remove", "zz"), ""),
    "certificate without a key": (128, ("--cert=/nonsense", "get", "k"), ""),
    "exclusive flags": (128, ("get", "k", "--prefix", "--from-key"), ""),
}
UTL: dict[str, tuple[int, tuple[str, ...]]] = {
    "success": (0, ("version",)),
    "unknown command": (1, ("nonsense",)),
    "missing data directory": (1, ("defrag",)),
    "missing snapshot": (1, ("snapshot", "status", "/nonsense")),
    "no file argument": (128, ("snapshot", "status")),
    "no snapshot to restore": (128, ("snapshot", "restore")),
    "unknown format": (4, ("-w", "nonsense", "snapshot", "status", "/dev/null")),
}


@pytest.fixture(scope="module")
def server(reference: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(reference, tmp_path_factory.mktemp("etcd")) as found:
        yield found


def exit_code(command: tuple[str, ...], arguments: tuple[str, ...], text: str = "") -> int:
    return subprocess.run(
        [*command, *arguments],
        input=text,
        capture_output=True,
        text=True,
        env=clean_environment(),
        timeout=SECONDS_MAX,
        check=False,
    ).returncode


def exit_codes(names: tuple[str, str], arguments: tuple[str, ...], text: str = "") -> list[int]:
    """Return the exit codes of etcd's program and of ours."""
    programs = ((reference_program(names[0]),), (sys.executable, "-m", f"etcdpy.commands.{names[1]}.main"))
    with ThreadPoolExecutor(2) as pool:
        return list(pool.map(lambda program: exit_code(program, arguments, text), programs))


@pytest.mark.parametrize("name", CTL)
def test_exit_code_of_etcdpyctl(server: Server, name: str) -> None:
    code, arguments, text = CTL[name]
    where = () if UNREACHABLE in arguments else (f"--endpoints={server.endpoint}",)
    assert exit_codes(("etcdctl", "ctl"), (*where, *arguments), text) == [code, code]


@pytest.mark.parametrize("name", UTL)
def test_exit_code_of_etcdpyutl(tmp_path: Path, name: str) -> None:
    code, arguments = UTL[name]
    assert exit_codes(("etcdutl", "utl"), arguments) == [code, code]


def test_all_exit_codes_are_tested() -> None:
    known = {getattr(errors, name) for name in vars(errors) if name.startswith("EXIT_")}
    assert known | {0} == {code for code, *_ in CTL.values()}
