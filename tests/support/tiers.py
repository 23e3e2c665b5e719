"""A pytest plugin for the tiers of `tests/README.md`: what a test of each tier may use, and how long it runs.

pytest itself selects the tests, by their markers.
"""

import contextlib
import functools
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Any

import pytest

from etcdpy.foundation.compilation import is_compiled

TIERS = ("land", "release", "explore")
README_SELECTION = f"not ({' or '.join(TIERS)})"
MARKED_FILE = re.compile(rf"^pytestmark = (\[[^\]]*)?pytest\.mark\.({'|'.join(TIERS)})\b", re.MULTILINE)
# Every POSIX system has these programs.
BASIC_PROGRAMS = ("sh", "env")

_running_test: pytest.Item | None = None
_is_long_run = False
_is_test_run = False


def needs(find_problem: Callable[[], str]) -> pytest.MarkDecorator:
    """Return a marker that skips a test if `find_problem` returns a reason.

    Unlike the condition of `skipif`, it is only evaluated if the test is selected.
    """
    return pytest.mark.needs.with_args(functools.cache(find_problem))


def sized(short: int, full: int) -> int:
    """Return a number of seeds or rounds: `full` with `--long`."""
    return full if _is_long_run else short


def examples(full: int) -> int:
    """Return the number of examples for a test of Hypothesis: `full` with `--long`, otherwise an eighth."""
    return sized(full // 8, full)


def is_in_readme_test() -> bool:
    """Return whether a test without a tier's marker is running."""
    return _running_test is not None and not _has_tier(_running_test, "land")


def is_test_run() -> bool:
    """Return whether this process runs tests. Benchmarks use their helpers too."""
    return _is_test_run


def installed_program(name: str) -> str:
    """Return the path of a program of the system. The test is skipped if it is not installed."""
    check_marker(name)
    path = shutil.which(name)
    if path is None:
        pytest.skip(f"{name} is not installed")
    return path


def check_marker(program: str, tier: str = "land") -> None:
    """Fail the running test if it is below the lowest tier that has a program."""
    if _running_test is not None and not _has_tier(_running_test, tier):
        pytest.fail(f"{_running_test.nodeid} needs {program}: mark it with @pytest.mark.{tier}")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", action="store_true", help="run tests with all their seeds and rounds")


def pytest_configure(config: pytest.Config) -> None:
    global _is_long_run, _is_test_run
    _is_long_run = config.getoption("long")
    _is_test_run = True


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare README's command the import of marked files, which would take as long as its tests."""
    if config.getoption("markexpr") != README_SELECTION or not collection_path.match("test_*.py"):
        return None
    is_marked = MARKED_FILE.search(collection_path.read_text("utf-8")) is not None
    return is_marked or None  # False would overrule pytest's own reasons


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if is_compiled():
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("patches")])
        items[:] = [item for item in items if not item.get_closest_marker("patches")]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None]:
    with _guarded(item):
        for marker in item.iter_markers("needs"):
            if reason := marker.args[0]():
                item.add_marker(pytest.mark.skip(reason=reason))
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    with _guarded(item):
        yield


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Name the files with skipped tests, which `.ci/run` repeats at its end."""
    skipped = Counter(
        (report.nodeid.partition("::")[0], report.longrepr[2].removeprefix("Skipped: "))
        for report in terminalreporter.stats.get("skipped", [])
    )
    for (file, reason), count in sorted(skipped.items()):
        terminalreporter.write_line(f"Skipped in {file} ({count}): {reason}")
    if config.getoption("markexpr") == README_SELECTION:
        terminalreporter.write_line('Marked tests did not run. `-m ""` selects all; see tests/README.md.')


def _has_tier(item: pytest.Item, tier: str) -> bool:
    """Return whether a test has the marker of this tier, or of a higher one."""
    return any(map(item.get_closest_marker, TIERS[TIERS.index(tier) :]))


@contextlib.contextmanager
def _guarded(item: pytest.Item) -> Iterator[None]:
    """Check each program that this process starts for a test."""
    start = subprocess.Popen.__init__

    def start_checked(process: subprocess.Popen[Any], args: Any, *more: Any, **options: Any) -> None:
        program = os.fsdecode(args if isinstance(args, str | bytes | os.PathLike) else args[0])
        if _is_outside_program(program):
            check_marker(program)
        start(process, args, *more, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys.modules[__name__], "_running_test", item)
        if is_in_readme_test():
            patch.setattr(subprocess.Popen, "__init__", start_checked)
        yield


def _is_outside_program(program: str) -> bool:
    """Return whether a program exists and is neither Python, a script of its environment, nor a basic one."""
    found = shutil.which(program)
    if found is None or Path(found).name in BASIC_PROGRAMS:
        return False
    path, python = Path(found).resolve(), Path(sys.executable)
    return path != python.resolve() and path.parent != python.parent.resolve()
