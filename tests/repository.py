"""The files of this repository, for the tests that check its sources and pages."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
GENERATED = re.compile(r"_pb2\.pyi?$")
# Tests and benchmarks may pack assignments, and name a variable `one`.
PRODUCT_FOLDERS = ("etcdpy", "deploy", "examples")


def anchors(text: str) -> set[str]:
    """Return the anchors that a repository page makes of the headings."""
    headings = re.findall(r"(?m)^#+ (.+)$", text)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def python_files(folders: tuple[str, ...]) -> list[Path]:
    return sorted(
        path.relative_to(ROOT)
        for folder in folders
        for path in (ROOT / folder).rglob("*.py")
        if not GENERATED.search(path.name) and "__pycache__" not in path.parts
    )
