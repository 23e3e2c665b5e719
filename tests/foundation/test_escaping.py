"""The escaping of text that comes from a cluster or an archive."""

import pytest

from etcdpy.foundation.escaping import printable


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("Zürich 東京 a\\b", "Zürich 東京 a\\b"),
        ("\x1b[2J\x9b\x7f\0", r"\x1b[2J\x9b\x7f\x00"),
        ("a\r\nb\t", r"a\r\nb\t"),
        ("\u202e\u2028\U000e0001", r"\u202e\u2028\U000e0001"),
        ("\udcff\ud800", r"\xff\ud800"),
    ],
)
def test_only_what_is_not_printable_is_escaped_and_only_once(text, shown):
    assert printable(text) == printable(shown) == shown


def test_line_breaks_can_be_kept():
    assert printable("a\n\rb", keep="\n") == "a\n\\rb"
