"""Tables of `--write-out=table`, as etcdctl and etcdutl 3.7 print them."""

import pytest

from etcdpy.commands.commandline.table import table_text

pytestmark = pytest.mark.land


def test_headings_are_centred_and_cells_right_aligned() -> None:
    rows = [["127.0.0.1:2379", "1", "4"], ["漢字", "", " 12 "]]
    assert table_text(["endpoint", "hash", "hash_revision"], rows).splitlines() == [
        "┌────────────────┬──────┬───────────────┐",
        "│    ENDPOINT    │ HASH │ HASH REVISION │",
        "├────────────────┼──────┼───────────────┤",
        "│ 127.0.0.1:2379 │    1 │             4 │",
        "│           漢字 │      │            12 │",
        "└────────────────┴──────┴───────────────┘",
    ]


def test_table_without_rows_has_only_headings() -> None:
    assert table_text(["ID", "Name"], []).splitlines() == [
        "┌────┬──────┐",
        "│ ID │ NAME │",
        "└────┴──────┘",
    ]
