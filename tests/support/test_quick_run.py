"""The selection of tests for README's command."""

from __future__ import annotations

from tests.support.groups import TESTS, is_in_quick_run, quick_paths


def test_each_line_names_tests():
    assert [path for path in quick_paths() if not path.exists()] == []


def test_each_part_of_the_product_has_tests_in_it():
    directories = {path.parent for path in TESTS.rglob("test_*.py")}
    parts = [path for path in directories if (TESTS.parent / "etcdpy" / path.relative_to(TESTS)).is_dir()]
    assert len(parts) > 25
    needs_root = TESTS / "testing" / "firewall"
    assert [part for part in parts if not is_in_quick_run(part)] == [needs_root]


def test_other_files_are_left_out():
    assert is_in_quick_run(TESTS / "raft" / "test_raft_node.py")
    assert not is_in_quick_run(TESTS / "server" / "test_volumes.py")
    assert not is_in_quick_run(TESTS / "docker")
