"""Sequences of configuration changes, and their results or refusals."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.raft.errors import IllegalConfChange
from etcdpy.raft.messages import ConfChange, ConfChangeType, ConfState
from etcdpy.raft.raw_node import RawNode
from tests.raft.network import member_with
from tests.support.tiers import examples

_KINDS = {"+": ConfChangeType.ADD_NODE, "-": ConfChangeType.REMOVE_NODE, "~": ConfChangeType.ADD_LEARNER_NODE,
          "=": ConfChangeType.UPDATE_NODE}  # fmt: skip


def node(state: ConfState) -> RawNode:
    member = member_with(1, ())
    return RawNode(member.config, conf_state=state)


def change(text: str) -> ConfChange:
    return ConfChange(_KINDS[text[0]], int(text[1:]))


@pytest.mark.parametrize(
    ("before", "steps", "after"),
    [
        # Repeating a change has no effect.
        (ConfState(), ["+1"], ConfState([1])),
        (ConfState([1]), ["+2", "+2", "~3", "~3"], ConfState([1, 2], [3])),
        (ConfState([1, 2]), ["-2", "-2"], ConfState([1])),
        (ConfState([1], [2]), ["+2"], ConfState([1, 2])),
        (ConfState([1, 2]), ["~2"], ConfState([1], [2])),
        (ConfState([1], [2]), ["-2"], ConfState([1])),
        (ConfState([1, 2]), ["=2", "=9", "+0", "-0", "~0"], ConfState([1, 2])),
        (ConfState(), ["+0"], ConfState()),
    ],
)
def test_changes(before: ConfState, steps: list[str], after: ConfState) -> None:
    raft = node(before)
    for step in steps:
        raft.apply_conf_change(change(step))
    assert raft.conf_state == after


@pytest.mark.parametrize(
    ("before", "step"),
    [
        (ConfState([1]), "-1"),
        (ConfState([1]), "~1"),
        (ConfState([1], [2]), "-1"),
    ],
)
def test_a_change_that_is_not_possible_is_refused_and_changes_nothing(before: ConfState, step: str) -> None:
    raft = node(before)
    with pytest.raises(IllegalConfChange):
        raft.apply_conf_change(change(step))
    assert raft.conf_state == before


_CHANGES = st.lists(st.builds(ConfChange, st.sampled_from(ConfChangeType), st.integers(0, 6)), max_size=12)


@settings(derandomize=True, max_examples=examples(200), deadline=None)
@given(_CHANGES)
def test_majorities_before_and_after_a_change_overlap(changes: list[ConfChange]) -> None:
    raft = node(ConfState([1, 2, 3]))
    for one in changes:
        before = raft.conf_state
        try:
            after = raft.apply_conf_change(one)
        except IllegalConfChange:
            assert raft.conf_state == before
            after = before
        assert len(set(before.voters) ^ set(after.voters)) <= 1
