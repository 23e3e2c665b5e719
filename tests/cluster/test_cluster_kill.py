"""Repeated kill -9 of members during writes: no acknowledged write is lost, and writes soon continue."""

import random
import time
from typing import TYPE_CHECKING

import pytest

from tests.support.quorum import MixedCluster
from tests.support.writers import Writers

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.land


WRITERS = 5
ELECTION_TIMEOUT_S = 1.0
PAUSE_S_MAX = 2 * ELECTION_TIMEOUT_S
# Additional time for the longest pause, because the machine may be busy.
TOLERANCE_S = 1.5


def kill_in_turn(cluster: MixedCluster, rounds: int, seed: int) -> list[float]:
    """Kill a random member in each round, in every second one the leader.

    Return for each round the time until all clients have completed a write again.
    """
    rng = random.Random(seed)
    pauses = []
    with Writers(WRITERS, lambda: cluster.endpoints) as writers:
        for number in range(rounds):
            writers.wait_for_progress()
            leader = cluster.leader()
            victim = leader if number % 2 else rng.choice(cluster.members)
            time.sleep(rng.random() * 0.3)  # kill at a random time
            cluster.kill(victim)
            pauses.append(writers.wait_for_progress())
            cluster.start_member(victim)
    return pauses


def check_pauses(pauses: list[float]) -> None:
    pauses = sorted(pauses)
    typical = pauses[len(pauses) // 2]
    assert typical <= PAUSE_S_MAX, pauses
    assert pauses[-1] <= PAUSE_S_MAX + TOLERANCE_S, pauses


@pytest.mark.release
def test_acknowledged_writes_survive_killed_members(candidate: Kind, tmp_path: Path, seed: int) -> None:
    with MixedCluster(tmp_path, [candidate] * 3) as cluster:
        # The pauses are checked only in the slow test, because other tests may run at the same time here.
        assert len(kill_in_turn(cluster, 4, seed)) == 4


@pytest.mark.explore
def test_acknowledged_writes_survive_fifty_kills(
    candidate: Kind, tmp_path: Path, seed: int, request: pytest.FixtureRequest
) -> None:
    rounds = int(request.config.getoption("--rounds")) or 50
    with MixedCluster(tmp_path, [candidate] * 3) as cluster:
        pauses = kill_in_turn(cluster, rounds, seed)
        with_leader, any_member = pauses[1::2], pauses[0::2]
        print(f"pauses (s): leader {sorted(with_leader)}, any {sorted(any_member)}")  # noqa: T201
        check_pauses(pauses)


def test_acknowledged_writes_survive_a_kill_of_all_members(candidate: Kind, tmp_path: Path) -> None:
    with (
        MixedCluster(tmp_path, [candidate] * 3) as cluster,
        Writers(WRITERS, lambda: cluster.endpoints) as writers,
    ):
        writers.wait_for_progress(20)
        for member in cluster.members:
            cluster.kill(member)
        for member in cluster.members:
            cluster.launch(member)
        for member in cluster.members:
            cluster.wait_ready(member)
        writers.wait_for_progress(5)
