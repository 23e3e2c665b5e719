"""A pytest plugin for Windows that skips the tests in `skipped.txt`.

Each paragraph there has a reason in its first line, and then names tests as `lists.py` describes.
"""

from pathlib import Path

import pytest

from tests.windows.lists import Listed

PARAGRAPHS = Path(__file__).with_name("skipped.txt").read_text("utf-8").strip().split("\n\n")
LISTS = {text.partition("\n")[0].removeprefix("# "): Listed(text) for text in PARAGRAPHS}


class SkippedModule(pytest.Module):
    """A file that is not imported, because it may need a module of Unix."""

    def collect(self):
        pytest.skip(find_reason(self.nodeid))


def find_reason(node_id: str) -> str:
    """Return why a file or a test is skipped, or an empty string."""
    return next(
        (reason for reason, listed in LISTS.items() if listed.has(node_id.removeprefix("tests/"))), ""
    )


def pytest_pycollect_makemodule(module_path: Path, parent: pytest.Collector) -> pytest.Module | None:
    module = SkippedModule.from_parent(parent, path=module_path)
    file = module.nodeid.removeprefix("tests/")
    return module if any(listed.has_all_of(file) for listed in LISTS.values()) else None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if reason := find_reason(item.nodeid):
            item.add_marker(pytest.mark.skip(reason=reason))
