"""Regular expressions must also work on Debian 12's Python, which is 3.11.2.

There, `(?:...)*+` can keep the text that its last, failed repetition has consumed. An atomic group gives that
text back, so `(?>...)*+` matches the same on every Python.
"""

import re

import pytest

from tests.repository import PRODUCT_FOLDERS, ROOT, python_files

# `()*+` is no group, but a list of characters in the order of ASCII.
POSSESSIVE_END = re.compile(r"(?<!\()\)(?:[*+?]|\{\S*\})\+")
TOKEN = re.compile(rf"\\.|\(\?>|{POSSESSIVE_END.pattern}|[()]")


def has_unsafe_group(line):
    openings = []
    for token in TOKEN.findall(line):
        if token.startswith("("):
            openings.append(token)
        elif token.startswith(")"):
            opening = openings.pop() if openings else ""
            if token != ")" and opening != "(?>":
                return True
    return False


def test_each_possessively_repeated_group_is_atomic():
    unsafe = [
        f"{path}:{number}"
        for path in python_files(PRODUCT_FOLDERS)
        for number, line in enumerate((ROOT / path).read_text().splitlines(), 1)
        if POSSESSIVE_END.search(line) and has_unsafe_group(line)
    ]
    assert unsafe == []


@pytest.mark.parametrize("pattern", ["(?:a|b)*+", "(?:a(?>b))++", r"(?:a\))?+", "(?:ab){1,3}+"])
def test_an_unsafe_group_is_noticed(pattern):
    assert has_unsafe_group(pattern)
    assert not has_unsafe_group(pattern.replace("(?:", "(?>"))
