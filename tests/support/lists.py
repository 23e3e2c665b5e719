"""A pytest plugin with which `.ci/run` leaves tests out: `--without=FILE` and `--after-readme`.

A line of a list is a directory, a file, a function or a case below `tests/`, written as in pytest's ids. `*`
stands for any text. A line that begins with `!` names an exception.
"""

import functools
import re
from pathlib import Path
from typing import TYPE_CHECKING

from tests.support.groups import TESTS, is_in_quick_run

if TYPE_CHECKING:
    import pytest

# README's command runs on the pure build. Compiled members must also open old data and survive a kill.
REPEATED = ("cluster", "crash", "releases")


class Listed:
    """The tests that one list names. Names are relative to `tests/`."""

    def __init__(self, text: str) -> None:
        lines = [line for line in text.splitlines() if line and not line.startswith("#")]
        self.names = [line for line in lines if not line.startswith("!")]
        self.exceptions = [line[1:] for line in lines if line.startswith("!")]
        self._named, self._excepted = _pattern(self.names), _pattern(self.exceptions)

    def has(self, name: str) -> bool:
        return bool(self._named.match(name)) and not self._excepted.match(name)

    def has_all_of(self, file: str) -> bool:
        return self.has(file) and not any(line.startswith(file) for line in self.exceptions)


def _pattern(lines: list[str]) -> re.Pattern[str]:
    choices = "|".join(re.escape(line).replace(r"\*", ".*") for line in lines)
    return re.compile(rf"({choices})($|/|::|\[)")


@functools.cache
def read_list(path: str) -> Listed:
    return Listed(Path(path).read_text())


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--without", action="append", default=[], help="a file that lists tests to leave out")
    parser.addoption("--after-readme", action="store_true", help="leave out what README's command has run")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Save the import of a file whose tests are all left out."""
    path = collection_path.resolve()
    if path.suffix != ".py" or not path.is_relative_to(TESTS):
        return None
    file = path.relative_to(TESTS).as_posix()
    return any(read_list(one).has_all_of(file) for one in config.getoption("without")) or None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    lists = [read_list(path) for path in config.getoption("without")]
    named = {item for item in items if any(one.has(item.nodeid.removeprefix("tests/")) for one in lists)}
    if config.getoption("after_readme"):
        files = {item.path for item in items}
        done = {path for path in files if is_in_quick_run(path) and path.parent.name not in REPEATED}
        named |= {item for item in items if item.path in done and not item.get_closest_marker("external")}
    if named:
        items[:] = [item for item in items if item not in named]
        config.hook.pytest_deselected(items=list(named))
