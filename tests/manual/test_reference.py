"""The reference, which is the record of what is public, is what the code says."""

import re

import pytest

from etcdpy.foundation.metrics.process import HAS_PROC
from tests.manual import reference
from tests.repository import ROOT, python_files

pytestmark = pytest.mark.land


def test_reference_is_current():
    written = {path.name: path.read_text() for path in reference.DIRECTORY.iterdir()}
    if not HAS_PROC:
        del written["metrics.md"]
    assert written == reference.pages(), f"run `{reference.COMMAND}` and commit docs/reference"


def test_no_metric_of_the_sources_is_missing():
    """The page is made from one member, which would lack the metrics of a feature that is off."""
    sources = "".join((ROOT / path).read_text("utf-8") for path in python_files(("etcdpy",)))
    named = set(re.findall(r'Family(?:\.single)?\(\s*"(\w+)"', sources))
    listed = set(re.findall(r"(?m)^\| `(\w+)`", (reference.DIRECTORY / "metrics.md").read_text()))
    assert "etcdpy_audit_written_lines_total" in named
    assert named <= listed
