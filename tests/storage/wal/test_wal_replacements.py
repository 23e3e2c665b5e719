"""Which entries a later record replaces. `e3.2` is entry 3 of term 2, and `s3.2` a snapshot there."""

import pytest

from etcdpy.storage.wal.replacements import Replacements

pytestmark = pytest.mark.land


@pytest.mark.parametrize(
    ("words", "expected", "unbroken_from"),
    [
        ("e2.3", [1, 2], 1),
        ("s2.2 e4.2", [1, 2, 3, 4], 1),
        ("s3.3", [1], 0),
        ("s2.3 e3.3", [1, 3], 3),
        ("s5.3 e6.3", [1, 6], 6),
        ("s5.3 s7.3 e8.3", [1, 8], 8),
        ("s5.2 e6.2", [1, 2, 3, 6], 6),
        ("s5.3 e4.3 e5.3 e6.3", [1, 2, 3, 4, 5, 6], 1),
    ],
)
def test_after_three_entries_of_which_the_first_is_committed(words, expected, unbroken_from):
    kept = set()
    commit = 1
    replacements = Replacements(lambda first: kept.intersection_update(range(first)))
    for word in f"e1.2 e2.2 e3.2 {words}".split():
        index, term = map(int, word[1:].split("."))
        if word[0] == "e":
            replacements.add_entry(index, term)
            kept.add(index)
        else:
            replacements.add_snapshot(index, term, commit)
            commit = index
    replacements.finish()
    assert (sorted(kept), replacements.unbroken_from) == (expected, unbroken_from)
