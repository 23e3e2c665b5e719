"""Request ids are unique, and every proposal gets exactly one result."""

import pytest

from etcdpy.proto.wire.protobuf import encode_varint
from etcdpy.server.interfaces.errors import Stopped, Timeout
from etcdpy.server.interfaces.proposals import PendingProposal, PendingProposals, RequestIds, Result


def proposal(data: bytes, started: float, answers: list[Result]) -> PendingProposal:
    return PendingProposal(data, answers.append, started)


def test_a_proposal_is_taken_once_and_only_by_its_own_data() -> None:
    pending = PendingProposals(timeout_s=7)
    pending.add(proposal(b"a", 0, []))
    assert pending.take(b"b") is None
    assert pending.take(b"a") is not None
    assert pending.take(b"a") is None


def test_only_proposals_older_than_the_timeout_expire() -> None:
    pending, old, young = PendingProposals(timeout_s=7), [], []  # type: ignore[var-annotated]
    pending.add(proposal(b"old", 0, old))
    pending.add(proposal(b"young", 5, young))
    pending.expire(6.9, lambda _: Timeout())
    assert not old
    pending.expire(7, lambda _: Timeout())
    assert isinstance(old[0].error, Timeout)
    assert not young
    assert len(pending) == 1


def test_fail_all_fails_every_proposal_once() -> None:
    pending, answers = PendingProposals(timeout_s=7), []  # type: ignore[var-annotated]
    pending.add(proposal(b"a", 0, answers))
    pending.fail_all(Stopped())
    pending.expire(100, lambda _: Timeout())
    assert [type(answer.error) for answer in answers] == [Stopped]


def test_ids_carry_the_member_the_time_and_a_count() -> None:
    ids = RequestIds(0x8E9E05C52164694D, 0x12_3456_789A)
    first = ids.next()
    assert first >> 48 == 0x694D
    assert first >> 8 & 0xFF_FFFF_FFFF == 0x12_3456_789A
    assert ids.next() == first + 1


def test_ids_of_a_later_start_are_larger_even_after_a_burst() -> None:
    ids = RequestIds(1, 1000)
    burst = [ids.next() for _ in range(1000)]
    assert len(set(burst)) == 1000
    assert RequestIds(1, 1010).next() > burst[-1]


def test_lease_ids_are_positive() -> None:
    ids = RequestIds(0xFFFF, 2**40 - 1)
    assert 0 < ids.next_lease_id() < 2**63


@pytest.mark.parametrize(
    ("member_id", "unix_ms"), [(0, 0), (0, 63), (1, 0), (0xFFFF, 2**40 - 1), (7, 2**39 - 1)]
)
def test_encoded_ids_are_the_varints_of_the_ids(member_id, unix_ms):
    ids, expected = RequestIds(member_id, unix_ms), RequestIds(member_id, unix_ms)
    for _ in range(300):
        assert ids.next_encoded() == encode_varint(expected.next())
        assert ids.next() == expected.next()
