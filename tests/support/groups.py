"""A pytest plugin that divides the tests into two groups.

The first group needs only what pip installs. The second group has the marker `external`: its tests need
another program, or root. A test without the marker fails if it asks for such a program or starts one.

| option            | first group | second group | slow tests of both |
|-------------------|-------------|--------------|--------------------|
| none              | yes         |              |                    |
| `-m external`     |             | yes          |                    |
| `-m "not slow"`   | yes         | yes          |                    |
| `-m slow`         |             |              | yes                |

A run without `-m`, `-k` or a path, which is README's command, has only those tests of the first group that
`tests/quick.txt` lists.

Some tests have two sizes (`sized`): `-m slow` runs their full size, all other options a smaller one.
"""

import contextlib
import functools
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.foundation.compilation import is_compiled

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

TESTS = Path(__file__).resolve().parent.parent
# A test that uses one of these fixtures, or has its name as a parameter, needs no marker of its own.
EXTERNAL_FIXTURES = ("reference", "browser")
# Every POSIX system has these programs.
BASIC_PROGRAMS = ("sh", "env")

_unmarked_test: str | None = None
_is_full_size = False
_is_short_run = False


def needs(find_problem: Callable[[], str]) -> pytest.MarkDecorator:
    """Return the marker `external` with a condition. The test is skipped if `find_problem` returns a reason.

    Unlike the condition of `skipif`, it is only evaluated if the test is selected.
    """
    return pytest.mark.external.with_args(functools.cache(find_problem))


def sized(short: int, full: int) -> int:
    """Return a number of seeds or rounds: `full` with `-m slow`. The test needs the marker `sized`."""
    return full if _is_full_size else short


def examples(full: int) -> int:
    """Return the number of examples for a test of Hypothesis: `full` with `-m slow`, otherwise an eighth."""
    return sized(full // 8, full)


def is_in_first_group() -> bool:
    """Return whether a test of the first group is running."""
    return _unmarked_test is not None


def is_short_run() -> bool:
    """Return whether this process runs tests, and not those of `-m slow`."""
    return _is_short_run


def installed_program(name: str) -> str:
    """Return the path of a program of the system. The test is skipped if it is not installed."""
    check_marker(name)
    path = shutil.which(name)
    if path is None:
        pytest.skip(f"{name} is not installed")
    return path


def check_marker(program: str) -> None:
    """Fail the running test if it belongs to the first group."""
    if _unmarked_test is not None:
        pytest.fail(
            f"{_unmarked_test} needs {program}, which the extra `test` does not install: "
            "mark the test with @pytest.mark.external and run it with `-m external`"
        )


@functools.cache
def quick_paths() -> list[Path]:
    """Return the files and directories of README's command."""
    lines = (TESTS / "quick.txt").read_text().splitlines()
    return [TESTS / line for line in lines if line and not line.startswith("#")]


def is_in_quick_run(path: Path) -> bool:
    """Return whether README's command runs this file, or something in this directory."""
    return any(path.is_relative_to(listed) or listed.is_relative_to(path) for listed in quick_paths())


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    path = collection_path.resolve()
    is_left_out = _is_quick_run(config) and path.is_relative_to(TESTS) and not is_in_quick_run(path)
    return is_left_out or None  # False would overrule pytest's own reasons


def pytest_configure(config: pytest.Config) -> None:
    global _is_full_size, _is_short_run
    _is_full_size = re.search(r"(?<!not )\bslow\b", config.getoption("markexpr")) is not None
    _is_short_run = not _is_full_size


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    """Add markers before pytest applies `-m`, then deselect the kinds of tests that `-m` does not name."""
    for item in items:
        if _uses_external_fixture(item):
            item.add_marker("external")
        if getattr(getattr(item, "function", None), "is_hypothesis_test", False):
            item.add_marker("sized")
        if _is_full_size and item.get_closest_marker("sized"):
            item.add_marker("slow")
    yield
    named = set(re.findall(r"\w+", config.getoption("markexpr")))
    if "slow" not in named:
        _deselect(config, items, "slow")
        if "external" not in named:
            _deselect(config, items, "external")
    if is_compiled():
        _deselect(config, items, "patches")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None]:
    for marker in item.iter_markers("external"):
        for find_problem in marker.args:
            if reason := find_problem():
                item.add_marker(pytest.mark.skip(reason=reason))
    with _guarded(item):
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    with _guarded(item):
        yield


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Name the files with skipped tests, which `.ci/run` repeats at its end, and the other groups."""
    skipped = Counter(
        (report.nodeid.partition("::")[0], report.longrepr[2].removeprefix("Skipped: "))
        for report in terminalreporter.stats.get("skipped", [])
    )
    for (file, reason), count in sorted(skipped.items()):
        terminalreporter.write_line(f"Skipped in {file} ({count}): {reason}")
    if not config.getoption("markexpr"):
        rest = "the rest of `pytest tests`, " if _is_quick_run(config) else ""
        terminalreporter.write_line(
            f"Not selected: {rest}-m external (tests that need other programs), -m slow"
        )


def _is_quick_run(config: pytest.Config) -> bool:
    return not any(config.getoption(name) for name in ("markexpr", "keyword", "file_or_dir"))


def _uses_external_fixture(item: pytest.Item) -> bool:
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    names = [*getattr(item, "fixturenames", ()), *(value for value in parameters if isinstance(value, str))]
    return any(name in EXTERNAL_FIXTURES for name in names)


def _deselect(config: pytest.Config, items: list[pytest.Item], marker: str) -> None:
    marked = [item for item in items if item.get_closest_marker(marker)]
    if marked:
        items[:] = [item for item in items if not item.get_closest_marker(marker)]
        config.hook.pytest_deselected(items=marked)


@contextlib.contextmanager
def _guarded(item: pytest.Item) -> Iterator[None]:
    """Check each program that this process starts, unless the test belongs to the second group."""
    if item.get_closest_marker("external"):
        yield
        return
    start = subprocess.Popen.__init__

    def start_checked(process: subprocess.Popen[Any], args: Any, *more: Any, **options: Any) -> None:
        program = os.fsdecode(args if isinstance(args, str | bytes | os.PathLike) else args[0])
        if _is_outside_program(program):
            check_marker(program)
        start(process, args, *more, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys.modules[__name__], "_unmarked_test", item.nodeid)
        patch.setattr(subprocess.Popen, "__init__", start_checked)
        yield


def _is_outside_program(program: str) -> bool:
    """Return whether a program exists and is neither Python, a script of its environment, nor a basic one."""
    found = shutil.which(program)
    if found is None or Path(found).name in BASIC_PROGRAMS:
        return False
    path, python = Path(found).resolve(), Path(sys.executable)
    return path != python.resolve() and path.parent != python.parent.resolve()
