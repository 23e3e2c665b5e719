"""Hypothesis tries the same examples, whichever tests a worker has run before."""

import importlib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

pytestmark = pytest.mark.land


def test_an_imported_module_changes_no_example(tmp_path, monkeypatch):
    seen = []

    @settings(derandomize=True, max_examples=200)
    @given(st.binary())
    def collect(data):
        seen.append(data)

    collect()
    before = seen.copy()
    seen.clear()
    (tmp_path / "late_constants.py").write_text(f"WORDS = {[b'word%d' % number for number in range(50)]}")
    monkeypatch.syspath_prepend(tmp_path)
    importlib.import_module("late_constants")
    collect()
    assert seen == before
