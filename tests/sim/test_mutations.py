"""The simulator finds each of the deliberate bugs within 200 seeds."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import pytest

from tests.sim.mutations import MUTATIONS, SEEDS_MAX, TURNS, seeds_until_found

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.patches

# These bugs take many seeds or turns. The first only has an effect if a disconnected leader receives a read
# between its successor's first write and its own resignation.
RARE = frozenset(
    {
        "read_without_quorum",
        "confirm_reads_by_their_context",
        "renew_until_stepping_down",
        "promote_without_longer_leases",
        "renew_locally_on_learner",
        "propose_again_as_new_request",
        "forward_revocations",
        "skip_term_check",
        "forget_hard_state",
        "flush_half_an_entry",
        "elect_shorter_log",
    }
)


@pytest.mark.parametrize("name", sorted(set(MUTATIONS) - RARE))
def test_a_mutation_is_found(name: str, record_property: Callable[[str, object], None]) -> None:
    assert_found(name, record_property)


@pytest.mark.slow
@pytest.mark.timeout(10 * SEEDS_MAX)  # a seed can take five seconds of CPU time
@pytest.mark.parametrize("name", sorted(RARE))
def test_a_rare_mutation_is_found(name: str, record_property: Callable[[str, object], None]) -> None:
    assert_found(name, record_property)


def assert_found(name: str, record_property: Callable[[str, object], None]) -> None:
    seeds, failure = seeds_until_found(name)
    sys.stdout.write(f"{name}: found after {seeds} seeds of {TURNS} turns: {failure}\n")
    record_property("seeds", seeds)
    assert 0 < seeds <= SEEDS_MAX, f"{name} was not found"
