"""The state machine of `server.interfaces.damage`, driven as the member's tasks drive it."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcdpy.server.interfaces.damage import TRANSITIONS, Damage, Phase, PhaseTrigger
from etcdpy.state.mvcc.errors import Finding

pytestmark = pytest.mark.land

RECORD = Finding("a record", is_record=True)
EVENTS = {
    "finding": lambda damage: damage.add(RECORD),
    "halt": lambda damage: damage.is_found and damage.halt(),
    "clean pass": lambda damage: damage.end_pass([]),
    "pass": lambda damage: damage.end_pass(damage.findings),
    "outvoted": lambda damage: damage.set_opponents([2, 3], True),
    "undecided": lambda damage: damage.set_opponents([2], False, True),
    "agreed": lambda damage: damage.set_opponents([], False),
    "alone": lambda damage: damage.is_contradicted or damage.maybe_move(PhaseTrigger.NO_HEALTHY_PEER),
    **{
        cause.name: lambda damage, cause=cause: damage.maybe_move(cause)
        for cause in (
            PhaseTrigger.HEALTHY_PEER,
            PhaseTrigger.PULL,
            PhaseTrigger.STOP_PULLING,
            PhaseTrigger.STALL,
            PhaseTrigger.FLUSHED,
        )
    },
}


def test_each_phase_can_be_reached_and_each_cause_is_used():
    assert set(TRANSITIONS) == {phase for row in TRANSITIONS.values() for phase in row.values()} == set(Phase)
    assert {cause for row in TRANSITIONS.values() for cause in row} == set(PhaseTrigger)


@given(st.lists(st.sampled_from(sorted(EVENTS)), min_size=10))
def test_no_order_of_events_lets_bad_data_be_served(events):
    damage, has_halted = Damage(), False
    for event in events:
        EVENTS[event](damage)
        has_halted |= damage.is_halted
        assert damage.is_halted == has_halted
        assert damage.is_aside or not damage.is_contradicted
        assert damage.is_aside or damage.is_last_copy or not damage.is_found
        assert damage.is_healthy == (not (damage.is_found or damage.is_contradicted or damage.is_stalled))
