"""Which records after a hole prove an fsync, as a table.

`eINDEX.TERM` is an entry, `hTERM.VOTE.COMMIT` a hard state, `sINDEX` a snapshot record, `m` metadata and
`c` a CRC record.
`_BYTES` is a hole of that size, and `x` is garbage. Both break the chain of CRCs.
"""

import pytest

from etcdpy.storage.wal.later_append import has_later_append
from etcdpy.storage.wal.record import RecordKind, encode_record
from tests.storage.wal.segments import encode

pytestmark = pytest.mark.land


def proves_fsync(after: str, before: str = "e10.2 h2.7.8", size: int = 0, first_index: int = 0) -> bool:
    head = encode(f"c m {before}")
    return has_later_append(head + encode(f"_512 {after}"), len(head), size, first_index)


@pytest.mark.parametrize(
    ("later", "same"),
    [
        # What follows the end of an append, a vote or a snapshot record belongs to a later one.
        ("e12.2 h2.7.8 h2.7.9", "e12.2 e13.2 h2.7.8"),
        ("h3.7.8 h3.7.9", "h2.7.8 h2.7.9 h2.7.10 h3.7.10"),
        ("s8 h2.7.9", "h2.7.9 s8"),
        ("e12.2 s8", "s8"),
        ("h2.7.9 h2.7.9", "h2.7.9 _512 h2.7.9"),
        # The hole has swallowed entries, so the hard state has ended their append.
        ("h2.7.9 e12.2", "h2.7.9 e11.2 e12.2 h2.7.12"),
        ("h2.7.9 h2.7.11", "h2.7.9 h2.7.10"),
        ("h2.7.11 e11.2", "h2.7.10 e11.2"),
        # Records that Raft cannot have written next are part of a value.
        ("s8 h2.7.8", "s8 h1.7.8"),
        ("s8 h3.5.8", "s8 h2.5.8"),
        ("s8 h3.7.8", "s8 h3.7.7"),
        ("s8 e11.2", "s8 e10.2"),
        ("s8 e9.3", "s8 e8.3"),
        ("s8 s8", "m s8 s8"),
        ("s1 s0", "s0 s0"),
        # An index that the hole cannot explain needs a snapshot, or the end of the segment.
        ("h2.7.33 h2.7.33 x", "h2.7.34 h2.7.34 x"),
        ("h2.7.99 e100.2", "h2.7.99 e100.2 x"),
        ("s1 s0 e100.2 x", "s0 e100.2 x"),
        # A chain that the next one does not continue is part of a value too.
        ("s8 s8 _488 h2.7.8", "s8 h2.7.8 _480 h2.7.8"),
        ("s8 h2.7.8 _488 h2.7.8", "s8 h2.7.9 _512 h2.7.8"),
        ("s8 h2.7.8 x h2.7.9", "s8 h2.7.9 x h2.7.9"),
        ("s8 h2.7.8 x h3.7.8", "s8 e11.3 x h2.7.8"),
        ("s8 e11.2 x e12.2", "s8 e11.2 x e11.3"),
        ("s8 h3.0.8 x h3.5.9", "s8 h3.1.8 x h3.5.9"),
    ],
)
def test_records_of_a_later_append_and_similar_ones(later: str, same: str) -> None:
    assert proves_fsync(later)
    assert not proves_fsync(same)


def test_a_lost_record_that_is_larger_than_a_hard_state_needed_an_fsync() -> None:
    assert [proves_fsync("h2.7.8 h2.7.9", size=size) for size in (43, 44)] == [False, True]


def test_the_name_of_a_segment_without_entries_gives_the_last_index() -> None:
    assert [proves_fsync("h2.7.9 e11.2", "h2.7.8", first_index=index) for index in (10, 11)] == [True, False]


def test_records_inside_the_damaged_one_or_at_odd_offsets_prove_nothing() -> None:
    assert [proves_fsync("s8", size=size) for size in (504, 505)] == [True, False]
    assert not proves_fsync("_4 s8 s8")


def test_the_length_of_a_record_from_a_value_hides_no_later_append() -> None:
    head, cut = encode("c m e10.2 h2.7.8"), encode_record(RecordKind.METADATA, b"v" * 900, 0)[0][:32]
    assert has_later_append(head + bytes(512) + cut + encode("s8 s8"), len(head), 0, 0)


def test_a_hard_state_whose_end_is_missing_is_not_read() -> None:
    head = encode("c m e10.2 h2.7.8")
    torn = encode("h3.7.137")[:24]  # without its last byte, the commit index would be 9
    for rest, is_later in [("h3.7.9", False), ("s8 h3.7.9", True)]:
        data = head.ljust(1024 - len(torn), b"\0") + torn + encode(f"_512 {rest}")
        assert has_later_append(data, len(head), 0, 0) == is_later
