"""The workflows use only actions that run on Node 24, because GitHub has retired Node 20."""

import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.land

# The first major version of each action that runs on Node 24.
NODE_24_SINCE = {"actions/checkout": 5, "actions/setup-python": 6, "actions/upload-artifact": 6}


def test_all_actions_run_on_node_24():
    texts = [path.read_text() for path in (Path(__file__).parents[1] / ".github/workflows").iterdir()]
    used = set(re.findall(r"uses: (\S+)@v?(\w+)", "".join(texts)))
    assert {name for name, _ in used} == set(NODE_24_SINCE)
    assert [(name, major) for name, major in used if int(major) < NODE_24_SINCE[name]] == []
