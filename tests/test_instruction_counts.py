"""`python -m benchmarks.instructions` notices a slowdown."""

import json
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from benchmarks.instructions.__main__ import chosen, has_grown
from benchmarks.instructions.settings import Case

pytestmark = pytest.mark.land

ROOT = Path(__file__).resolve().parents[1]


def count(record, *arguments):
    command = [sys.executable, "-m", "benchmarks.instructions", f"--file={record}", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


def test_count_may_grow_by_three_percent_and_needs_a_record():
    assert [has_grown(count, 1000) for count in (500, 1030, 1031)] == [False, False, True]
    assert has_grown(1, None)


def test_chosen_case_finds_the_store_as_in_a_whole_run():
    made = []
    cases = [Case(name, partial(made.append, name), None) for name in ("put", "txn", "get", "page")]
    assert [(case.name, list(made)) for case in chosen(cases, ["get"])] == [("get", ["put", "txn"])]
    assert made == ["put", "txn"]


@pytest.mark.explore
@pytest.mark.timeout(1200)
@pytest.mark.skipif(shutil.which("valgrind") is None, reason="needs valgrind")
def test_command_passes_unchanged_and_fails_with_a_slower_allocator(tmp_path, monkeypatch):
    record, case = tmp_path / "counts.json", ("alone", "--only=alone: put")
    record.write_text(json.dumps({"build": "another compiler", "counts": {"alone: put": 1}}))
    assert "has the counts of another compiler" in count(record, *case).stderr
    assert count(record, *case, "--record").returncode == 0
    unchanged = count(record, *case)
    assert unchanged.returncode == 0, unchanged.stdout
    monkeypatch.setenv("PYTHONMALLOC", "malloc")
    slower = count(record, *case)
    assert (slower.returncode, slower.stderr) == (1, "more than 3% above the record: alone: put\n")
