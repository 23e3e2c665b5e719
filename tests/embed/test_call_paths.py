"""Limits how many functions a request runs through, and compares them with docs/design.md."""

import asyncio
import re
from pathlib import Path

import pytest

from tests.support import call_path

pytestmark = pytest.mark.release

ROOT = Path(__file__).resolve().parents[2]
# Lower a number when a path gets shorter; do not raise one. The coding of numbers in `wire` does not count.
CALLS_MAX = {"put": 160, "range": 46, "append": 200}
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
    if name in CALLS_MAX:
        assert sum(not file.startswith("proto/wire/") for file, _ in path.calls) <= CALLS_MAX[name], (
            path.calls
        )
    page = (ROOT / "docs" / "design.md").read_text()
    section = page.partition(f"### {SECTIONS[name]}\n")[2].partition("\n#")[0]
    documented = [(file, function) for function, file in LINK.findall(section)]
    assert len(documented) > 5
    called = iter(f"{file} {function}." for file, function in path.calls)
    steps = [f"{file} {function}." for file, function in documented]
    out_of_order = [step for step in steps if not any(call.startswith(step) for call in called)]
    assert not out_of_order, "these functions are not called, or not in this order"
