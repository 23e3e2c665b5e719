"""`read_entry_head` returns the same as protobuf, or None."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcdpy.proto import raft_pb2
from etcdpy.proto.wire.entry_head import read_entry_head

pytestmark = pytest.mark.land

NUMBERS = st.one_of(st.integers(0, 300), st.integers(0, (1 << 64) - 1))


def check_agreement(body: bytes) -> None:
    head = read_entry_head(body)
    if head is not None:
        entry = raft_pb2.Entry.FromString(body)
        assert head == (entry.Type, entry.Term, entry.Index, len(entry.Data))


@given(st.sampled_from([None, 0, 1, 2]), NUMBERS, NUMBERS, st.binary(max_size=300))
def test_entries_of_all_versions_are_decoded(kind: int | None, term: int, index: int, data: bytes) -> None:
    """`kind` None: etcd 3.7 omits the type of normal entries."""
    entry = raft_pb2.Entry(Type=kind, Term=term, Index=index)  # type: ignore[arg-type]
    if data:
        entry.Data = data
    head = read_entry_head(entry.SerializeToString())
    if max(term, index) < 1 << 63:
        assert head == (kind or 0, term, index, len(data))
    else:
        assert head is None


@given(
    st.binary(max_size=40)
    | st.builds(
        bytes.__add__, st.sampled_from([b"\x08\x00\x10\x01\x18", b"\x10\x01\x18"]), st.binary(max_size=30)
    )
)
def test_random_data_is_decoded_as_by_protobuf(body: bytes) -> None:
    check_agreement(body)


@given(st.sampled_from([None, 0]), st.binary(max_size=30), st.data())
def test_truncated_and_changed_entries_are_decoded_as_by_protobuf(
    kind: int | None, value: bytes, data: st.DataObject
) -> None:
    entry = raft_pb2.Entry(Type=kind, Term=3, Index=700, Data=value)  # type: ignore[arg-type]
    body = bytearray(entry.SerializeToString())
    position = data.draw(st.integers(0, len(body) - 1))
    body[position] ^= 1 << data.draw(st.integers(0, 7))
    check_agreement(bytes(body))
    check_agreement(bytes(body[:position]))
