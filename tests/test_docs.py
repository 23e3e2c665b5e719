"""What the documentation names exists: files, tests, and linked functions."""

import ast
import re
from functools import cache
from typing import TYPE_CHECKING, Any

import pytest

from tests.repository import ROOT, anchors

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land

FOLDERS = ("", "docs/", "docs/*/", "deploy/", "deploy/*/", "benchmarks/", "tests/", "etcdpy/")
PAGES = sorted(path.relative_to(ROOT) for folder in FOLDERS for path in ROOT.glob(f"{folder}*.md"))
PATH = re.compile(r"`((?:tests|benchmarks|examples|etcdpy|docs|protos)/[\w./*-]+)")
FUNCTION_LINK = re.compile(r"\[`([\w.]+)`\]\(((?:\.\./)*etcdpy/[\w/]+\.py)\)")
PAGE_LINK = re.compile(r"\]\(([\w./-]+\.md|(?=#))(?:#([\w-]+))?\)")


def matches(pattern: re.Pattern[str]) -> list[tuple[Path, Any]]:
    """Return each match in any page, with that page."""
    found = [(page, match) for page in PAGES for match in pattern.findall((ROOT / page).read_text())]
    assert found
    return found


def test_named_paths_exist() -> None:
    assert [(page, name) for page, name in matches(PATH) if not list(ROOT.glob(name.rstrip("./")))] == []


def test_linked_functions_exist() -> None:
    for page, (name, file) in matches(FUNCTION_LINK):
        assert name in definitions((ROOT / page.parent / file).resolve()), f"{page}: {name} in {file}"


def test_linked_pages_exist() -> None:
    broken = []
    for page, (target, anchor) in matches(PAGE_LINK):
        path = ROOT / page.parent / (target or page.name)
        if not path.exists() or (anchor and anchor not in anchors(path.read_text())):
            broken.append(f"{page}: {target}#{anchor}")
    assert not broken, "\n".join(broken)


def test_index_lists_every_page() -> None:
    linked = {f"docs/{target}" for target, _ in PAGE_LINK.findall((ROOT / "docs" / "README.md").read_text())}
    unlisted = {page.as_posix() for page in PAGES if page.parts[0] == "docs"} - linked
    assert unlisted == {"docs/README.md"}


@cache
def definitions(path: Path) -> frozenset[str]:
    """Return the names of all classes and functions of a file, those in classes with the class's name."""
    found = set()

    def visit(node: ast.AST, prefix: str) -> None:
        for child in ast.iter_child_nodes(node):
            if isinstance(child, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
                found.add(prefix + child.name)
                visit(child, f"{prefix}{child.name}.")

    visit(ast.parse(path.read_text()), "")
    return frozenset(found)
