"""The lists that `.ci/run` passes to `--without`."""

import pytest

from tests.support.groups import TESTS
from tests.support.lists import Listed

LISTED = Listed("# comment\napi\n!api/test_a.py::test_kept\nraft/test_a.py::test_one\n*[reference*")


@pytest.mark.parametrize(
    ("name", "is_listed"),
    [
        ("api/test_a.py::test_one", True),
        ("api/test_a.py::test_kept[1]", False),
        ("api_2/test_a.py::test_one", False),
        ("raft/test_a.py::test_one[1]", True),
        ("raft/test_a.py::test_one_more", False),
        ("raft/test_a.py::test_two[reference-1]", True),
    ],
)
def test_a_line_names_whole_parts_of_an_id(name, is_listed):
    assert LISTED.has(name) is is_listed


def test_a_file_is_imported_if_one_of_its_tests_may_run():
    files = ["api/test_a.py", "api/test_b.py", "raft/test_a.py"]
    assert [file for file in files if LISTED.has_all_of(file)] == ["api/test_b.py"]


def test_each_line_of_the_costly_tests_names_some():
    costly = Listed((TESTS / "costly.txt").read_text())
    for line in costly.names + costly.exceptions:
        path, _, function = line.partition("[")[0].partition("::")
        assert list(TESTS.glob(path)), line
        assert not function or f"def {function}(" in (TESTS / path).read_text(), line
