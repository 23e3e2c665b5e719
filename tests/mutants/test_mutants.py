"""The mutation tester itself, and its list of survivors."""

import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from tests.mutants.__main__ import all_mutants
from tests.mutants.areas import AREAS, DECISIONS, ROOT
from tests.mutants.functions import functions_of
from tests.mutants.operators import argument_mutants_of, mutants_of
from tests.mutants.survivors import read_survivors

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.explore

EXAMPLE = """
def example(items, low):
    kept = [item for item in items if item]
    if low is None:
        return kept
    kept = sorted(kept)
    return items and low < kept < items
"""
CALLER = """
from etcdpy.server.repair import file_decisions
from etcdpy.server.repair.file_decisions import ReceivedFile

def caller(head, node, file):
    ReceivedFile(term=head.term, term_in_log=node.term_at(head.index), **head.others)
    file_decisions.decide_old_file(node.free, is_full=True)
    return replace(file, waited_s=node.now)
"""
# Tests that detect each mutant of one function in a different way, or not at all.
TESTS = """
import os, signal
from etcdpy.state.cluster.membership import quorum

def test_quorum():
    while quorum(6) == 2:
        pass
    if quorum(6) == 13:
        os.kill(os.getpid(), signal.SIGKILL)
    assert quorum(6) != 3
"""


def test_each_listed_survivor_exists() -> None:
    listed = read_survivors()
    places = {tuple(line.split()[1].split(":")[:2]) for line in listed}
    files = {file for file, _ in places}
    paths = [path for area in AREAS.values() for path in area.paths() if path.name in files]
    functions = [one for path in paths for one in functions_of(path) if (path.name, one.name) in places]
    existing = {str(mutant) for function in functions for mutant in mutants_of(function)}
    existing |= {str(mutant) for function in functions for mutant in argument_mutants_of(function)}
    assert [line for line in listed if line not in existing] == [], "remove these lines of survivors.txt"


def test_the_files_of_each_area_exist() -> None:
    assert all((ROOT / "etcdpy" / file).exists() for file in DECISIONS)
    for area in AREAS.values():
        assert all(any((ROOT / "etcdpy").glob(pattern)) for pattern in area.modules), area
        assert all((ROOT / "tests" / path).exists() for path in area.tests), area


@pytest.mark.parametrize("name", AREAS)
def test_the_operators_accept_the_source_of_each_area(name) -> None:
    assert all_mutants(AREAS[name])


def test_single_statements_and_parts_of_conditions_are_removed(tmp_path: Path) -> None:
    (tmp_path / "example.py").write_text(EXAMPLE)
    (function,) = functions_of(tmp_path / "example.py")
    assert [mutant.change.partition(" in ")[0] for mutant in mutants_of(function)] == [
        "item -> True",
        "low is None -> True",
        "low is None -> low is not None",
        "return kept -> pass",
        "kept = sorted(kept) -> pass",
        "items -> True",
        "low < kept < items -> True",
        "low < kept < items -> low <= kept < items",
        "low < kept < items -> low < kept <= items",
        "low < kept < items -> kept < items",
        "low < kept < items -> low < kept",
    ]


def test_the_arguments_of_decisions_are_confused_and_left_out(tmp_path: Path) -> None:
    (tmp_path / "caller.py").write_text(CALLER)
    (function,) = functions_of(tmp_path / "caller.py")
    assert [mutant.change for mutant in argument_mutants_of(function)] == [
        "ReceivedFile(term=head.term -> node.term_at(head.index))",
        "ReceivedFile(term=head.term -> 0)",
        "ReceivedFile(term_in_log=node.term_at(head.index) -> head.term)",
        "ReceivedFile(term_in_log=node.term_at(head.index) -> 0)",
        "file_decisions.decide_old_file(available_bytes=node.free -> 0)",
        "file_decisions.decide_old_file(is_full=True -> False)",
        "replace(waited_s=node.now -> 0.0)",
    ]


def test_a_run_outlasts_a_hang_and_a_crash_and_fails_on_a_survivor(tmp_path: Path) -> None:
    (tmp_path / "test_example.py").write_text(TESTS)
    arguments = ["membership", "--only", "membership.py:quorum", "--tests", str(tmp_path)]
    run = subprocess.run(
        [sys.executable, "-m", "tests.mutants", *arguments],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    verdicts = [line.split()[0] for line in run.stdout.splitlines() if "membership.py:quorum" in line]
    assert (verdicts, run.returncode) == (["timeout", "crashed", "killed", "survived"], 1), run
