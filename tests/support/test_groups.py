"""Which tests each option selects, and what happens to a test that lacks the marker `external`."""

import subprocess
import sys

import pytest

from tests.support.groups import installed_program
from tests.support.programs import reference_kind

TESTS = """
import pytest
from tests.support.groups import needs, sized

@pytest.fixture
def reference(): ...

def test_plain(): ...

def test_fixture(reference): ...

@pytest.mark.parametrize("server", ["reference", "candidate"])
def test_either(server): ...

@needs(lambda: "no such program")
def test_condition(): ...

@pytest.mark.sized
@pytest.mark.parametrize("size", [sized(1, 9)])
def test_size(size): ...

@pytest.mark.slow
def test_long(): ...

@pytest.mark.slow
@pytest.mark.external
def test_long_external(): ...
"""
FIRST = {"test_plain", "test_size[1]", "test_either[candidate]"}
SECOND = {"test_fixture", "test_either[reference]", "test_condition"}


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ([], FIRST),
        (["-m", "external"], SECOND),
        (["-m", "not slow"], FIRST | SECOND),
        (["-m", "slow"], {"test_size[9]", "test_long", "test_long_external"}),
    ],
)
def test_option_selects_its_groups(tmp_path, pytestconfig, monkeypatch, arguments, expected):
    (tmp_path / "test_some.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n slow\n sized\n external\n")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", str(pytestconfig.rootpath), prepend=":")
    command = [sys.executable, "-m", "pytest", "-v", "-p", "tests.support.groups", *arguments]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    lines = done.stdout.splitlines()
    assert {line.split()[0].partition("::")[2] for line in lines if "::" in line} == expected
    assert ("Skipped in test_some.py (1): no such program" in lines) == ("test_condition" in expected)


@pytest.mark.parametrize(
    "ask",
    [reference_kind, lambda: installed_program("not-installed"), lambda: subprocess.run(["ls"], check=True)],
)
def test_unmarked_test_cannot_use_another_program(ask):
    with pytest.raises(pytest.fail.Exception, match=r"mark the test with @pytest\.mark\.external"):
        ask()
