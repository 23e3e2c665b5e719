"""The selection of tests for README's command."""

from types import SimpleNamespace

import pytest

from tests.support.groups import TESTS, is_in_quick_run, pytest_ignore_collect, quick_paths


def test_each_line_names_tests():
    assert [path for path in quick_paths() if not path.exists()] == []


def test_each_part_of_the_product_has_tests_in_it():
    directories = {path.parent for path in TESTS.rglob("test_*.py")}
    parts = [path for path in directories if (TESTS.parent / "etcdpy" / path.relative_to(TESTS)).is_dir()]
    assert len(parts) > 25
    needs_root = TESTS / "testing" / "firewall"
    assert [part for part in parts if not is_in_quick_run(part)] == [needs_root]


@pytest.mark.parametrize(
    ("options", "is_left_out"),
    [
        ({}, True),
        ({"file_or_dir": ["tests"]}, False),
        ({"markexpr": "slow"}, False),
        ({"keyword": "a"}, False),
    ],
)
def test_other_files_are_left_out_only_without_options(options, is_left_out):
    config = SimpleNamespace(getoption=options.get)
    assert not pytest_ignore_collect(TESTS / "raft" / "test_raft_node.py", config)
    assert bool(pytest_ignore_collect(TESTS / "server" / "space" / "test_volumes.py", config)) is is_left_out
