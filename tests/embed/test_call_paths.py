"""Limits how many functions and files a request runs through, and compares them with docs/design.md."""

import asyncio
import re
from pathlib import Path

import pytest

from tests.support import call_path

ROOT = Path(__file__).resolve().parents[2]
# Calls and files that a request may take. Lower a number when a path gets shorter; do not raise one.
LIMITS = {"put": (170, 35), "range": (56, 21), "append": (220, 35)}
SECTIONS = {
    "put": "A Put",
    "range": "A linearizable Range",
    "watch": "A watch event",
    "append": "A follower's append",
}
LINK = re.compile(r"\[`([\w.]+)`\]\(\.\./etcdpy/([\w/]+\.py)\)")


@pytest.mark.patches
@pytest.mark.parametrize("name", SECTIONS)
def test_path_is_short_and_documented(name: str) -> None:
    path = asyncio.run(call_path.PATHS[name]())
    if name in LIMITS:
        calls_max, files_max = LIMITS[name]
        assert len(path.calls) <= calls_max, path.calls
        assert len(path.files) <= files_max, path.files
    page = (ROOT / "docs" / "design.md").read_text()
    section = page.partition(f"### {SECTIONS[name]}\n")[2].partition("\n#")[0]
    documented = [(file, function) for function, file in LINK.findall(section)]
    assert len(documented) > 5
    called = iter(f"{file} {function}." for file, function in path.calls)
    steps = [f"{file} {function}." for file, function in documented]
    out_of_order = [step for step in steps if not any(call.startswith(step) for call in called)]
    assert not out_of_order, "these functions are not called, or not in this order"
