"""The simulator finds each of the deliberate bugs within 200 seeds."""

import sys
from typing import TYPE_CHECKING

import pytest

from tests.simulation.mutations import (
    MUTATIONS,
    SCENARIO_MEMBERS,
    SCENARIO_SEEDS,
    SCENARIOS,
    SEEDS_MAX,
    TURNS,
    seeds_until_found,
)
from tests.simulation.simulator import Simulator

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.simulation.scenarios import Scenario

pytestmark = [pytest.mark.release, pytest.mark.patches]

# These bugs take a scenario, or many seeds or turns.
RARE = frozenset(
    {
        *SCENARIOS,
        "renew_locally_on_learner",
        "propose_again_as_new_request",
        "forget_hard_state",
        "flush_half_an_entry",
    }
)


@pytest.mark.parametrize("name", sorted(set(MUTATIONS) - RARE))
def test_a_mutation_is_found(name: str, record_property: Callable[[str, object], None]) -> None:
    assert_found(name, record_property)


@pytest.mark.explore
@pytest.mark.timeout(10 * SEEDS_MAX)  # a seed can take five seconds of CPU time
@pytest.mark.parametrize("name", sorted(RARE))
def test_a_rare_mutation_is_found(name: str, record_property: Callable[[str, object], None]) -> None:
    assert_found(name, record_property)


@pytest.mark.timeout(20 * len(SCENARIO_SEEDS))
@pytest.mark.parametrize("scenario", dict.fromkeys(SCENARIOS.values()))
def test_a_scenario_passes_without_a_mutation(scenario: type[Scenario]) -> None:
    """A scenario that failed by itself would seem to find every bug."""
    for seed in SCENARIO_SEEDS:
        simulator = Simulator(seed, SCENARIO_MEMBERS, scenario=scenario)
        simulator.run(TURNS)
        assert len(simulator.raft_checker.leader_by_term) > 1, f"seed {seed} has not replaced a leader"


def assert_found(name: str, record_property: Callable[[str, object], None]) -> None:
    seeds, failure = seeds_until_found(name)
    sys.stdout.write(f"{name}: found after {seeds} seeds of {TURNS} turns: {failure}\n")
    record_property("seeds", seeds)
    assert 0 < seeds <= SEEDS_MAX, f"{name} was not found"
